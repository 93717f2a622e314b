//! Tenants with limits, beside crashes, compactions and snapshots.
//!
//! Whenever a member has finished counting and compacting, its usage of each prefix has to equal a
//! recount that knows no counter. No member may ever apply a write that a limit has refused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use machine::Reader;
use machine::rules::{self, Pattern, Subject};
use node::{Completion, Event};
use prost::Message as _;
use proto::etcdserverpb::{self as pb, request_op};
use proto::mvccpb::KeyValue;
use rpc::api::errors;

use crate::check::{Violation, check, check_equal};
use crate::client::Request;
use crate::cluster::Process;
use crate::history::Trace;
use crate::noise::{OpenCall, Threads, caller};
use crate::rng::Rng;
use crate::rounds::{Clients, Rounds};
use crate::scenario::Isolation;

const TICKS: u32 = 120;
/// Ticks without faults in which all members have to finish counting.
const SETTLING_TICKS_MAX: u32 = 2000;
const PATTERNS: [&str; 4] = ["/t/*/", "/t/a/", "/t/*/*/", "/"];

/// What runs have checked.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// Comparisons of a member's counters with a recount, while there were any.
    pub recounts: u64,
    /// Writes that a limit has refused.
    pub refused: u64,
    /// Members that were sent a snapshot.
    pub snapshots: u64,
}

impl Counts {
    /// Adds those of another run.
    pub fn add(&mut self, more: Self) {
        self.recounts += more.recounts;
        self.refused += more.refused;
        self.snapshots += more.snapshots;
    }
}

/// Serves the calls, and notes the values that members apply. Each value is put only once.
struct Tenants {
    threads: Threads,
    applied: BTreeSet<Bytes>,
}

type Cluster<'a> = Rounds<'a, Tenants>;

/// Runs the cluster of a seed.
pub fn run(seed: u64, trace: &mut Trace) -> Result<Counts, Violation> {
    let mut rng = Rng::new(seed).fork(20);
    let threads = Threads::new(Rng::new(seed).fork(21), usize::MAX);
    let size = rng.pick(&[1, 3, 3]);
    let mut cluster =
        Cluster::new(seed, size, Tenants { threads, applied: BTreeSet::new() }, trace);
    (cluster.settings.corruption, cluster.settings.options.v2) = (None, false);
    (0..size).try_for_each(|member| cluster.start(member))?;
    let (mut calls, mut refused, mut counts) = (Vec::new(), BTreeSet::new(), Counts::default());
    for tick in 0..TICKS + SETTLING_TICKS_MAX {
        if tick < TICKS {
            disturb(&mut cluster, &mut rng)?;
            for number in 0..3 {
                let Some(process) = &cluster.members[rng.index(size)].process else { continue };
                let value = Bytes::from(format!("{tick}.{number:<0$}", rng.index(200)));
                let request = request(&mut rng, &value, process.node.reader().revision());
                calls.push((value, OpenCall::begin(&process.serving, &caller(1), &request)));
            }
        } else {
            cluster.isolated = None;
            (0..size).try_for_each(|member| cluster.start(member))?;
        }
        cluster.tick()?;
        calls.retain(|(value, call)| {
            let Some(answer) = call.answer.take() else { return true };
            if answer.is_err_and(|status| status.message.starts_with(errors::FULL_PREFIX)) {
                refused.insert(value.clone());
            }
            false
        });
        let mut at_rest = 0;
        for process in cluster.members.iter().flat_map(|member| &member.process) {
            at_rest += usize::from(check_usage(&process.node.reader(), &mut counts)?);
        }
        let both = refused.intersection(&cluster.clients.applied).next();
        check(both.is_none(), || format!("the refused write of {both:?} was applied"))?;
        if tick > TICKS + 20 && at_rest == size {
            let (refused, snapshots) = (refused.len() as u64, cluster.have_snapshot.len() as u64);
            return Ok(Counts { refused, snapshots, ..counts });
        }
    }
    Err(Violation::new("a member does not finish counting its prefixes"))
}

fn disturb(cluster: &mut Cluster<'_>, rng: &mut Rng) -> Result<(), Violation> {
    let member = rng.index(cluster.members.len());
    match rng.below(40) {
        0 => cluster.end(member),
        1 => cluster.isolated = Some((member, Isolation::Whole)),
        2 | 3 => cluster.isolated = None,
        4..20 => cluster.start(member)?,
        _ => {}
    }
    Ok(())
}

fn request(rng: &mut Rng, value: &Bytes, revision: i64) -> Request {
    let (tenant, kind) = (rng.pick(&["a", "b", "c"]), rng.pick(&["x/", "y/", ""]));
    let key = Bytes::from(format!("/t/{tenant}/{kind}{}", rng.below(4)));
    let put = |key, value| pb::PutRequest { key, value, ..Default::default() };
    let delete = |key, range_end| pb::DeleteRangeRequest { key, range_end, prev_kv: false };
    let pattern = Pattern::parse(rng.pick(&PATTERNS).as_bytes()).expect("the patterns are valid");
    match rng.below(50) {
        0..3 => {
            let (bytes, keys) = (rng.pick(&[1500, 6000, 1 << 20]), rng.pick(&[3, 8, 100]));
            Request::Put(put(pattern.key(), format!(r#"{{"bytes":{bytes},"keys":{keys}}}"#).into()))
        }
        3 => Request::Delete(delete(pattern.key(), Bytes::new())),
        4 => Request::Delete(delete("\0".into(), rng.pick(&["\0", "/t/b/"]).into())),
        5 | 6 => Request::Delete(delete(key, format!("/t/{tenant}0").into())),
        7..12 => Request::Delete(delete(key, Bytes::new())),
        12..14 => {
            let revision = revision - rng.pick(&[0, 1, 10]);
            Request::Compact(pb::CompactionRequest { revision, physical: false })
        }
        14..22 => {
            let ops = [
                request_op::Request::RequestDeleteRange(delete("/t/a/9".into(), "/t/a/y".into())),
                request_op::Request::RequestPut(put(key, value.clone())),
            ];
            let success = ops.map(|op| pb::RequestOp { request: Some(op) }).into();
            Request::Txn(pb::TxnRequest { success, ..Default::default() })
        }
        _ => Request::Put(put(key, value.clone())),
    }
}

/// Compares the counters with a recount. Returns false if the member is still at work on them.
fn check_usage(reader: &Reader, counts: &mut Counts) -> Result<bool, Violation> {
    let report = reader.prefixes();
    if report.is_counting || reader.finished_compaction() != reader.compact_revision() {
        return Ok(false);
    }
    let failed = |error: &dyn std::fmt::Display| Violation(format!("a recount fails: {error}"));
    let (key, range_end) = (rules::KEYS.start.into(), rules::KEYS.end.into());
    let stored = reader.range(&pb::RangeRequest { key, range_end, ..Default::default() });
    let mut patterns = Vec::new();
    for record in stored.map_err(|error| failed(&error))?.1.kvs {
        let key = KeyValue::decode(record).map_err(|error| failed(&error))?.key;
        if let Ok(Subject::Prefixes(pattern)) = Subject::of_key(&key) {
            patterns.push(pattern);
        }
    }
    let mut recount: BTreeMap<Bytes, [u64; 2]> = BTreeMap::new();
    let mut add = |key: &[u8], usage: machine::KeyUsage| {
        let prefixes: BTreeSet<_> = patterns.iter().filter_map(|it| it.prefix_of(key)).collect();
        for prefix in prefixes {
            let [bytes, keys] = recount.entry(Bytes::copy_from_slice(prefix)).or_default();
            *bytes += usage.live_bytes + usage.old_bytes;
            *keys += u64::from(usage.live_bytes > 0);
        }
    };
    let mut walk = reader.begin_usage(b"");
    while !walk.step(&mut add).map_err(|error| failed(&error))? {}
    counts.recounts += u64::from(!recount.is_empty());
    let counted = report.prefixes.into_iter().map(|it| (it.prefix, [it.bytes, it.keys])).collect();
    check_equal("the usage of prefixes", &counted, &recount).map(|()| true)
}

impl Clients for Tenants {
    fn observe(
        &mut self,
        member: usize,
        process: &mut Process,
        completions: Vec<Completion>,
    ) -> Result<(), Violation> {
        for entry in process.observer.take(false) {
            let request = pb::InternalRaftRequest::decode(entry.content).unwrap_or_default();
            let ops = request.txn.into_iter().flat_map(|txn| txn.success);
            let in_txn = ops.filter_map(|op| match op.request? {
                request_op::Request::RequestPut(put) => Some(put),
                _ => None,
            });
            self.applied.extend(in_txn.chain(request.put).map(|put| put.value));
        }
        self.threads.observe(member, process, completions)
    }

    fn serve(
        &mut self,
        member: usize,
        process: &mut Process,
        clock: Duration,
    ) -> Result<Vec<Event>, Violation> {
        self.threads.serve(member, process, clock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_seeds_recount_and_refuse() {
        let mut counts = Counts::default();
        for seed in 0..6 {
            counts.add(run(seed, &mut Trace::new(false)).unwrap());
        }
        assert!(counts.recounts > 100 && counts.refused > 10, "{counts:?}");
    }
}
