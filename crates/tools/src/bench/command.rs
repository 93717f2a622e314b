//! The workloads and their flags.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::bench;
use crate::command::{Command, Flag, Invocation, Kind};
use crate::exit::Failure;
use crate::session::global;

/// What a run does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Workload {
    Fill,
    Put,
    Get,
    Txn,
    List,
    Watch,
    Lease,
    Kubernetes,
}

const fn number(name: &'static str, default: &'static str, usage: &'static str) -> Flag {
    Flag::with(name, Kind::Uint, default, usage)
}

const fn clients(default: &'static str) -> Flag {
    number("clients", default, "requests in flight")
}

const fn keys(default: &'static str) -> Flag {
    number("keys", default, "number of keys")
}

const fn value_bytes(default: &'static str) -> Flag {
    number("value-bytes", default, "size of a value; with --objects, the mean size")
}

const fn watchers(default: &'static str) -> Flag {
    number("watchers", default, "watchers of all keys, spread over the connections")
}

const SERIALIZABLE: Flag = Flag::switch("serializable", "read without asking a quorum");
const LIMIT: Flag = number("limit", "0", "keys per page; 0 lists all in one response");
const TENANTS: Flag = number("tenants", "0", "folders over which the keys are spread");
const READS: Flag = number("get-percent", "0", "percentage of gets among the operations");
const COMPACT: Flag =
    Flag::switch("compact", "compact the cluster's history even if it has other keys");
/// Kubernetes keeps five minutes of history; most runs are much shorter than that.
const COMPACTION_INTERVAL: Flag = Flag::with(
    "compaction-interval",
    Kind::Duration,
    "4s",
    "time between compactions, and the history that each one keeps",
);
const API_SERVERS: Flag =
    number("watchers", "3", "API servers, each with a watcher for each resource");
const CACHED_GETS: Flag = Flag::switch(
    "cached-gets",
    "as Kubernetes 1.38: watch without previous values, and let gets wait for the watch",
);
const DURATION: Flag =
    Flag::with("duration", Kind::Duration, "10s", "length of the run, unless --total is given");
const TOTAL: Flag = number("total", "0", "number of operations after which the run ends");
const RATE: Flag = number("rate", "0", "operations per second; 0 for as many as possible");
const CONNECTIONS: Flag = number("connections", "8", "connections, spread over the endpoints");
const THREADS: Flag = number("threads", "0", "threads of this process; 0 for half of the CPUs");
const PREFIX: Flag = Flag::with(
    "prefix",
    Kind::String,
    "/quorate-bench/",
    "where the run creates a random prefix for its keys",
);
const OBJECTS: Flag = Flag::switch(
    "objects",
    "write values that resemble Kubernetes' objects instead of random bytes",
);
const OBJECTS_BY_DEFAULT: Flag = Flag::on(OBJECTS.name, OBJECTS.usage);
const REUSE: Flag = Flag::with(
    "reuse",
    Kind::String,
    "",
    "prefix of an earlier run with --keep, whose keys are used and kept",
);
const TTL: Flag = number("ttl", "3600", "TTL of the leases in seconds, at most an hour");
const KEEP: Flag = Flag::switch("keep", "leave the keys and leases in the cluster");
const SERVER_PIDS: Flag = Flag::with(
    "server-pids",
    Kind::Strings,
    "",
    "ids of server processes on this machine, whose CPU time is reported",
);

macro_rules! workload {
    ($kind:ident, $name:literal, $short:literal, [$($flag:expr),*]) => {
        workload!($kind, $name, $short, [$($flag),*], OBJECTS)
    };
    ($kind:ident, $name:literal, $short:literal, [$($flag:expr),*], $objects:expr) => {
        Command::leaf($name, $short, |invocation| Box::pin(bench(Workload::$kind, invocation)))
            .flags(&[
                $($flag,)* CONNECTIONS, DURATION, KEEP, $objects, PREFIX, RATE, SERVER_PIDS, THREADS,
                TOTAL
            ])
    };
}

pub static ROOT: Command = Command {
    usage: "quorate",
    children: &[Command {
        usage: "bench",
        example: Some(
            "  quorate bench put\n  quorate bench kubernetes --endpoints 10.0.0.1:2379 --rate 2000 -w json",
        ),
        inherited: global::FLAGS,
        children: &[
            workload!(
                Fill,
                "fill",
                "Writes each key once, up to 100 in a transaction, without a default --duration",
                [clients("8"), keys("100000"), value_bytes("3000")]
            ),
            workload!(
                Get,
                "get",
                "Reads single keys",
                [clients("256"), keys("10000"), REUSE, SERIALIZABLE, value_bytes("256")]
            ),
            workload!(
                Kubernetes,
                "kubernetes",
                "Writes, reads, lists, watches and compacts as Kubernetes' API servers do",
                [
                    clients("64"),
                    CACHED_GETS,
                    COMPACT,
                    COMPACTION_INTERVAL,
                    keys("10000"),
                    REUSE,
                    value_bytes("4500"),
                    API_SERVERS
                ],
                OBJECTS_BY_DEFAULT
            ),
            workload!(
                Lease,
                "lease",
                "Renews leases",
                [clients("64"), number("keys", "5000", "number of leases, with one key each"), TTL]
            ),
            workload!(
                List,
                "list",
                "Reads all keys",
                [clients("1"), keys("10000"), LIMIT, SERIALIZABLE, value_bytes("1024")]
            ),
            workload!(
                Put,
                "put",
                "Writes single keys",
                [clients("256"), keys("10000"), TENANTS, value_bytes("256")]
            ),
            workload!(
                Txn,
                "txn",
                "Writes single keys if their revision is the expected one",
                [clients("64"), READS, keys("10000"), REUSE, value_bytes("256")]
            ),
            workload!(
                Watch,
                "watch",
                "Writes keys and measures the time until each watcher has the event",
                [clients("1"), keys("100"), value_bytes("256"), watchers("1000")]
            ),
        ],
        ..Command::NONE
    }],
    ..Command::NONE
};

/// The values of the flags. Numbers that the workload has no flag for are 0.
#[derive(Debug)]
pub(super) struct Options {
    pub(super) workload: Workload,
    pub(super) name: &'static str,
    pub(super) load: Load,
    pub(super) keys: usize,
    pub(super) value_bytes: usize,
    pub(super) watchers: usize,
    pub(super) limit: usize,
    pub(super) ttl_seconds: usize,
    pub(super) get_percent: usize,
    pub(super) reads: Reads,
    pub(super) compaction: Compaction,
    pub(super) prefix: String,
    /// The whole prefix of an earlier run.
    pub(super) reused: Option<String>,
    pub(super) writes_objects: bool,
    pub(super) keeps_keys: bool,
    pub(super) server_pids: Vec<u32>,
}

/// What a read waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    Linearizable,
    Serializable,
    /// It asks for the current revision, and waits until the first API server's watch has reached that.
    Cached,
}

/// When the workload `kubernetes` compacts.
#[derive(Debug)]
pub(super) struct Compaction {
    pub(super) interval: Duration,
    /// Whether it also compacts a cluster that has other keys.
    pub(super) is_forced: bool,
}

/// How many operations are made, and by whom.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) clients: usize,
    pub(super) connections: usize,
    pub(super) tenants: usize,
    pub(super) threads: usize,
    pub(super) rate: Option<u32>,
    pub(super) total: Option<usize>,
    pub(super) duration: Option<Duration>,
}

impl Reads {
    fn new(invocation: &Invocation, watchers: usize) -> Result<Self, Failure> {
        match (invocation.values.bool(&CACHED_GETS), invocation.values.bool(&SERIALIZABLE)) {
            (true, _) if watchers == 0 => {
                Err(Failure::bad_arguments("--cached-gets needs --watchers of at least 1"))
            }
            (true, _) => Ok(Self::Cached),
            (false, true) => Ok(Self::Serializable),
            (false, false) => Ok(Self::Linearizable),
        }
    }
}

impl Options {
    pub(super) fn new(workload: Workload, invocation: &Invocation) -> Result<Self, Failure> {
        let [] = invocation.texts("a workload takes only flags")?;
        let (values, command) = (&invocation.values, invocation.path.command());
        let number = |name: &str, range: RangeInclusive<usize>| {
            let Some(flag) = command.flags.iter().find(|flag| flag.name == name) else {
                return Ok(0);
            };
            let number = usize::try_from(values.unsigned(flag)).ok();
            number.filter(|number| range.contains(number)).ok_or_else(|| {
                let (least, most) = range.into_inner();
                Failure::bad_arguments(format!("--{name} must be from {least} to {most}"))
            })
        };
        let given = |number: usize| Some(number).filter(|number| *number > 0);
        let clients = number("clients", 1..=100_000)?;
        let watchers = number("watchers", 0..=1_000_000)?;
        let total = given(number("total", 0..=1 << 40)?);
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let load = Load {
            clients,
            tenants: number("tenants", 0..=1_000_000)?,
            connections: number("connections", 1..=100_000)?.min(clients.max(watchers)),
            threads: given(number("threads", 0..=256)?).unwrap_or_else(|| (cpus / 2).max(1)),
            rate: given(number("rate", 0..=100_000_000)?).and_then(|rate| rate.try_into().ok()),
            total,
            duration: (total.is_none() && workload != Workload::Fill
                || values.is_set(DURATION.name))
            .then(|| values.duration(&DURATION)),
        };
        if load.duration == Some(Duration::ZERO) {
            return Err(Failure::bad_arguments("--duration must be positive"));
        }
        let interval = values.duration(&COMPACTION_INTERVAL);
        if interval.is_zero() {
            return Err(Failure::bad_arguments("--compaction-interval must be positive"));
        }
        let objects = if workload == Workload::Kubernetes { OBJECTS_BY_DEFAULT } else { OBJECTS };
        // A client compares revisions that only it changes, and a watched value begins with its time.
        let compares = matches!(workload, Workload::Txn | Workload::Kubernetes);
        let pids = values.text(&SERVER_PIDS).split(',').filter(|pid| !pid.is_empty());
        let pids: Result<_, _> = pids.map(str::parse).collect();
        let reused = Some(values.text(&REUSE).to_owned()).filter(|prefix| !prefix.is_empty());
        Ok(Self {
            workload,
            name: command.name(),
            load,
            keys: number("keys", if compares { clients } else { 1 }..=100_000_000)?,
            value_bytes: number("value-bytes", if watchers > 0 { 8 } else { 0 }..=16 << 20)?,
            watchers,
            limit: number("limit", 0..=100_000_000)?,
            ttl_seconds: number("ttl", 1..=3600)?,
            get_percent: number("get-percent", 0..=100)?,
            reads: Reads::new(invocation, watchers)?,
            compaction: Compaction { interval, is_forced: values.bool(&COMPACT) },
            prefix: values.text(&PREFIX).to_owned(),
            keeps_keys: values.bool(&KEEP),
            reused,
            writes_objects: values.bool(&objects),
            server_pids: pids
                .map_err(|error| Failure::bad_arguments(format!("--server-pids: {error}")))?,
        })
    }
}
