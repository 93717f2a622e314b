//! `revert`: brings keys back as they were, while the cluster serves. It uses only etcd's API.
//!
//! It never deletes, and writes a key only if that has not changed since it was read. So it can be repeated, but it is not
//! atomic.

mod report;
mod writer;

use std::cell::Cell;

use backup::{Scope, Target};
use bytes::Bytes;
use client::Client;
use prost::Message as _;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

use super::KEY_VALUE;
use super::context::Context;
use super::get::{BOTH, TOO_MANY, range};
use crate::backup_flags::{self, CHAIN, KEY_FILE, TO_REVISION, TO_TIME};
use crate::command::{Command, Flag, Invocation, Values, run};
use crate::exit::{ERROR, Failure};
use crate::progress::{showing, steps};
use crate::text::{counted, is_json};
use report::Report;
use writer::Writer;

const APPLY: Flag =
    Flag::switch("apply", "Write the keys; without it, only show what would be done");
const BACKUP_URL: Flag =
    Flag::text("backup-url", "The backup to read if the revision is compacted, and for --to-time");
const FROM_KEY: Flag =
    Flag::switch("from-key", "Revert keys that are greater than or equal to the given key");
const LIST: Flag = Flag::switch("list", "Name all keys, not only the first ten of each kind");
const OVERWRITE: Flag =
    Flag::switch("overwrite", "Also reset keys that exist with another value or lease");
const PREFIX: Flag = Flag::switch("prefix", "Revert keys with matching prefix");

/// Pages of history grow up to this many keys while they stay below `PAGE_BYTES`.
const PAGE_KEYS_MAX: i64 = 1024;
const PAGE_BYTES: usize = 2 << 20;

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
    .flags(&[
        APPLY,
        KEY_FILE,
        BACKUP_URL,
        CHAIN,
        FROM_KEY,
        LIST,
        OVERWRITE,
        PREFIX,
        TO_REVISION,
        TO_TIME,
    ])
};

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let values = &invocation.values;
    let (keys, target) = (keys(&invocation)?, backup_flags::target(values)?);
    if target == Target::Latest {
        return Err(Failure::bad_arguments("revert needs --to-revision or --to-time"));
    }
    if values.text(&BACKUP_URL).is_empty()
        && (values.is_set(TO_TIME.name) || values.is_set(CHAIN.name))
    {
        return Err(Failure::bad_arguments("--to-time and --chain need --backup-url"));
    }
    let context = Context::new(&invocation)?;
    let is_json = is_json(context.printer.format)?;
    let (client, done) = (context.client().await?, Cell::new(0));
    let mut report = Report::new(values.bool(&APPLY), values.bool(&LIST));
    let mut writer = Writer::new(
        (&client, context.command_timeout),
        values.bool(&OVERWRITE),
        &mut report,
        &done,
    );
    let reverted = revert(&mut writer, values, keys, target, &done).await;
    // After a failure, too, the user has to learn what was written.
    if reverted.is_ok() || done.get() > 0 {
        report.print(is_json)?;
    }
    reverted.and_then(|()| report.result())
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
    Ok(RangeRequest { key, range_end, ..RangeRequest::default() })
}

async fn revert(
    writer: &mut Writer<'_>,
    values: &Values,
    mut keys: RangeRequest,
    target: Target,
    done: &Cell<u64>,
) -> Result<(), Failure> {
    let status = || format!("compared {}", counted(done.get(), "key"));
    // A chain may be of another history, whose revisions mean other data.
    if let (Target::Revision(revision), false) = (target, values.is_set(CHAIN.name)) {
        writer.report.revision = revision;
        match showing(status, Box::pin(from_history(writer, &mut keys, revision))).await {
            Err(error) if error.is_compacted() && values.text(&BACKUP_URL).is_empty() => {
                return Err(Failure::new(
                    ERROR,
                    format!("revision {revision} is compacted; name the backup with --backup-url"),
                ));
            }
            Err(error) if error.is_compacted() => {}
            ended => return Ok(ended?),
        }
    }
    let scope = Scope::Cluster(cluster_id(&writer.client(), &keys.key).await?);
    let mut backup = backup_flags::open(values.text(&BACKUP_URL), values, scope).await?;
    let is_wanted = |key: &[u8]| match &keys.range_end[..] {
        [] => key == keys.key,
        end => *key >= keys.key && (end == [0] || key < end),
    };
    let rebuilt = backup.rebuild(target, &is_wanted, &std::env::temp_dir(), &mut steps()).await?;
    (writer.report.revision, writer.report.chain) = (rebuilt.revision(), Some(rebuilt.chain));
    let written = async {
        for record in rebuilt.records() {
            writer
                .add(KeyValue::decode(record?).map_err(|error| Failure::new(ERROR, error))?)
                .await?;
        }
        Ok(writer.flush().await?)
    };
    showing(status, Box::pin(written)).await
}

/// Reverts `keys` page by page. After an error, `keys` are those that are left.
async fn from_history(
    writer: &mut Writer<'_>,
    keys: &mut RangeRequest,
    revision: i64,
) -> Result<(), client::Error> {
    let mut limit = 16;
    loop {
        let page = writer.client().range(RangeRequest { revision, limit, ..keys.clone() }).await?;
        limit = if page.encoded_len() < PAGE_BYTES { limit * 2 } else { limit / 2 }
            .clamp(1, PAGE_KEYS_MAX);
        let next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        for old in page.kvs {
            writer.add(old).await?;
        }
        writer.flush().await?;
        let Some(next) = next else { return Ok(()) };
        keys.key = next.into();
    }
}

/// Asks with a read that the user needs the permission for anyway.
async fn cluster_id(client: &Client, key: &Bytes) -> Result<u64, client::Error> {
    let request = RangeRequest { key: key.clone(), count_only: true, ..RangeRequest::default() };
    Ok(client.range(request).await?.header.unwrap_or_default().cluster_id)
}
