//! Static binaries for each platform that has packages.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::{dependencies, licenses};
use crate::{lab, workspace};

/// What a binary is built for. musl, since a static glibc still loads libraries of its own release to resolve names.
pub(crate) struct Platform {
    /// Rust's name.
    pub(super) target: &'static str,
    /// Its name in Debian and in container images.
    pub(super) architecture: &'static str,
    pub(super) rpm_architecture: &'static str,
    c_compiler: &'static str,
    c_flags: &'static str,
    /// Rust brings its own musl, so that any compiler for the processor can link.
    linker: &'static str,
    install: &'static str,
    /// The logarithm of the largest page size that kernels use there; the allocator cannot work with larger ones.
    lg_page: &'static str,
}

pub(super) const PLATFORMS: [Platform; 2] = [
    Platform {
        target: "x86_64-unknown-linux-musl",
        architecture: "amd64",
        rpm_architecture: "x86_64",
        c_compiler: "musl-gcc",
        c_flags: "",
        linker: "cc",
        install: "apt-get install musl-tools",
        lg_page: "12",
    },
    Platform {
        target: "aarch64-unknown-linux-musl",
        architecture: "arm64",
        rpm_architecture: "aarch64",
        c_compiler: "aarch64-linux-musl-gcc",
        // Atomic operations that are functions come from the compiler's library, and that one needs glibc.
        c_flags: "-mno-outline-atomics",
        linker: "aarch64-linux-gnu-gcc",
        install: "dpkg --add-architecture arm64 && apt-get update && apt-get install gcc-aarch64-linux-gnu musl-dev:arm64",
        lg_page: "16",
    },
];

impl Platform {
    pub(super) fn of(target: &str) -> Option<&'static Self> {
        PLATFORMS.iter().find(|platform| platform.target == target)
    }

    /// Returns an error that says what to install if something is missing.
    pub(super) fn check(&self) -> Result<()> {
        let target = self.target;
        let mut rustc = Command::new("rustc");
        rustc.current_dir(workspace::root()).args(["--print=target-libdir", "--target", target]);
        let library = workspace::output(&mut rustc)?;
        ensure!(
            Path::new(library.trim()).exists(),
            "for {target}, run: rustup target add {target}"
        );
        let mut compiler = Command::new(self.c_compiler);
        workspace::output(compiler.args(["-E", "-x", "c", "/dev/null"]))
            .with_context(|| format!("for {target}, on Debian, run: {}", self.install))?;
        Ok(())
    }

    /// Returns the licenses that have to go with the binary.
    pub(super) fn licenses(&self) -> Result<String> {
        licenses::texts(&dependencies::of(self.target)?)
    }

    /// Returns whether its binaries run on this machine.
    pub(super) fn is_native(&self) -> bool {
        self.rpm_architecture == env::consts::ARCH
    }

    /// Builds a binary that counts what it runs, and records its `profile`.
    pub(super) fn train(&self, target_dir: &Path, profile: &Path) -> Result<()> {
        let merger = merger()?;
        let counts = target_dir.join("counts");
        let binary =
            self.compile(target_dir, vec![format!("-Cprofile-generate={}", counts.display())])?;
        if counts.exists() {
            std::fs::remove_dir_all(&counts)?;
        }
        ensure!(
            lab::command()?.arg("train").arg(binary).status()?.success(),
            "the training failed"
        );
        workspace::output(Command::new(merger).args(["merge", "-o"]).args([profile, &counts]))
            .map(drop)
    }

    /// Returns the path of the binary. A `profile` fits only the platform that it was recorded on.
    pub(super) fn build(&self, target_dir: &Path, profile: Option<&Path>) -> Result<PathBuf> {
        let profile = profile.filter(|_| self.is_native());
        let mut flags = Vec::from_iter(profile.map(|it| format!("-Cprofile-use={}", it.display())));
        if self.target.starts_with("x86_64") {
            // musl's `memcpy` is slow to begin there, and `h2` moves many frames of a few hundred bytes.
            flags.push("-Cllvm-args=-max-store-memcpy=20".to_owned());
        }
        self.compile(target_dir, flags)
    }

    fn compile(&self, target_dir: &Path, more_flags: Vec<String>) -> Result<PathBuf> {
        let suffix = self.target.replace('-', "_");
        // Paths of this machine would be in the texts of panics.
        let home = env::var_os("CARGO_HOME").map(PathBuf::from);
        let home = home.or_else(|| Some(env::home_dir()?.join(".cargo"))).context("no home")?;
        let (mut flags, mut c_flags) = (Vec::new(), vec![self.c_flags.to_owned()]);
        for (path, name) in
            [(&*home, "cargo"), (&workspace::root(), "quorate"), (target_dir, "target")]
        {
            flags.push(format!("--remap-path-prefix={}={name}", path.display()));
            c_flags.push(format!("-ffile-prefix-map={}={name}", path.display()));
        }
        let records = more_flags.iter().any(|flag| flag.starts_with("-Cprofile-generate"));
        flags.extend(more_flags);
        let mut cargo = workspace::cargo();
        cargo
            .args([
                "build",
                "--profile=dist",
                "--locked",
                "--package=quorate",
                "--target",
                self.target,
            ])
            .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
            .envs(records.then_some(("QUORATE_BUILD_RECORDS_PROFILE", "1")))
            .env("CARGO_PROFILE_DIST_DEBUG", "false")
            .env("CARGO_PROFILE_DIST_STRIP", "debuginfo")
            .env(format!("CARGO_TARGET_{}_LINKER", suffix.to_uppercase()), self.linker)
            .env(format!("CC_{suffix}"), self.c_compiler)
            .env(format!("CFLAGS_{suffix}"), c_flags.join(" "))
            .env("JEMALLOC_SYS_WITH_LG_PAGE", self.lg_page);
        let status = cargo.status().context("starting cargo")?;
        ensure!(status.success(), "building for {} failed", self.target);
        Ok(target_dir.join(self.target).join("dist/quorate"))
    }
}

/// Returns the program that merges profiles, which has to be the compiler's own.
fn merger() -> Result<PathBuf> {
    let mut rustc = Command::new("rustc");
    let library =
        workspace::output(rustc.current_dir(workspace::root()).arg("--print=target-libdir"))?;
    let merger = Path::new(library.trim()).with_file_name("bin/llvm-profdata");
    ensure!(merger.exists(), "run: rustup component add llvm-tools");
    Ok(merger)
}
