//! What each workload prepares and measures.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{RawConnection, RawStream};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    PutRequest,
};
use tokio::task::JoinSet;

use super::command::Workload;
use super::driver::{Phase, Problem, Run, Worker};
use super::keys::{Keys, put, random};
use super::process::cpu_time;
use super::report::Report;
use super::{kubernetes, watchers};
use crate::exit::{ERROR, Failure};

/// Long enough for any pause of a run; leases that a killed run leaves behind expire after it.
const LEASE_TTL_SECONDS: i64 = 3600;
/// Servers commit writes to their database up to half a second after they have acknowledged them. That work belongs to the
/// phase that caused it.
const COMMIT_TIME: Duration = Duration::from_millis(700);

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Fill,
    Grant,
    Put,
    Get,
    Update,
    Heartbeat,
    List,
    Renew,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Self::Fill | Self::Grant => "setup",
            Self::Put => "put",
            Self::Get => "get",
            Self::Update => "txn",
            Self::Heartbeat => "lease update",
            Self::List => "list",
            Self::Renew => "keep-alive",
        }
    }

    /// Returns the measured operation with this number.
    fn of(run: &Run, number: usize) -> Self {
        match run.options.workload {
            Workload::Put | Workload::Watch => Self::Put,
            Workload::Get => Self::Get,
            Workload::Txn if random(number.reverse_bits()) % 100 < run.options.get_percent => {
                Self::Get
            }
            Workload::Txn => Self::Update,
            Workload::List => Self::List,
            Workload::Lease => Self::Renew,
            Workload::Kubernetes => kubernetes::operation(number),
        }
    }
}

/// Prepares the keys and runs the workload.
pub(super) async fn measure(run: &Arc<Run>) -> Result<Report, Failure> {
    let (options, own) = (&run.options, [std::process::id()]);
    cpu_time(&options.server_pids)?;
    let clients =
        |setup| move |number, connection| Client { number, connection, setup, renewals: None };
    match options.workload {
        Workload::Put | Workload::Watch => {}
        Workload::Lease => {
            let phase = Phase::Setup("granting leases", options.keys);
            run.drive(phase, clients(Some(Operation::Grant))).await?;
        }
        Workload::Get | Workload::Txn | Workload::List | Workload::Kubernetes => {
            let phase = Phase::Setup("writing keys", run.keys.batches() + run.heartbeats.batches());
            run.drive(phase, clients(Some(Operation::Fill))).await?;
        }
    }
    let failed = |error: Problem| Failure::new(ERROR, error);
    for lane in run.lanes() {
        let caught_up = run.in_time(catch_up(run, &lane.connection)).await;
        caught_up.map_err(|error| Failure::new(ERROR, format!("{}: {error}", lane.endpoint)))?;
    }
    let mut background = JoinSet::new();
    watchers::start(run, &mut background).await.map_err(failed)?;
    let commit_time = if options.server_pids.is_empty() { Duration::ZERO } else { COMMIT_TIME };
    tokio::time::sleep(commit_time).await;
    if options.workload == Workload::Kubernetes {
        background.spawn(kubernetes::compact(Arc::clone(run)));
    }

    let (servers_before, own_before) = (cpu_time(&options.server_pids)?, cpu_time(&own)?);
    let began = Instant::now();
    run.drive(Phase::Measured, clients(None)).await?;
    let writes = [Operation::Put, Operation::Update, Operation::Heartbeat];
    watchers::wait_for_events(run, writes.map(|write| run.tally.count(write.name())).iter().sum())
        .await;
    let took = began.elapsed();
    let own_cpu = cpu_time(&own)?.saturating_sub(own_before);
    drop(background);
    tokio::time::sleep(commit_time).await;
    // A server that has exited meanwhile has no figure.
    let server_cpu =
        cpu_time(&options.server_pids).ok().filter(|_| !options.server_pids.is_empty());
    Ok(Report::new(run, took, own_cpu, server_cpu.map(|cpu| cpu.saturating_sub(servers_before))))
}

/// Makes a linearizable read, after which the connection is ready and its member has all keys.
async fn catch_up(run: &Run, connection: &RawConnection) -> Result<(), Problem> {
    Keys::new(format!("{}none/", run.prefix), 0, 0).list(connection, 0, false).await
}

struct Client {
    number: usize,
    connection: RawConnection,
    /// What it does in place of the workload's operations.
    setup: Option<Operation>,
    renewals: Option<RawStream>,
}

impl Worker for Client {
    fn operate(
        &mut self,
        run: &Run,
        number: usize,
    ) -> (&'static str, impl Future<Output = Result<(), Problem>> + Send) {
        let operation = self.setup.unwrap_or_else(|| Operation::of(run, number));
        (operation.name(), self.make(operation, run, number))
    }
}

impl Client {
    async fn make(
        &mut self,
        operation: Operation,
        run: &Run,
        number: usize,
    ) -> Result<(), Problem> {
        let (options, keys, to) = (&run.options, &run.keys, &self.connection);
        let epoch = (options.watchers > 0).then_some(run.epoch);
        let update = async |keys: &Keys| {
            let index = keys.own(number, self.number, options.load.clients);
            keys.update(to, index, keys.put_request(index, number, epoch)).await
        };
        match operation {
            Operation::Fill => match number.checked_sub(keys.batches()) {
                None => keys.fill(to, number).await,
                Some(batch) => run.heartbeats.fill(to, batch).await,
            },
            Operation::Grant => {
                let grant = LeaseGrantRequest { ttl: LEASE_TTL_SECONDS, id: 0 };
                let granted: LeaseGrantResponse =
                    to.call("/etcdserverpb.Lease/LeaseGrant", &grant).await?;
                run.leases.lock().push(granted.id);
                put(to, &PutRequest { lease: granted.id, ..keys.put_request(number, number, None) })
                    .await
            }
            Operation::Put => {
                put(to, &keys.put_request(keys.scattered(number), number, epoch)).await
            }
            Operation::Get => keys.get(to, keys.scattered(number), options.is_serializable).await,
            Operation::Update => update(keys).await,
            Operation::Heartbeat => update(&run.heartbeats).await,
            Operation::List if options.workload == Workload::Kubernetes => {
                keys.list(to, kubernetes::PAGE_KEYS, false).await
            }
            Operation::List => keys.list(to, options.limit, options.is_serializable).await,
            Operation::Renew => {
                let id = run.leases.lock()[keys.scattered(number)];
                self.renew(id).await
            }
        }
    }

    async fn renew(&mut self, id: i64) -> Result<(), Problem> {
        // A stream on which a renewal fails is not used again.
        let mut stream = match self.renewals.take() {
            Some(stream) => stream,
            None => self.connection.stream("/etcdserverpb.Lease/LeaseKeepAlive").await?,
        };
        stream.send(&LeaseKeepAliveRequest { id })?;
        let renewed: LeaseKeepAliveResponse = stream.receive().await?;
        self.renewals = Some(stream);
        if renewed.ttl > 0 { Ok(()) } else { Err("a lease has expired".into()) }
    }
}
