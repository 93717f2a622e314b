//! `make-mirror`: copies all keys with a prefix to another cluster, and then every change, until it is stopped.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error, Watcher};
use machine::rules::is_rule;
use proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    request_op,
};
use proto::mvccpb::event::EventType;
use tools::command::{Command, Flag, Invocation, Kind, Values};
use tools::exit::Failure;
use tools::session::context::Context;
use tools::session::global::credentials;
use tools::session::range::range;
use tools::session::{UTILITY, print};

const DEST_CACERT: Flag = Flag::text(
    "dest-cacert",
    "Verify certificates of TLS enabled secure servers using this CA bundle",
);
const DEST_CERT: Flag = Flag::text(
    "dest-cert",
    "Identify secure client using this TLS certificate file for the destination cluster",
);
const DEST_INSECURE_TRANSPORT: Flag =
    Flag::on("dest-insecure-transport", "Disable transport security for client connections");
const DEST_KEY: Flag = Flag::text("dest-key", "Identify secure client using this TLS key file");
const DEST_PASSWORD: Flag = Flag::text(
    "dest-password",
    "Destination password for authentication (if this option is used, --user option shouldn't \
     include password)",
);
const DEST_PREFIX: Flag = Flag::text(
    "dest-prefix",
    "destination prefix to mirror a prefix to a different prefix in the destination cluster",
);
const DEST_USER: Flag = Flag::text(
    "dest-user",
    "Destination username[:password] for authentication (prompt if password is not supplied)",
);
const MAX_TXN_OPS: Flag = Flag::with(
    "max-txn-ops",
    Kind::Uint,
    "128",
    "Maximum number of operations permitted in a transaction during syncing updates.",
);
const NO_DEST_PREFIX: Flag =
    Flag::switch("no-dest-prefix", "mirror key-values to the root of the destination cluster");
const PREFIX: Flag = Flag::text("prefix", "Key-value prefix to mirror");
const REV: Flag = Flag::int("rev", "Specify the kv revision to start to mirror");

/// The command.
pub(super) const MAKE_MIRROR: Command = Command {
    usage: "make-mirror [options] <destination>",
    short: "Makes a mirror at the destination etcd cluster",
    group: UTILITY,
    flags: &[
        DEST_CACERT,
        DEST_CERT,
        DEST_INSECURE_TRANSPORT,
        DEST_KEY,
        DEST_PASSWORD,
        DEST_PREFIX,
        DEST_USER,
        MAX_TXN_OPS,
        NO_DEST_PREFIX,
        PREFIX,
        REV,
    ],
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

/// Time between two progress lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Keys per read.
const PAGE_KEYS: i64 = 1000;
/// The key that is read to get the revision if the prefix is empty. etcdctl does the same, because the user may lack
/// permission for more.
const ANY_KEY: Bytes = Bytes::from_static(b"foo");

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let [destination] = invocation.texts("make-mirror takes one destination argument")?;
    let values = &invocation.values;
    let context = Context::new(&invocation)?;
    let config = client::Config {
        endpoints: vec![destination],
        tls: tls(values),
        credentials: credentials(values, (&DEST_USER, &DEST_PASSWORD), "Destination Password: ")?,
        ..context.config.clone()
    };
    let (source, destination) = (context.client().await?, context.connect(config).await?);
    let mirror = Mirror {
        prefixes: Prefixes::new(values)?,
        ops_max: usize::try_from(values.unsigned(&MAX_TXN_OPS)).unwrap_or(usize::MAX),
        source,
        destination,
        copied: Arc::default(),
    };
    let reports = tokio::spawn(report(Arc::clone(&mirror.copied)));
    let ended = mirror.run(values.int(&REV)).await;
    reports.abort();
    ended
}

fn tls(values: &Values) -> Option<client::Tls> {
    let path = |flag: &'static Flag| Some(values.text(flag)).filter(|text| !text.is_empty());
    let path = |flag| path(flag).map(PathBuf::from);
    let tls = client::Tls {
        cert: path(&DEST_CERT),
        key: path(&DEST_KEY),
        cacert: path(&DEST_CACERT),
        ..client::Tls::default()
    };
    (tls != client::Tls::default() || !values.bool(&DEST_INSECURE_TRANSPORT)).then_some(tls)
}

/// Prints progress periodically.
async fn report(copied: Arc<AtomicU64>) {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        // Fails if standard output is closed.
        if print(&format!("{}\n", copied.load(Ordering::Relaxed))).is_err() {
            return;
        }
    }
}

/// The source and destination prefixes.
#[derive(Debug, PartialEq)]
struct Prefixes {
    source: String,
    destination: String,
}

impl Prefixes {
    fn new(values: &Values) -> Result<Self, Failure> {
        let destination = values.text(&DEST_PREFIX).to_owned();
        let drops = values.bool(&NO_DEST_PREFIX);
        if drops && !destination.is_empty() {
            return Err(Failure::bad_arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
        Ok(Self::of(values.text(&PREFIX), &destination, drops))
    }

    /// Keys keep their prefix by default. etcdctl drops the prefix if `--rev` is given, so that a
    /// resumed mirror of `app/` overwrites the destination's `config` with `app/config`.
    fn of(source: &str, destination: &str, drops: bool) -> Self {
        let destination = if destination.is_empty() && !drops { source } else { destination };
        Self { source: source.to_owned(), destination: destination.to_owned() }
    }

    fn moved(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(self.source.as_bytes()).unwrap_or(key);
        [self.destination.as_bytes(), rest].concat().into()
    }

    /// The range of keys with the source prefix.
    fn range(&self) -> (Bytes, Bytes) {
        range(self.source.clone().into(), None, true, false)
    }
}

struct Mirror {
    prefixes: Prefixes,
    /// Operations per transaction.
    ops_max: usize,
    source: Client,
    destination: Client,
    copied: Arc<AtomicU64>,
}

impl Mirror {
    /// Copies all keys and then every change, or only changes if a later start revision is given.
    async fn run(&self, from: i64) -> Result<(), Failure> {
        let mut copied_to = (from - 1).max(0);
        if copied_to == 0 {
            copied_to = self.copy_all().await?;
        }
        self.copy_changes(copied_to + 1).await
    }

    /// Copies the keys at one revision, which is returned.
    async fn copy_all(&self) -> Result<i64, Failure> {
        let known = match self.prefixes.source.as_str() {
            "" => ANY_KEY,
            prefix => Bytes::copy_from_slice(prefix.as_bytes()),
        };
        let asked = RangeRequest { key: known, ..RangeRequest::default() };
        let revision = self.source.range(asked).await?.header.unwrap_or_default().revision;
        let (mut key, range_end) = self.prefixes.range();
        loop {
            let page = RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: PAGE_KEYS,
                revision,
                ..RangeRequest::default()
            };
            let page = self.source.range(page).await?;
            let last = page.kvs.last().map(|kv| [&kv.key[..], b"\0"].concat());
            for kv in page.kvs.into_iter().filter(|kv| !is_rule(&kv.key)) {
                let key = self.prefixes.moved(&kv.key);
                let put = PutRequest { key, value: kv.value, ..PutRequest::default() };
                self.destination.put(put).await?;
                self.count(1);
            }
            match last {
                Some(next) if page.more => key = next.into(),
                _ => return Ok(revision),
            }
        }
    }

    /// Copies changes from `revision` on. Each revision is one transaction, unless it exceeds the limit of operations.
    async fn copy_changes(&self, revision: i64) -> Result<(), Failure> {
        let (key, range_end) = self.prefixes.range();
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision: revision,
            ..WatchCreateRequest::default()
        };
        let mut watcher = self.source.watch_stream(false).create(request).await;
        while let Some(response) = watcher.next().await {
            let response = response?;
            if response.compact_revision != 0 {
                return Err(Failure::new(tools::exit::ERROR, COMPACTED));
            }
            if response.canceled {
                return Err(Watcher::cause(&response).into());
            }
            let mut ops = Vec::new();
            let mut last = 0;
            for event in response.events {
                let kind = event.r#type();
                let kv = event.kv.unwrap_or_default();
                if is_rule(&kv.key) {
                    continue;
                }
                if last != 0 && kv.mod_revision > last || ops.len() == self.ops_max.max(1) {
                    self.commit(std::mem::take(&mut ops)).await?;
                }
                last = kv.mod_revision;
                let key = self.prefixes.moved(&kv.key);
                ops.push(match kind {
                    EventType::Put => put(key, kv.value),
                    EventType::Delete => delete(key),
                });
                self.count(1);
            }
            if !ops.is_empty() {
                self.commit(ops).await?;
            }
        }
        Ok(())
    }

    async fn commit(&self, mut ops: Vec<RequestOp>) -> Result<(), Error> {
        // Nested transactions can put and delete a key in one revision, which a flat one must not.
        // The last change of each key has the same effect.
        let mut changed = BTreeSet::new();
        ops.reverse();
        ops.retain(|op| match &op.request {
            Some(
                request_op::Request::RequestPut(PutRequest { key, .. })
                | request_op::Request::RequestDeleteRange(DeleteRangeRequest { key, .. }),
            ) => changed.insert(key.clone()),
            _ => true,
        });
        ops.reverse();
        let txn = TxnRequest { success: ops, ..TxnRequest::default() };
        self.destination.txn(txn).await.map(drop)
    }

    fn count(&self, more: u64) {
        self.copied.fetch_add(more, Ordering::Relaxed);
    }
}

fn put(key: Bytes, value: Bytes) -> RequestOp {
    let put = PutRequest { key, value, ..PutRequest::default() };
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

fn delete(key: Bytes) -> RequestOp {
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    RequestOp { request: Some(request_op::Request::RequestDeleteRange(delete)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixes(source: &str, destination: &str, keeps: bool) -> Prefixes {
        Prefixes::of(source, destination, !keeps)
    }

    #[test]
    fn keys_change_their_prefix_once() {
        for (source, destination, keeps, moved) in [
            ("", "", true, "a/a/b"),
            ("", "x/", false, "x/a/a/b"),
            ("a/", "x/", false, "x/a/b"),
            ("a/", "", true, "a/a/b"),
            ("a/", "", false, "a/b"),
        ] {
            let prefixes = prefixes(source, destination, keeps);
            assert_eq!(prefixes.moved(b"a/a/b"), moved, "{prefixes:?}");
        }
    }

    #[test]
    fn a_prefix_is_a_range_and_no_prefix_is_everything() {
        let range = |source: &str| prefixes(source, "", true).range();
        assert_eq!(range("a/"), ("a/".into(), "a0".into()));
        assert_eq!(range(""), ("\0".into(), "\0".into()));
    }
}
