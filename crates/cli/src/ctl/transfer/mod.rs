//! `export`, `import` and `diff`.

mod report;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::future::OptionFuture;
use proto::mvccpb::KeyValue;

use super::KEY_VALUE;
use super::inspect::{HIDE, SHOW_SECRETS, secrets};
use crate::command::{Command, Flag, Invocation, Kind, Running, run};
use crate::exit::{ERROR, Failure, INTERRUPTED};
use crate::go::quote;
use crate::inspect::name::Name;
use crate::offer;
use crate::session::context::Context;
use crate::session::signal::Interruption;
use crate::session::{complain, log, print};
use crate::text::{counted, is_json, shell_word};
use crate::transfer::output::Output;
use crate::transfer::plan::{Plan, Remote, is_left_out};
use crate::transfer::{self, Format, STANDARD};
use report::Report;

const APPLY: Flag = Flag::switch("apply", "Write the changes; without it, only show them");
const ATOMIC: Flag = Flag::switch("atomic", "Write all changes in one transaction, or none");
const DELETE: Flag = Flag::switch(
    "delete",
    "Delete the keys below the prefix that the file lacks, unless they have a lease",
);
const FORMAT: Flag = Flag::text("format", "json, yaml or folder (default: by the end of the path)");
const LIMIT: Flag =
    Flag::with("limit", Kind::Uint, "50", "Changes of each kind to show, 0 for all");
const MAX_TXN_OPS: Flag = Flag::with(
    "max-txn-ops",
    Kind::Uint,
    "128",
    "Changes in one transaction, as the members allow",
);
const OVERWRITE: Flag = Flag::switch("overwrite", "Replace an existing file");
const REV: Flag = Flag::with(
    "rev",
    Kind::Uint,
    "0",
    "Read the keys at this revision; an import fails for a key that has changed since",
);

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
.flags(&[FORMAT, OVERWRITE, REV]);
pub(super) const IMPORT: Command = command("import <prefix> <path>", "Writes a JSON file, a YAML file or a folder below a prefix", run!(import))
    .example("  etcdctl import /app/ config/\n  etcdctl export /staging/ | etcdctl import /app/ - --delete --apply")
    .flags(&[APPLY, ATOMIC, DELETE, FORMAT, HIDE, LIMIT, MAX_TXN_OPS, REV, SHOW_SECRETS]);
pub(super) const DIFF: Command = command("diff <prefix> <path>", "Compares the keys with a prefix to a file or a folder", run!(diff))
    .long("Compares the keys with a prefix to a file or a folder. Exits with 1 if they differ, and with 2 if it cannot tell.")
    .flags(&[FORMAT, HIDE, LIMIT, REV, SHOW_SECRETS]);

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
        let format = format.ok_or_else(|| Failure::bad_arguments(format!(
            "the format of {} is not known; end it with .json, .yaml or /, or give --format json, yaml or folder", path.display()
        )))?;
        if format == Format::Folder && !matches!(prefix[..], [] | [.., b'/']) {
            return Err(Failure::bad_arguments("the prefix of a folder has to end with a slash"));
        }
        if prefix.last().is_some_and(u8::is_ascii_alphanumeric) {
            complain(&format!(
                "Note: the prefix {} has no final slash, so names follow it directly.\n",
                quote(&prefix)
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

    async fn plan(&self, deletes: bool) -> Result<Plan, Failure> {
        let entries =
            transfer::read(&self.path, self.format, self.context.config.request_bytes_max);
        let entries = entries.map_err(|error| {
            if self.path == Path::new(STANDARD) && self.format == Format::Json {
                return Failure::new(
                    ERROR,
                    format!("{error} (read as JSON; YAML needs --format yaml)"),
                );
            }
            self.failure(error)
        })?;
        if !self.prefix.is_empty()
            && entries.all.iter().any(|entry| entry.name.starts_with(&self.prefix))
        {
            complain(
                "Note: names in the file begin with the prefix, so their keys have it twice.\n",
            )?;
        }
        Plan::new(self.remote().await?, entries, deletes).await
    }

    fn failure(&self, error: std::io::Error) -> Failure {
        if self.path == Path::new(STANDARD) {
            return error.into();
        }
        Failure::new(ERROR, format!("{}: {error}", self.path.display()))
    }
}

async fn export(invocation: Invocation) -> Result<(), Failure> {
    let arguments = Arguments::new(&invocation, Some(STANDARD))?;
    let mut remote = arguments.remote().await?;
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
    tokio::select! {
        scanned = remote.scan("exporting", add) => scanned?,
        Some(()) = OptionFuture::from(interruption.as_mut().map(Interruption::wait)) => {
            return Err(Failure::new(INTERRUPTED, "interrupted; nothing was exported"));
        }
    }
    if exported == 0 && invocation.values.bool(&OVERWRITE) && arguments.path.is_file() {
        complain(&report::left_out(left_out))?;
        let why = "it was not replaced, because the export is empty; check the prefix, or delete the file";
        return Err(arguments.failure(std::io::Error::other(why)));
    }
    output.finish().map_err(|error| arguments.failure(error))?;
    complain(&format!(
        "Exported {} of revision {}.\n{}",
        counted(exported, "key"),
        remote.revision,
        report::left_out(left_out)
    ))
}

async fn diff(invocation: Invocation) -> Result<(), Failure> {
    let compared = async {
        let arguments = Arguments::new(&invocation, None)?;
        let is_json = is_json(arguments.context.printer.format)?;
        let mut plan = arguments.plan(true).await?;
        let report = Report::new(
            &mut plan,
            &secrets(&invocation.values),
            invocation.values.unsigned(&LIMIT),
        )
        .await?;
        print(&if is_json { report.json() } else { report.text() })?;
        Ok::<_, Failure>(plan.changes.is_empty())
    };
    match compared.await {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::silent(DIFFERENT)),
        Err(failure) => Err(Failure { code: failure.code.max(TROUBLE), ..failure }),
    }
}

async fn import(invocation: Invocation) -> Result<(), Failure> {
    let (arguments, values) = (Arguments::new(&invocation, None)?, &invocation.values);
    let is_json = is_json(arguments.context.printer.format)?;
    // Without a separator, `/app` also has the keys of `/apple`.
    if values.bool(&DELETE) && arguments.prefix.last().is_none_or(u8::is_ascii_alphanumeric) {
        return Err(Failure::bad_arguments(
            "--delete needs a prefix that ends with a separator, such as a slash",
        ));
    }
    let mut plan = arguments.plan(values.bool(&DELETE)).await?;
    if plan.entries.all.is_empty() && !plan.changes.is_empty() {
        return Err(arguments.failure(std::io::Error::other(
            "it has no keys, so all would be deleted; `del --prefix` does that",
        )));
    }
    if arguments.revision != 0 && plan.unchanged > 0 {
        plan.check_unchanged().await?;
    }
    let operations_max =
        values.unsigned(&MAX_TXN_OPS).try_into().ok().filter(|_| !values.bool(&ATOMIC));
    let batches = plan.batches(operations_max);
    let mut report = Report::new(&mut plan, &secrets(values), values.unsigned(&LIMIT)).await?;
    report.transactions = Some(batches.len());
    if !is_json {
        print(&report.text())?;
    }
    let last_line = if batches.is_empty() {
        String::new()
    } else if values.bool(&APPLY) {
        let revision = plan.apply(&batches, Interruption::catch()?.wait()).await?;
        report.written_revision = Some(revision);
        format!(
            "Wrote {}, up to revision {revision}.\n",
            counted(plan.changes.len() as u64, "change")
        )
    } else {
        match next_command(&invocation, plan.remote.revision) {
            Some(command) => {
                format!("Nothing was written. To write these changes:\n\n  {command}\n")
            }
            None => format!(
                "Nothing was written. Repeat with --apply --rev {}.\n",
                plan.remote.revision
            ),
        }
    };
    print(&if is_json { report.json() } else { last_line })
}

/// Returns the command that follows a dry run. With the revision, it overwrites nothing that the user has not seen.
fn next_command(invocation: &Invocation, revision: i64) -> Option<String> {
    let values = &invocation.values;
    let mut words = vec![format!("import --apply --rev {revision}")];
    for flag in [ATOMIC, DELETE].iter().filter(|flag| values.bool(flag)) {
        words.push(format!("--{}", flag.name));
    }
    for name in [FORMAT.name, HIDE.name, MAX_TXN_OPS.name, "command-timeout", "max-request-bytes"] {
        words.extend(values.given(name).map(|value| format!("--{name}={}", shell_word(value))));
    }
    let argument = |index| Name(invocation.bytes(index)?).argument();
    Some(offer::ctl(
        &words.join(" "),
        &[argument(0)?, argument(1).filter(|path| path != STANDARD)?],
    ))
}
