//! The commands that lead from a refused data directory to a member that serves.

use std::path::Path;

use node::shell_word;
use serde::Serialize;

use super::Report;

/// One way out.
#[derive(Debug, Serialize)]
pub(super) struct Remedy {
    /// The situation that it is for.
    pub(super) when: String,
    /// For a shell on the member's machine, each if the one before has succeeded. They remove and replace no file.
    pub(super) commands: Vec<String>,
    /// What is left to do.
    pub(super) then: &'static str,
}

/// Returns the ways out, the one that loses least first. None if the reason for the refusal names the only one.
pub(super) fn remedies(report: &Report) -> Vec<Remedy> {
    let findings = &report.findings;
    if !findings.needs_recovery {
        return Vec::new();
    }
    let words = Words::of(report);
    let mut remedies = Vec::new();
    if findings.log.is_none() && findings.damage.is_empty() {
        remedies.push(Remedy {
            when: "If the log has its own directory".to_owned(),
            commands: vec![format!(
                "quorate utl check --data-dir {} --wal-dir WAL_DIR",
                words.root
            )],
            then: "Then start the member with that --wal-dir.",
        });
    }
    let has_whole_history = findings.log.is_some_and(|log| log.start == 0);
    if has_whole_history && !findings.is_database_intact && report.data_dir().database().exists() {
        remedies.push(Remedy {
            when: "To rebuild the database from the log, which has all entries".to_owned(),
            commands: vec![format!(
                "mv {}/member/snap/db {}",
                words.root,
                unused(report, "db.broken")
            )],
            then: "Then start the member.",
        });
    }
    let is_alone = report.member().is_some() && findings.membership.members().len() == 1;
    if !is_alone {
        remedies.push(words.replace(report));
    }
    let alone = if is_alone { "To" } else { "If no other member has the data, to" };
    if findings.can_be_forced {
        remedies.push(Remedy {
            when: format!("{alone} continue with all entries that are left"),
            commands: vec![format!("cp -a {}/member {}", words.root, words.aside)],
            then: "Then start the member once with --force-new-cluster.",
        });
    } else if let Some(database) =
        findings.database.as_ref().filter(|_| findings.is_database_intact)
    {
        let when = format!(
            "{alone} continue with the database, which has the entries up to {}",
            database.applied.index
        );
        remedies.push(if database.path == report.data_dir().database() {
            let file = unused(report, "salvaged.db");
            let mut remedy =
                words.restore(format!("{when}, and what can be read of the log"), &file);
            // 7 says that something is missing, which is known here.
            remedy.commands.insert(0, format!("{} || [ $? = 7 ]", words.salvage(&file)));
            remedy
        } else {
            words.restore(when, &format!("{} --skip-hash-check", word(&database.path)))
        });
    } else if !has_whole_history && report.data_dir().database().exists() {
        remedies.push(Remedy {
            when: format!("{alone} save all that can still be read"),
            commands: vec![words.salvage("salvaged.db")],
            then: "It lists what is missing. Then restore salvaged.db like a backup.",
        });
    }
    remedies.push(words.restore(format!("{alone} go back to a backup"), "backup.db"));
    remedies
}

/// What the commands name, quoted. Capital letters stand for what the directory does not say.
struct Words {
    root: String,
    /// Where the present files go.
    aside: String,
    /// Where a restore goes before it takes their place.
    restored: String,
    wal_dir: Option<String>,
    id: String,
    name: String,
    peer_urls: String,
    cluster: String,
}

impl Words {
    fn of(report: &Report) -> Self {
        let member = report.member();
        let name = member
            .map(|member| member.name.as_str())
            .filter(|name| !name.is_empty())
            .unwrap_or("NAME");
        let urls = member.map(|member| member.peer_urls.clone()).filter(|urls| !urls.is_empty());
        let urls = urls.unwrap_or_else(|| vec!["PEER_URL".to_owned()]);
        let cluster: Vec<String> = urls.iter().map(|url| format!("{name}={url}")).collect();
        Self {
            root: word(&report.root),
            aside: unused(report, "member.old"),
            restored: unused(report, "restored"),
            wal_dir: report.wal_dir.as_deref().map(word),
            id: report.identity().map_or_else(|| "ID".to_owned(), |it| format!("{:x}", it.member)),
            name: shell_word(name),
            peer_urls: shell_word(&urls.join(",")),
            cluster: shell_word(&cluster.join(",")),
        }
    }

    fn replace(&self, report: &Report) -> Remedy {
        let Self { id, name, peer_urls, .. } = self;
        let own = report.identity().map(|identity| identity.member);
        let others =
            report.findings.membership.members().filter(|it| Some(it.id) != own && !it.is_learner);
        let urls: Vec<&str> =
            others.filter_map(|member| member.client_urls.first()).map(String::as_str).collect();
        let endpoints =
            if urls.is_empty() { "OTHER_MEMBER".to_owned() } else { shell_word(&urls.join(",")) };
        let ctl = format!("quorate ctl --endpoints {endpoints} member");
        let mut commands = vec![format!("{ctl} remove {id}")];
        commands.extend(self.set_aside());
        commands.push(format!("{ctl} add --peer-urls {peer_urls} -- {name}"));
        Remedy {
            when: "If a majority of the members runs, to replace this one".to_owned(),
            commands,
            then: "Then start the member with the settings that the last command prints.",
        }
    }

    /// The directories may be mount points, so only what is in them is moved.
    fn set_aside(&self) -> Vec<String> {
        let Self { root, aside, .. } = self;
        let mut commands =
            vec![format!("mkdir -p {root}/member"), format!("mv -T {root}/member {aside}")];
        let move_log =
            |wal| format!("find {wal}/ -maxdepth 1 -name '*.wal' -exec mv -t {aside} {{}} +");
        commands.extend(self.wal_dir.iter().map(move_log));
        commands
    }

    fn salvage(&self, output: &str) -> String {
        let wal_dir = self.wal_dir.as_ref().map(|dir| format!(" --wal-dir {dir}"));
        let (root, wal_dir) = (&self.root, wal_dir.unwrap_or_default());
        format!("quorate utl salvage --data-dir {root}{wal_dir} --output {output}")
    }

    fn restore(&self, when: String, source: &str) -> Remedy {
        let Self { root, restored, name, peer_urls, cluster, .. } = self;
        let mut commands = vec![format!(
            "quorate utl snapshot restore {source} --data-dir {restored} --name={name} --initial-cluster={cluster} \
             --initial-advertise-peer-urls {peer_urls}"
        )];
        commands.push(format!("chown -R --reference={root} {restored}"));
        commands.extend(self.set_aside());
        commands.extend(
            self.wal_dir.iter().map(|wal| format!("mv {restored}/member/wal/*.wal {wal}/")),
        );
        commands.push(format!("mv {restored}/member {root}/"));
        commands.push(format!("rmdir {restored}"));
        Remedy {
            when,
            commands,
            then: "Then start the member, which is a new cluster, and add the others to it.",
        }
    }
}

/// Returns a path in the data directory that begins with `name`, and that no earlier repair has left.
fn unused(report: &Report, name: &str) -> String {
    let mut path = report.root.join(name);
    let mut number = 1;
    while path.symlink_metadata().is_ok() {
        number += 1;
        path = report.root.join(format!("{name}{number}"));
    }
    word(&path)
}

fn word(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_no_directory| path.to_owned());
    shell_word(&path.to_string_lossy())
}
