//! `cargo xtask package`: all that users install, as files in `target/package`.
//!
//! For each architecture two archives, a `.deb`, a `.rpm`, licenses and a bill of materials; two container images for all of them; the Helm chart; checksums.
//! The static parts are in `packaging/`. `dpkg-deb`, `rpmbuild` and GNU tar write the formats that are theirs. The same commit
//! and profile give the same files: times are the commit's, owners are root, entries are sorted.

mod binary;
mod bitnami;
mod dependencies;
mod image;
mod licenses;
pub(crate) mod release;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use sha2::{Digest as _, Sha256};

use self::binary::Platform;
use crate::workspace;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Only for x86_64-unknown-linux-musl or aarch64-unknown-linux-musl, not for both.
    #[arg(long, value_parser = |target: &str| Platform::of(target).ok_or("unknown target"))]
    target: Option<&'static Platform>,
    /// A static binary for the target that exists already.
    #[arg(long, requires = "target", conflicts_with = "profile")]
    binary: Option<PathBuf>,
    /// Optimize by the profile of an earlier run on this architecture, or by none, instead of recording one.
    #[arg(long, value_name = "FILE|none")]
    profile: Option<String>,
    /// Leave out the image for users of Bitnami's, whose shell is downloaded from Debian.
    #[arg(long)]
    without_bitnami: bool,
}

/// The names by which the binary is etcd's programs.
const ETCD_NAMES: [&str; 3] = ["etcd", "etcdctl", "etcdutl"];

/// What all packages of one commit have in common.
struct Release {
    version: String,
    commit: String,
    /// When it was committed, in seconds since 1970.
    epoch: String,
    /// The same as a date and time.
    created: String,
    /// Where the packages go.
    output: PathBuf,
    /// For what packages are made from; removed at the end.
    scratch: tempfile::TempDir,
}

/// The result of a build.
pub(crate) struct Built {
    checksums: PathBuf,
    /// The binary that runs on this machine, if there is one.
    native: Option<PathBuf>,
}

/// Builds the packages.
pub(crate) fn run(options: &Options) -> Result<Built> {
    // The modes of directories end up in the packages.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let platforms = match options.target {
        Some(platform) => vec![platform],
        None => binary::PLATFORMS.iter().collect(),
    };
    let metadata = workspace::metadata()?;
    let target_dir =
        PathBuf::from(metadata["target_directory"].as_str().context("no target_directory")?);
    // A failed download must not cost a build.
    let shell =
        (!options.without_bitnami).then(|| bitnami::Shell::fetch(&platforms)).transpose()?;
    let mut profile = None;
    let binaries = if let Some(binary) = &options.binary {
        vec![binary.clone()]
    } else {
        // All are asked for before the first one is built, which takes minutes.
        platforms.iter().try_for_each(|platform| platform.check())?;
        profile = self::profile(options, &platforms, &target_dir)?;
        platforms
            .iter()
            .map(|platform| platform.build(&target_dir, profile.as_deref()))
            .collect::<Result<_>>()?
    };
    let release = Release::new(&target_dir)?;
    for (platform, binary) in platforms.iter().zip(&binaries) {
        release.describe(platform, binary)?;
        release.archive(platform, binary)?;
        release.etcd_archive(platform, binary)?;
        let tree = release.system_tree(platform, binary)?;
        release.rpm(platform, &tree)?;
        release.deb(platform, &tree)?;
    }
    image::write(&release, &platforms, &binaries, shell.as_ref())?;
    release.chart()?;
    if let Some(profile) = profile {
        let name = format!("quorate-{}-{}.profdata", release.version, std::env::consts::ARCH);
        install(&profile, &release.output.join(name), 0o644)?;
    }
    let native = platforms.iter().position(|platform| platform.is_native());
    Ok(Built {
        checksums: release.checksums()?,
        native: native.map(|number| binaries[number].clone()),
    })
}

/// Returns the profile for the platform of this machine.
fn profile(
    options: &Options,
    platforms: &[&Platform],
    target_dir: &Path,
) -> Result<Option<PathBuf>> {
    let path = target_dir.join("quorate.profdata");
    match (options.profile.as_deref(), platforms.iter().find(|platform| platform.is_native())) {
        (Some("none"), _) | (None, None) => return Ok(None),
        (Some(_), None) => bail!("--profile needs the target of this machine's architecture"),
        // A copy, because the file may be among the packages that are replaced.
        (Some(file), _) => {
            fs::write(&path, fs::read(file).with_context(|| format!("reading {file}"))?)?
        }
        (None, Some(platform)) => platform.train(target_dir, &path)?,
    }
    // Cargo builds the dependencies again only if the name differs.
    let named = target_dir.join(format!("quorate-{:.16}.profdata", sha256(&fs::read(&path)?)));
    if !named.exists() {
        fs::rename(path, &named)?;
    }
    Ok(Some(named))
}

impl Release {
    /// Empties the output directory.
    fn new(target_dir: &Path) -> Result<Self> {
        let of_commit = |format: &str| -> Result<String> {
            let mut git = Command::new("git");
            git.current_dir(workspace::root()).args(["log", "-1", format]);
            Ok(workspace::output(&mut git)?.trim().to_owned())
        };
        let output = target_dir.join("package");
        if output.exists() {
            fs::remove_dir_all(&output).context("removing the packages of before")?;
        }
        fs::create_dir_all(&output)?;
        Ok(Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: of_commit("--format=%H")?,
            epoch: of_commit("--format=%ct")?,
            created: of_commit("--format=%cI")?,
            scratch: tempfile::tempdir_in(target_dir)?,
            output,
        })
    }

    /// Writes what is in a binary, and refuses one with failpoints.
    fn describe(&self, platform: &Platform, binary: &Path) -> Result<()> {
        let content = fs::read(binary).with_context(|| format!("reading {}", binary.display()))?;
        let has_failpoints = String::from_utf8_lossy(&content).contains("GOFAIL_HTTP");
        ensure!(!has_failpoints, "{} has failpoints, which are for tests only", binary.display());
        let name = format!("quorate-{}-linux-{}", self.version, platform.architecture);
        let crates = dependencies::of(platform.target)?;
        let bill = dependencies::bill_of_materials(self, &crates, &sha256(&content))?;
        write(&self.output.join(format!("{name}.cdx.json")), bill.as_bytes(), 0o644)?;
        write(
            &self.output.join(format!("{name}.licenses.txt")),
            licenses::texts(&crates)?.as_bytes(),
            0o644,
        )
    }

    /// An archive for every system: unpack it anywhere.
    fn archive(&self, platform: &Platform, binary: &Path) -> Result<()> {
        let name = format!("quorate-{}-linux-{}", self.version, platform.architecture);
        let tree = self.scratch.path().join(&name);
        install(binary, &tree.join("quorate"), 0o755)?;
        for link in ETCD_NAMES {
            symlink("quorate", tree.join(link))?;
        }
        write(&tree.join("LICENSE"), platform.licenses()?.as_bytes(), 0o644)?;
        install_manual(&tree.join("docs"), &tree.join("man/man1"))?;
        let archive = self.output.join(format!("{name}.tar.gz"));
        self.tar(self.scratch.path(), &name, &archive)
    }

    /// An archive with the name and the layout of etcd's, for installers that download that one.
    ///
    /// Each program is a copy: kwok extracts no links, not even hard ones, and scripts extract or
    /// move single programs.
    fn etcd_archive(&self, platform: &Platform, binary: &Path) -> Result<()> {
        let name = format!("etcd-v{}-linux-{}", etcd_version()?, platform.architecture);
        let tree = self.scratch.path().join(&name);
        for program in ETCD_NAMES {
            install(binary, &tree.join(program), 0o755)?;
        }
        write(&tree.join("LICENSE"), platform.licenses()?.as_bytes(), 0o644)?;
        self.tar(self.scratch.path(), &name, &self.output.join(format!("{name}.tar.gz")))
    }

    /// Returns a directory with the files of a `.deb` and a `.rpm` where they are installed.
    fn system_tree(&self, platform: &Platform, binary: &Path) -> Result<PathBuf> {
        let tree = self.scratch.path().join(format!("system-{}", platform.architecture));
        install(binary, &tree.join("usr/bin/quorate"), 0o755)?;
        for link in ETCD_NAMES {
            symlink("quorate", tree.join("usr/bin").join(link))?;
        }
        for (from, to, mode) in [
            ("packaging/quorate.service", "usr/lib/systemd/system/quorate.service", 0o644),
            // Operators add passwords and cloud keys to it.
            ("packaging/quorate.default", "etc/default/quorate", 0o600),
        ] {
            install(&workspace::root().join(from), &tree.join(to), mode)?;
        }
        let licenses = platform.licenses()?;
        write(&tree.join("usr/share/doc/quorate/copyright"), licenses.as_bytes(), 0o644)?;
        install_manual(&tree.join("usr/share/doc/quorate"), &tree.join("usr/share/man/man1"))?;
        Ok(tree)
    }

    fn rpm(&self, platform: &Platform, tree: &Path) -> Result<()> {
        let mut rpmbuild = Command::new("rpmbuild");
        rpmbuild.env("SOURCE_DATE_EPOCH", &self.epoch).arg("-bb");
        rpmbuild.arg(format!("--target={}-linux", platform.rpm_architecture));
        for (name, value) in [
            ("_topdir", self.scratch.path().join("rpmbuild").display().to_string()),
            ("_rpmdir", self.output.display().to_string()),
            ("quorate_version", self.version.clone()),
            ("quorate_tree", tree.display().to_string()),
        ] {
            rpmbuild.arg("--define").arg(format!("{name} {value}"));
        }
        rpmbuild.arg(workspace::root().join("packaging/rpm/quorate.spec"));
        run_tool(&mut rpmbuild, "rpm")
    }

    /// Adds the control files, and the scripts that only Debian needs, to `tree`.
    ///
    /// The package is installed beside Debian's etcd, so it cannot own etcd's names. `postinst`
    /// links the programs whose names are free.
    fn deb(&self, platform: &Platform, tree: &Path) -> Result<()> {
        for name in ETCD_NAMES {
            fs::remove_file(tree.join("usr/bin").join(name))?;
            fs::remove_file(tree.join(format!("usr/share/man/man1/{name}.1")))?;
        }
        let source = workspace::root().join("packaging/deb");
        let control = fs::read_to_string(source.join("control"))?
            .replace("@VERSION@", &self.version)
            .replace("@ARCHITECTURE@", platform.architecture);
        install(
            &source.join("quorate-take-over"),
            &tree.join("usr/sbin/quorate-take-over"),
            0o755,
        )?;
        install(&source.join("former-etcd"), &tree.join("usr/lib/quorate/former-etcd"), 0o755)?;
        let folder = tree.join("DEBIAN");
        install(&source.join("conffiles"), &folder.join("conffiles"), 0o644)?;
        for script in ["preinst", "postinst", "prerm", "postrm"] {
            install(&source.join(script), &folder.join(script), 0o755)?;
        }
        write(&folder.join("control"), control.as_bytes(), 0o644)?;
        let name = format!("quorate_{}_{}.deb", self.version, platform.architecture);
        let mut dpkg_deb = Command::new("dpkg-deb");
        dpkg_deb.env("SOURCE_DATE_EPOCH", &self.epoch).args(["--root-owner-group", "--build"]);
        run_tool(dpkg_deb.arg(tree).arg(self.output.join(name)), "dpkg")
    }

    fn chart(&self) -> Result<()> {
        let charts = workspace::root().join("packaging/chart");
        let description = fs::read_to_string(charts.join("quorate/Chart.yaml"))?;
        for key in ["version", "appVersion"] {
            let line = format!("\n{key}: {}\n", self.version);
            ensure!(description.contains(&line), "Chart.yaml: {key} has to be {}", self.version);
        }
        let name = format!("quorate-chart-{}.tgz", self.version);
        self.tar(&charts, "quorate", &self.output.join(name))
    }

    /// Writes `entry` of `folder`, and what is below it, to `archive`, compressed if its name says so.
    fn tar(&self, folder: &Path, entry: &str, archive: &Path) -> Result<()> {
        let mut tar = Command::new("tar");
        tar.args(["--create", "--auto-compress", "--format=ustar", "--sort=name"]);
        tar.args(["--owner=root:0", "--group=root:0", &format!("--mtime=@{}", self.epoch)]);
        if folder.starts_with(workspace::root().join("packaging")) {
            // The modes of these files depend on the umask of the checkout.
            tar.arg("--mode=u+w,go=rX");
        }
        tar.arg("--directory").arg(folder).arg("--file").arg(archive).arg(entry);
        run_tool(&mut tar, "tar")
    }

    fn checksums(&self) -> Result<PathBuf> {
        let mut names: Vec<String> = Vec::new();
        for entry in fs::read_dir(&self.output)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        let mut lines = Vec::new();
        for name in names {
            let path = self.output.join(&name);
            lines.push(format!("{}  {name}\n", sha256(&fs::read(&path)?)));
            workspace::say(&path.display().to_string());
        }
        let path = self.output.join("SHA256SUMS");
        write(&path, lines.concat().as_bytes(), 0o644)?;
        Ok(path)
    }
}

/// Returns the release of etcd that the server reports. The binary may be for another architecture,
/// so this reads the source.
fn etcd_version() -> Result<String> {
    const SOURCE: &str = "crates/machine/src/options.rs";
    let source = fs::read_to_string(workspace::root().join(SOURCE))?;
    let line = source.lines().find(|line| line.starts_with("pub const ETCD_VERSION:"));
    let version = line.and_then(|line| line.split('"').nth(1));
    Ok(version.with_context(|| format!("{SOURCE} does not define ETCD_VERSION"))?.to_owned())
}

/// Copies the manual to `docs`, and the man pages to `man`. Files that Git does not know stay out.
fn install_manual(docs: &Path, man: &Path) -> Result<()> {
    for (folder, to) in [("docs", docs), ("packaging/man", man)] {
        let folder = workspace::root().join(folder);
        let mut git = Command::new("git");
        for name in workspace::output(git.current_dir(&folder).arg("ls-files"))?.lines() {
            install(&folder.join(name), &to.join(name), 0o644)?;
        }
    }
    for (name, page) in ETCD_NAMES.into_iter().zip(["quorate", "quorate-ctl", "quorate-utl"]) {
        symlink(format!("{page}.1"), man.join(format!("{name}.1")))?;
    }
    Ok(())
}

/// Copies a file to where it is installed, and creates the directories that it needs.
fn install(from: &Path, to: &Path, mode: u32) -> Result<()> {
    let content = fs::read(from).with_context(|| format!("reading {}", from.display()))?;
    write(to, &content, mode)
}

fn write(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, content)?;
        fs::set_permissions(path, fs::Permissions::from_mode(mode))
    };
    write().with_context(|| format!("writing {}", path.display()))
}

/// Runs a tool that Debian has in `package`.
fn run_tool(command: &mut Command, package: &str) -> Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    workspace::output(command).with_context(|| {
        format!("{name} (Debian package {package}) is needed and has to succeed")
    })?;
    Ok(())
}

fn sha256(content: &[u8]) -> String {
    let digits = Sha256::digest(content).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}
