//! `revert`: brings keys back as they were, while the cluster serves. It uses only etcd's API.
//!
//! It deletes only with `--exact`, and changes a key only if that has not changed since it was read.
//! So it can be repeated, but it is not atomic.

mod kubernetes;
mod newer;
mod report;
mod source;
mod writer;

use std::cell::Cell;

use backup::Target;
use proto::etcdserverpb::RangeRequest;
use rpc::api::errors::FULL_PREFIX;
use tools::backup_flags::{self, CHAIN, HISTORY, KEY_FILE, TO_REVISION, TO_TIME};
use tools::command::{Command, Flag, Invocation, Values, run};
use tools::exit::{ERROR, Failure};
use tools::go::quote;
use tools::inspect::cluster::Cluster;
use tools::inspect::name::Name;
use tools::offer;
use tools::progress::while_waiting;
use tools::session::complain;
use tools::session::context::Context;
use tools::session::range::range;
use tools::wording::{is_json, shell_word, time};

use super::KEY_VALUE;
use super::get::{BOTH, TOO_MANY};
use super::transfer::ends_in_word;
use newer::OldKeys;
use report::Report;
use source::Source;
use writer::Writer;

const APPLY: Flag =
    Flag::switch("apply", "Write the keys; without it, only show what would be done");
const BACKUP_URL: Flag = Flag::text(
    "backup-url",
    "The backup to read if the revision is compacted, or the members do not know the time",
);
const EXACT: Flag = Flag::switch(
    "exact",
    "Also reset changed keys and delete newer ones, except keys with a lease",
);
const SNAPSHOT: Flag = Flag::text("snapshot", "Take the keys from this snapshot file");
const FROM_KEY: Flag =
    Flag::switch("from-key", "Revert keys that are greater than or equal to the given key");
const LIST: Flag = Flag::switch("list", "Name all keys, not only the first ten of each kind");
const OVERWRITE: Flag =
    Flag::switch("overwrite", "Also reset keys that exist with another value or lease");
const PREFIX: Flag = Flag::switch("prefix", "Revert keys with matching prefix");
const NAMESPACE: Flag =
    Flag::text("kubernetes-namespace", "Revert only this namespace of Kubernetes and its objects");
const CONTROLLERS_STOPPED: Flag =
    Flag::switch("controllers-stopped", "Confirm that you have stopped the Kubernetes controllers");
const FORCE: Flag =
    Flag::switch("force", "Write objects even if Kubernetes will delete them again");

/// A running program may undo a part of `--exact` while other keys are still missing.
const PASSES_MAX: usize = 3;

pub(super) const REVERT: Command = Command {
    group: KEY_VALUE,
    is_exact: true,
    example: Some(
        "etcdctl revert /app/ --prefix --to-revision 88212 --backup-url s3://bucket/prod",
    ),
    ..Command::leaf(
        "revert [options] <key> [range_end]",
        "Brings back deleted or changed keys from the history or a backup",
        run!(run),
    )
    .long(
        "Brings back deleted or changed keys from the cluster's history or a backup, as they were\n\
         at --to-revision or --to-time. Without --apply, only shows what would be written.\n\
         Existing keys keep their values unless you add --overwrite, and newer keys stay unless\n\
         you add --exact.\n",
    )
    .flags(&[
        APPLY,
        KEY_FILE,
        BACKUP_URL,
        CHAIN,
        CONTROLLERS_STOPPED,
        EXACT,
        FORCE,
        FROM_KEY,
        HISTORY,
        NAMESPACE,
        LIST,
        OVERWRITE,
        PREFIX,
        SNAPSHOT,
        TO_REVISION,
        TO_TIME,
    ])
};

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let values = &invocation.values;
    let (keys, target) = (keys(&invocation)?, backup_flags::target(values)?);
    let has_backup = !values.text(&BACKUP_URL).is_empty();
    check_source(values, target)?;
    let members = Cluster::of(Context::new(&invocation)?);
    let context = &members.context;
    let is_json = is_json(context.printer.format)?;
    let (client, done) = (context.client().await?, Cell::new(0));
    let target = match target {
        Target::Time(time) if !has_backup => {
            Target::Revision(Box::pin(revision_at(&members, time.0)).await?)
        }
        target => target,
    };
    let mut source = Source::new(values, keys.clone(), target)?;
    let (cluster, mut old) = ((&client, context.command_timeout), OldKeys::default());
    if !values.bool(&APPLY) || !values.bool(&FORCE) || values.bool(&EXACT) {
        // Before anything is written: a part of the objects would do more harm than none.
        let mut report = Report::new(false, values.bool(&LIST));
        let mut writer = Writer::new(cluster, values, &mut report, &done, &mut old);
        source.read(&mut writer).await.map_err(with_remedy)?;
        if !values.bool(&APPLY) {
            visit_newer(&mut writer, &keys).await?;
        }
        let objects = &mut report.objects;
        let is_safe = values.bool(&FORCE)
            || objects.obstacle().is_none()
                && (!objects.need_stopped_controllers() || values.bool(&CONTROLLERS_STOPPED));
        if !values.bool(&APPLY) || !is_safe {
            if backup_flags::scope(values)?.is_none() {
                objects.find_beginning(&client.with_timeout(context.command_timeout)).await;
            }
            report.next = next_command(&invocation, target, &report);
            report.print(is_json)?;
            let refusal = "nothing was written, because Kubernetes would delete objects again; follow the advice above, or add --force";
            return if values.bool(&APPLY) { Err(Failure::new(ERROR, refusal)) } else { Ok(()) };
        }
    }
    done.set(0);
    let mut report = Report::new(true, values.bool(&LIST));
    let mut writer = Writer::new(cluster, values, &mut report, &done, &mut old);
    let reverted = Box::pin(write(&mut source, &mut writer, &keys)).await.map_err(with_remedy);
    // After a failure, too, the user has to learn what was written.
    if reverted.is_ok() || done.get() > 0 || report.has_writes() {
        report.print(is_json)?;
    }
    reverted.and_then(|()| report.result())
}

fn check_source(values: &Values, target: Target) -> Result<(), Failure> {
    let has_backup = !values.text(&BACKUP_URL).is_empty();
    let mistake = match (values.is_set(SNAPSHOT.name), target) {
        _ if !has_backup && backup_flags::scope(values)?.is_some() => {
            "--history and --chain need --backup-url"
        }
        (true, _) if has_backup => "give --snapshot or --backup-url, not both",
        (true, Target::Time(_)) => {
            "a snapshot has no times; give --to-revision, or nothing for its last revision"
        }
        (false, Target::Latest) => "revert needs --to-revision or --to-time",
        _ => return Ok(()),
    };
    Err(Failure::bad_arguments(mistake))
}

async fn write(
    source: &mut Source<'_>,
    writer: &mut Writer<'_>,
    keys: &RangeRequest,
) -> Result<(), Failure> {
    if !writer.is_exact {
        source.read(writer).await?;
        return visit_newer(writer, keys).await;
    }
    for _ in 0..PASSES_MAX {
        writer.report.begin_pass();
        // Deletions come first: a newer key may hold an address or a name that an old one needs,
        // and may count against a limit.
        visit_newer(writer, keys).await?;
        source.read(writer).await?;
        if !writer.old.is_empty() {
            while_waiting("comparing the result", writer.verify(keys)).await?;
        }
        if !writer.report.is_unequal() {
            break;
        }
    }
    Ok(())
}

/// Without any old key, the revision or the source is probably wrong, and nothing is deleted.
async fn visit_newer(writer: &mut Writer<'_>, keys: &RangeRequest) -> Result<(), Failure> {
    if !writer.old.is_empty() {
        while_waiting("looking for newer keys", Box::pin(writer.visit_newer(keys))).await?;
    }
    Ok(())
}

fn with_remedy(failure: Failure) -> Failure {
    let remedy = "raise the limit with `prefix limit`, and repeat the command. A compaction would \
                  remove the history that it needs";
    let explained =
        |text: String| if text.contains(FULL_PREFIX) { format!("{text}; {remedy}") } else { text };
    Failure { message: failure.message.map(explained), ..failure }
}

/// Returns the last revision that the members have noted by `time_ms`.
async fn revision_at(members: &Cluster, time_ms: i64) -> Result<i64, Failure> {
    let unknown = || {
        Failure::new(
            ERROR,
            "no member tells this user the revision at that time; give --to-revision, or --backup-url",
        )
    };
    let revision = members.revision_at(time_ms).await.ok_or_else(unknown)?.0;
    // If no member has seen the next revision arrive, that may be older than the time too.
    let next_ms = members.origins(vec![revision + 1]).await.0[0].time_ms.ok_or_else(|| {
Failure::new(ERROR, format!("no member knows of a change after that time, at which it had revision {revision}; give --to-revision, or --backup-url"))
})?;
    complain(&format!(
        "That is revision {revision}; the next change was noted at {}. Members note each second, and older changes by the minute.\n",
        time(next_ms)
    ))?;
    Ok(revision)
}

/// Returns the command that follows a dry run. It has an absolute time, because `15m` moves on while the user reads.
fn next_command(invocation: &Invocation, target: Target, report: &Report) -> Option<String> {
    let (values, objects) = (&invocation.values, &report.objects);
    let mut words = vec![match (&objects.doomed, target) {
        (Some((_, revision)), _) => format!("revert --to-revision {revision}"),
        _ if objects.obstacle().is_some() || !report.has_writes() => return None,
        (None, Target::Time(time)) => format!("revert --to-time {time} --apply"),
        (None, _) => format!("revert --to-revision {} --apply", report.revision),
    }];
    if objects.doomed.is_none() && objects.need_stopped_controllers() {
        words.push(format!("--{}", CONTROLLERS_STOPPED.name));
    }
    for flag in [PREFIX, FROM_KEY, OVERWRITE, EXACT].iter().filter(|flag| values.bool(flag)) {
        words.push(format!("--{}", flag.name));
    }
    for name in [
        NAMESPACE.name,
        BACKUP_URL.name,
        SNAPSHOT.name,
        KEY_FILE.name,
        HISTORY.name,
        CHAIN.name,
        "command-timeout",
        "max-request-bytes",
    ] {
        words.extend(values.given(name).map(|value| format!("--{name}={}", shell_word(value))));
    }
    let keys = (0..invocation.arguments.len())
        .map(|position| Name(invocation.bytes(position)?).argument());
    Some(offer::ctl(&words.join(" "), &keys.collect::<Option<Vec<String>>>()?))
}

fn keys(invocation: &Invocation) -> Result<RangeRequest, Failure> {
    let (prefix, from_key) = (invocation.values.bool(&PREFIX), invocation.values.bool(&FROM_KEY));
    let (key, range_end) = match (invocation.bytes(0), invocation.arguments.len()) {
        _ if prefix && from_key => return Err(Failure::bad_arguments(BOTH)),
        (_, 2) if prefix || from_key => return Err(Failure::bad_arguments(TOO_MANY)),
        (Some(key), 1 | 2) => range(key, invocation.bytes(1), prefix, from_key),
        _ => {
            return Err(Failure::bad_arguments(
                "revert takes a key, and optionally the end of a range",
            ));
        }
    };
    // As in `revert "$TENANT" --prefix --exact` with an unset variable.
    if invocation.values.bool(&EXACT) && invocation.bytes(0).is_some_and(|key| key.is_empty()) {
        return Err(Failure::bad_arguments(
            "--exact with an empty key would reset the whole cluster; give a prefix, or restore a backup",
        ));
    }
    if prefix && invocation.values.bool(&EXACT) && ends_in_word(&key) {
        let (given, longer) = (quote(&key), quote(&[&key[..], b"2/"].concat()));
        return Err(Failure::bad_arguments(format!(
            "--exact would also delete keys of a neighbor such as {longer}; end {given} with a \
             slash, or give the end of a range instead of --prefix"
        )));
    }
    let is_option = |flag: &Flag| range_end.strip_prefix(b"--") == Some(flag.name.as_bytes());
    if !matches!(range_end[..], [] | [0])
        && (range_end <= key || REVERT.flags.iter().any(is_option))
    {
        let (key, end) = (quote(&key), quote(&range_end));
        return Err(Failure::bad_arguments(format!(
            "{end} is not the end of a range that begins at {key}; options have to precede --"
        )));
    }
    Ok(RangeRequest { key, range_end, ..RangeRequest::default() })
}
