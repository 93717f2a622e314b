//! `export`, `import` and `diff`.

mod import;
mod report;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::future::OptionFuture;
use machine::rules::is_rule;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use tools::command::{Command, Flag, Invocation, Kind, Running, Values, run};
use tools::exit::{ERROR, Failure, INTERRUPTED};
use tools::go::quote;
use tools::session::context::Context;
use tools::session::range::range;
use tools::session::signal::Interruption;
use tools::session::{complain, log, print};
use tools::transfer::output::{Output, is_standard_output};
use tools::transfer::plan::{Plan, Remote, is_left_out};
use tools::transfer::{self, Format, Options, STANDARD};
use tools::wording::{counted, is_json};

use super::KEY_VALUE;
use super::inspect::{HIDE, SHOW_SECRETS};
use crate::utl::snapshot_keys::SnapshotKeys;
use import::import;
use report::{Disclosure, Report};

const ALL_FILES: Flag =
    Flag::switch("all-files", "In a Git checkout, also read ignored files and Git's own files");
pub(super) const APPLY: Flag =
    Flag::switch("apply", "Write the changes; without it, only show them");
const ATOMIC: Flag = Flag::switch("atomic", "Write all changes in one transaction, or none");
const DELETE: Flag = Flag::switch(
    "delete",
    "Delete the keys below the prefix that the file lacks, unless they have a lease",
);
pub(super) const DELETE_MOST: Flag =
    Flag::switch("delete-most", "Allow --delete to delete more than half of what exists");
const EXCLUDE: Flag =
    Flag::with("exclude", Kind::Strings, "", "Skip these files of a folder; a name may have one *");
const FORMAT: Flag = Flag::text(
    "format",
    "json, yaml, env, properties, folder, or a dump of etcd or consul (default: by the path)",
);
const EXPORT_FORMAT: Flag = Flag::text("format", "json, yaml or folder (default: by the path)");
const IGNORE_QUOTA: Flag =
    Flag::switch("ignore-quota", "Write even if the keys seem to exceed a member's quota");
const LIMIT: Flag =
    Flag::with("limit", Kind::Uint, "50", "How many changes of each kind to show, 0 for all");
const SHOW_VALUES: Flag = Flag::switch(
    "show-values",
    "Show values even if the output is no terminal, except those that look like secrets",
);
const MAX_TXN_OPS: Flag = Flag::with(
    "max-txn-ops",
    Kind::Uint,
    "128",
    "Changes per transaction; must not exceed the --max-txn-ops of the members",
);
const OVERWRITE: Flag = Flag::switch("overwrite", "Replace an existing file");
const REV: Flag = Flag::with(
    "rev",
    Kind::Uint,
    "0",
    "Read the keys at this revision; an import fails if a key that it would write has changed \
     since",
);
const SNAPSHOT: Flag =
    Flag::text("snapshot", "Read the keys from this snapshot file, not from a cluster");

/// A page that is longer is read again in smaller ones.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The exit codes of `diff`, which are those of diff(1).
const DIFFERENT: u8 = 1;
const TROUBLE: u8 = 2;

pub(super) const EXPORT: Command = command(
    "export <prefix> [path]",
    "Saves the keys with a prefix as JSON, YAML or a folder",
    run!(export),
)
.example("  etcdctl export /app/ app.yaml\n  etcdctl export /app/ config/")
.flags(&[EXPORT_FORMAT, OVERWRITE, REV, SNAPSHOT]);
pub(super) const IMPORT: Command =
    command("import <prefix> <path>", "Imports a file or a folder as keys", run!(import))
    .example("  etcdctl import /app/ config/\n  etcdctl export /staging/ | etcdctl import /app/ - --delete --apply")
    .flags(&[
        ALL_FILES, APPLY, ATOMIC, DELETE, DELETE_MOST, EXCLUDE, FORMAT, HIDE, IGNORE_QUOTA, LIMIT,
        MAX_TXN_OPS, REV, SHOW_SECRETS, SHOW_VALUES,
    ]);
pub(super) const DIFF: Command = command("diff <prefix> <path>", "Compares the keys with a prefix to a file or a folder", run!(diff))
    .long("Compares the keys with a prefix to a file or a folder. Exits with 1 if they differ, and with 2 if it cannot tell.")
    .flags(&[ALL_FILES, EXCLUDE, FORMAT, HIDE, LIMIT, REV, SHOW_SECRETS, SHOW_VALUES])
    .misuse_code(TROUBLE);

const fn command(
    usage: &'static str,
    short: &'static str,
    run: fn(Invocation) -> Running,
) -> Command {
    Command { group: KEY_VALUE, is_exact: true, ..Command::leaf(usage, short, run) }
}

/// What the three commands share.
struct Arguments {
    prefix: Bytes,
    path: PathBuf,
    format: Format,
    revision: i64,
    context: Context,
}

impl Arguments {
    fn new(invocation: &Invocation, default_path: Option<&str>) -> Result<Self, Failure> {
        let path = invocation
            .arguments
            .get(1)
            .map(PathBuf::from)
            .or_else(|| default_path.map(PathBuf::from));
        let (Some(prefix), Some(path), ..=2) =
            (invocation.bytes(0), path, invocation.arguments.len())
        else {
            return Err(Failure::bad_arguments("give a prefix, and then a file or a folder"));
        };
        let format =
            invocation.values.given(FORMAT.name).map_or_else(|| Format::of(&path), Format::named);
        let Some(format) = format else {
            let is_export = default_path.is_some();
            let remedy = if is_export {
                "give --format json, yaml or folder"
            } else if path == Path::new(STANDARD) || path.exists() {
                "give --format json, yaml, env, properties, folder, etcd or consul, and convert \
                 TOML, INI or XML to one of those"
            } else {
                "there is no such file or folder"
            };
            let text = format!("the format of {} is not known; {remedy}", path.display());
            return Err(Failure::bad_arguments(text));
        };
        if format == Format::Folder && !matches!(prefix[..], [] | [.., b'/']) {
            return Err(Failure::bad_arguments("the prefix of a folder has to end with a slash"));
        }
        if ends_in_word(&prefix) {
            complain(&format!(
                "Note: the prefix {} has no final slash, so the name \"port\" means the key {}.\n",
                quote(&prefix),
                quote(&[&prefix[..], b"port"].concat())
            ))?;
        }
        // The client would warn of each page that is read again.
        if !invocation.values.is_set("debug") {
            log::start_quietly();
        }
        let mut context = Context::new(invocation)?;
        let config = &mut context.config;
        config.response_bytes_max =
            config.response_bytes_max.min(RESPONSE_BYTES_MAX.max(config.request_bytes_max));
        let revision = invocation.values.unsigned(&REV).try_into().unwrap_or(i64::MAX);
        Ok(Self { prefix, path, format, revision, context })
    }

    async fn remote(&self) -> Result<Remote, Failure> {
        let (client, timeout) = (self.context.client().await?, self.context.command_timeout);
        Ok(Remote { client, timeout, prefix: self.prefix.clone(), revision: self.revision })
    }

    async fn plan(&self, values: &Values, deletes: bool) -> Result<Plan, Failure> {
        let list = |flag: &Flag| -> Vec<String> {
            let words = values.text(flag).split(',').map(str::trim);
            words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
        };
        if values.is_set(EXCLUDE.name) && self.format != Format::Folder {
            return Err(Failure::bad_arguments("--exclude is only for a folder"));
        }
        let mut excluded = list(&EXCLUDE);
        // The shell completes `config/secret`, whose name in the folder is `secret`.
        let folder = std::path::absolute(&self.path).map_err(|error| self.failure(error))?;
        for pattern in list(&EXCLUDE) {
            if let Ok(name) = std::path::absolute(pattern)?.strip_prefix(&folder) {
                excluded.push(name.to_string_lossy().into_owned());
            }
        }
        let options = Options {
            names_max: values.unsigned(&LIMIT),
            excluded,
            is_format_given: values.is_set(FORMAT.name),
            takes_all_files: values.bool(&ALL_FILES),
            ..Options::new(self.format, self.context.config.request_bytes_max)
        };
        if options.excluded.iter().any(|name| name.matches('*').count() > 1) {
            return Err(Failure::bad_arguments("a name in --exclude may have only one *"));
        }
        let entries = transfer::read(&self.path, &options).map_err(|error| {
            if self.path == Path::new(STANDARD) && self.format == Format::Json {
                return Failure::new(
                    ERROR,
                    format!("{error} (read as JSON; YAML needs --format yaml)"),
                );
            }
            self.failure(error)
        })?;
        Plan::new(self.remote().await?, entries, deletes).await
    }

    fn failure(&self, error: std::io::Error) -> Failure {
        if self.path == Path::new(STANDARD) {
            return error.into();
        }
        Failure::new(ERROR, format!("{}: {error}", self.path.display()))
    }
}

/// Returns whether a prefix lacks a final separator: `/app` also has the keys of `/apple`.
pub(super) fn ends_in_word(prefix: &[u8]) -> bool {
    let accents = '\u{300}'..='\u{36f}';
    String::from_utf8_lossy(prefix)
        .ends_with(|last: char| last.is_alphanumeric() || accents.contains(&last))
}

/// Where an export reads its keys.
enum Origin {
    Cluster(Remote),
    Snapshot(SnapshotKeys),
}

impl Origin {
    async fn open(arguments: &Arguments, values: &Values) -> Result<Self, Failure> {
        let Some(path) = values.given(SNAPSHOT.name) else {
            return arguments.remote().await.map(Self::Cluster);
        };
        let (key, range_end) = range(arguments.prefix.clone(), None, true, false);
        let keys =
            RangeRequest { key, range_end, revision: arguments.revision, ..Default::default() };
        SnapshotKeys::open(Path::new(path), &keys).map(Self::Snapshot)
    }

    /// Like [`Remote::scan`]; returns the revision.
    async fn scan(
        &mut self,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8], &KeyValue) -> Result<(), Failure>,
    ) -> Result<i64, Failure> {
        let snapshot = match self {
            Self::Cluster(remote) => {
                return remote.scan("exporting", visit).await.map(|()| remote.revision);
            }
            Self::Snapshot(snapshot) => snapshot,
        };
        for found in snapshot.records() {
            let found = found?;
            if !is_rule(&found.key) {
                visit(&found.key[prefix.len()..], &found)?;
            }
            // Lets an interruption be seen.
            tokio::task::coop::consume_budget().await;
        }
        Ok(snapshot.revision)
    }
}

async fn export(invocation: Invocation) -> Result<(), Failure> {
    let mut arguments = Arguments::new(&invocation, Some(STANDARD))?;
    if is_standard_output(&arguments.path) {
        arguments.path = STANDARD.into();
    }
    let mut origin = Origin::open(&arguments, &invocation.values).await?;
    // Only a named file has to be removed, and a caught signal would not end a blocked write to a pipe.
    let mut interruption =
        (arguments.path != Path::new(STANDARD)).then(Interruption::catch).transpose()?;
    let output =
        Output::create(&arguments.path, arguments.format, invocation.values.bool(&OVERWRITE));
    let mut output = output.map_err(|error| arguments.failure(error))?;
    let (mut exported, mut left_out) = (0, 0);
    let add = |name: &[u8], found: &KeyValue| {
        if is_left_out(found) {
            left_out += 1;
            return Ok(());
        }
        exported += 1;
        output.add(name, &found.value).map_err(|error| {
            Failure::new(ERROR, format!("cannot export {}: {error}", quote(&found.key)))
        })
    };
    let revision = tokio::select! {
        scanned = origin.scan(&arguments.prefix, add) => scanned?,
        Some(()) = OptionFuture::from(interruption.as_mut().map(Interruption::wait)) => {
            return Err(Failure::new(INTERRUPTED, "interrupted; nothing was exported"));
        }
    };
    if exported == 0 && invocation.values.bool(&OVERWRITE) && arguments.path.is_file() {
        complain(&report::left_out(left_out))?;
        let why = "it was not replaced, because the export is empty; check the prefix, or delete the file";
        return Err(arguments.failure(std::io::Error::other(why)));
    }
    output.finish().map_err(|error| arguments.failure(error))?;
    complain(&format!(
        "Exported {} of revision {}.\n{}",
        counted(exported, "key"),
        revision,
        report::left_out(left_out)
    ))
}

async fn diff(invocation: Invocation) -> Result<(), Failure> {
    let compared = async {
        let arguments = Arguments::new(&invocation, None)?;
        let is_json = is_json(arguments.context.printer.format)?;
        let values = &invocation.values;
        let mut plan = arguments.plan(values, true).await?;
        let disclosure = Disclosure::new(values, arguments.format);
        let report = Report::new(&mut plan, &disclosure, values.unsigned(&LIMIT)).await?;
        print(&if is_json { report.json() } else { report.text() })?;
        report::warn(&report.notes)?;
        Ok::<_, Failure>(plan.changes.is_empty())
    };
    match compared.await {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::silent(DIFFERENT)),
        Err(failure) => Err(Failure { code: failure.code.max(TROUBLE), ..failure }),
    }
}
