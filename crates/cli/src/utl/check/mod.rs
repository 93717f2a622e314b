//! `check`: prints what a start finds in a data directory, and what to do if it refuses that.

mod decision;
mod remedies;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use identity::Files;
use machine::membership::Member;
use node::{DatabaseFindings, Findings, Identity, Inspection, LogFindings, Purpose};
use serde_json::{Value, json};
use storage::datadir::DataDir;
use storage::{Disk, OsDisk, backend, remedy};
use tools::command::{Command, Flag, Invocation};
use tools::exit::{BAD_FEATURE, ERROR, Failure};
use tools::go::push;
use tools::printer::Format;
use tools::progress::while_waiting;
use tracing::subscriber::{NoSubscriber, with_default};

use self::remedies::{Remedy, remedies};
use super::restore::WAL_DIR;
use super::status::check_exists;
use super::{owner, report};

const DATA_DIR: Flag = Flag::text("data-dir", "Path to the data directory");

pub(super) const CHECK: Command = Command {
    usage: "check",
    short: "Checks whether a member can start on a data directory",
    long: Some(
        "Checks whether a member can start on a data directory, and changes nothing. If the\n\
         member is running, only its log is read.\n\n\
         If a start would be refused, prints the cause and the commands to recover, and exits\n\
         with 1. A running member alone does not cause that. Formats: simple, json.\n",
    ),
    flags: &[DATA_DIR, WAL_DIR],
    required: &["data-dir"],
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

const SECOND_READING_AFTER: Duration = Duration::from_secs(1);

/// What a start would do.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    /// It would create a member.
    New,
    Succeeds,
    /// A member runs on the directory.
    InUse,
    /// It would be refused for this reason.
    Refused(String),
}

/// The result of a check.
#[derive(Debug)]
struct Report {
    root: PathBuf,
    /// The directory of the log, if it was given.
    wal_dir: Option<PathBuf>,
    findings: Findings,
    verdict: Verdict,
    /// What a start would go by, unless a process uses the directory.
    files: Option<Files>,
    /// "quorate" or "etcd", if the database is in use or readable.
    format: Option<&'static str>,
}

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let values = &invocation.values;
    let root = PathBuf::from(values.text(&DATA_DIR));
    let wal_dir = Some(values.text(&WAL_DIR)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let format = report::format(&invocation)?;
    if !matches!(format, Format::Simple | Format::Json) {
        return Err(Failure::new(BAD_FEATURE, "check supports the output formats simple and json"));
    }
    // A log without its data directory is a case for the report.
    check_exists("stat", wal_dir.as_ref().filter(|dir| dir.exists()).unwrap_or(&root))?;
    let parts = ["snap", "wal", "db"].map(|part| root.join(part));
    let is_too_deep = parts.iter().any(|part| part.exists() && Some(part) != wal_dir.as_ref());
    if root.is_file() || (is_too_deep && !root.join("member").exists()) {
        let text = format!(
            "{} is no data directory: name the directory that holds `member`",
            root.display()
        );
        return Err(Failure::new(ERROR, text));
    }
    let work = tokio::task::spawn_blocking(move || Report::of(root, wal_dir));
    let report =
        while_waiting("checking", work).await.map_err(|error| Failure::new(ERROR, error))?;
    let text =
        if matches!(format, Format::Json) { format!("{}\n", report.json()) } else { report.text() };
    tools::session::print(&text)?;
    match report.verdict {
        Verdict::Refused(_) => Err(Failure::silent(ERROR)),
        Verdict::InUse if !report.findings.damage.is_empty() => Err(Failure::silent(ERROR)),
        Verdict::New | Verdict::Succeeds | Verdict::InUse => Ok(()),
    }
}

impl Report {
    fn of(root: PathBuf, wal_dir: Option<PathBuf>) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        let inspect = || node::inspect(&disk, &root, wal_dir.as_deref(), Purpose::Check);
        // The log lines of the recovery in memory would look like those of a running member.
        let Inspection { mut findings, plan } = with_default(NoSubscriber::new(), inspect);
        if findings.is_in_use && !findings.damage.is_empty() {
            // What the member was writing or deleting meanwhile looks different the next time.
            std::thread::sleep(SECOND_READING_AFTER);
            let again = with_default(NoSubscriber::new(), inspect).findings.damage;
            findings
                .damage
                .retain(|fault| again.iter().any(|it| it.to_string() == fault.to_string()));
        }
        let written = plan.as_ref().ok().and_then(|plan| plan.data_dir.written_paths(&*disk).ok());
        if let Some(path) = written.as_deref().and_then(|paths| owner::first_foreign(&root, paths))
        {
            let note =
                format!("if the member may write to {}, which has another owner", path.display());
            findings.notes.push(note);
        }
        let has_data = plan.map(|plan| plan.log.is_some());
        let read = || {
            decision::read(
                &*disk,
                DataDir::locate(&root, wal_dir.as_deref()),
                has_data.as_ref().copied(),
            )
        };
        let directory = (!findings.is_in_use).then(|| with_default(NoSubscriber::new(), read));
        let verdict = match (&directory, has_data) {
            (None, _) => Verdict::InUse,
            (_, Err(fault)) => Verdict::Refused(fault.to_string()),
            (Some(Err(fault)), _) => Verdict::Refused(fault.to_string()),
            (Some(Ok(directory)), Ok(_)) => match directory.files {
                Files::Unchecked | Files::Restored | Files::PromotionOrdered => Verdict::Succeeds,
                Files::Empty | Files::Emptied => Verdict::New,
                _ => Verdict::Refused(directory.problem.clone()),
            },
        };
        let files = directory.and_then(Result::ok).map(|it| it.files);
        let is_etcds = match &findings.database {
            Some(database) => Some(database.is_etcds),
            None if findings.is_in_use => {
                let path = DataDir::locate(&root, None).database();
                backend::is_database(&*disk, &path).ok().map(|is_ours| !is_ours)
            }
            None => None,
        };
        let format = is_etcds.map(|is_etcds| if is_etcds { "etcd" } else { "quorate" });
        Self { root, wal_dir, findings, verdict, files, format }
    }

    fn data_dir(&self) -> DataDir {
        DataDir::locate(&self.root, self.wal_dir.as_deref())
    }

    /// Returns whose directory this is, by the log or else by the database.
    fn identity(&self) -> Option<Identity> {
        let label = self.findings.database.as_ref().and_then(|database| database.label);
        let labelled = label.map(|label| Identity { member: label.member, cluster: label.cluster });
        self.findings.log.map(|log| log.identity).or(labelled)
    }

    fn member(&self) -> Option<&Member> {
        self.findings.membership.member(self.identity()?.member)
    }

    fn text(&self) -> String {
        let mut text = String::new();
        let mut row = |name: &str, value: &str| {
            push(&mut text, format_args!("{name:<10}{}\n", printable(value)))
        };
        let Findings { membership, damage, notes, .. } = &self.findings;
        row("directory", &self.root.to_string_lossy());
        if let Some(Identity { member, cluster }) = self.identity() {
            row("member", &format!("{member:x}"));
            row("cluster", &format!("{cluster:x}"));
        }
        for (number, member) in membership.members().enumerate() {
            let Member { id, name, peer_urls, is_learner, .. } = member;
            let role = if *is_learner { "learner" } else { "voter" };
            row(
                if number == 0 { "members" } else { "" },
                &format!("{id:x} {role} {name}={}", peer_urls.join(",")),
            );
        }
        row("database", &self.database_text());
        row("log", &self.log_text());
        for fault in damage {
            row("damage", without_remedy(&fault.to_string()));
        }
        if let Some(files) = self.files {
            row("decision", &decision::text(files));
        }
        match &self.verdict {
            Verdict::New if self.files == Some(Files::Emptied) => {
                row(
                    "start",
                    "could join a cluster, but would not bootstrap one: there is no data, and a \
                     member has run here",
                );
            }
            Verdict::New => row("start", "would create a new member: there is no data"),
            Verdict::Succeeds if notes.is_empty() => row("start", "would succeed"),
            Verdict::Succeeds => row("start", &format!("would succeed ({})", notes.join("; "))),
            Verdict::InUse => row(
                "start",
                "a process uses the directory; `quorate ctl endpoint status` shows its state",
            ),
            Verdict::Refused(reason) if self.findings.needs_recovery => {
                row("start", &format!("would be refused: {}", without_remedy(reason)));
            }
            Verdict::Refused(reason) => row("start", &format!("would be refused: {reason}")),
        }
        for Remedy { when, commands, then } in remedies(self) {
            push(&mut text, format_args!("\n{when}:\n"));
            let commands: Vec<String> = commands.iter().map(|it| printable(it)).collect();
            push(&mut text, format_args!("    {}\n{then}\n", commands.join(" &&\n    ")));
        }
        text
    }

    fn database_text(&self) -> String {
        match (&self.findings.database, self.format) {
            (Some(DatabaseFindings { path, storage_version, applied, .. }), Some(format)) => {
                let version = storage_version.map(|it| format!(", storage version {it}"));
                let version = version.unwrap_or_default();
                let (path, index) = (path.display(), applied.index);
                format!("{path}: format of {format}{version}, applied index {index}")
            }
            (_, Some(format)) => format!("format of {format}; in use, and not read"),
            (_, None) => unread(&self.data_dir().database()),
        }
    }

    fn log_text(&self) -> String {
        let data_dir = self.data_dir();
        let Some(LogFindings { start, last, commit, term, .. }) = self.findings.log else {
            return unread(data_dir.wal());
        };
        let entries = if last > start {
            format!("entries {} to {last}", start + 1)
        } else {
            format!("no entries after {start}")
        };
        format!("{}: {entries}, commit index {commit}, term {term}", data_dir.wal().display())
    }

    fn json(&self) -> Value {
        let Findings { database, log, membership, damage, notes, .. } = &self.findings;
        let hex = |id: u64| format!("{id:x}");
        let members = membership.members().map(|member| {
            let Member { id, name, peer_urls, is_learner, .. } = member;
            json!({ "id": hex(*id), "name": name, "peerURLs": peer_urls, "isLearner": is_learner })
        });
        let (start, reason) = match &self.verdict {
            Verdict::New => ("new", None),
            Verdict::Succeeds => ("succeeds", None),
            Verdict::InUse => ("inUse", None),
            Verdict::Refused(reason) => ("refused", Some(reason)),
        };
        json!({
            "dataDir": self.root.to_string_lossy(),
            "format": self.format,
            "member": self.identity().map(|identity| hex(identity.member)),
            "cluster": self.identity().map(|identity| hex(identity.cluster)),
            "members": members.collect::<Vec<_>>(),
            "database": database.as_ref().map(|database| json!({
                "path": database.path.to_string_lossy(),
                "storageVersion": database.storage_version.map(|version| version.to_string()),
                "appliedIndex": database.applied.index,
            })),
            "log": log.map(|log| json!({
                "path": self.data_dir().wal().to_string_lossy(),
                "firstIndex": log.start + 1,
                "lastIndex": log.last,
                "commitIndex": log.commit,
                "term": log.term,
            })),
            "damage": damage.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "decision": self.files.map(|files| BTreeMap::from(decision::by_mode(files))),
            "start": start,
            "reason": reason,
            "notes": notes,
            "remedies": remedies(self),
        })
    }
}

fn unread(path: &Path) -> String {
    format!("{}: {}", path.display(), if path.exists() { "cannot be read" } else { "missing" })
}

/// Cuts the general advice off the text of a fault: the report has the commands.
pub(super) fn without_remedy(fault: &str) -> &str {
    let general = [
        remedy::LOG,
        remedy::LOG_END,
        remedy::NO_LOG,
        remedy::DATABASE,
        remedy::HISTORY,
        remedy::DIFFERENT,
        remedy::FILE,
    ];
    general.iter().find_map(|it| fault.strip_suffix(it)?.strip_suffix("; ")).unwrap_or(fault)
}

/// Escapes control characters: names and keys are chosen by others, and must not command the terminal.
pub(super) fn printable(text: &str) -> String {
    let escape =
        |it: char| if it.is_control() { it.escape_default().to_string() } else { it.to_string() };
    text.chars().map(escape).collect()
}
