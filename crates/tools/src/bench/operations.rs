//! The operations of all workloads, and the requests that each one makes.

use bytes::Bytes;
use client::{RawConnection, RawStream};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    PutRequest, RangeRequest,
};

use super::command::{Options, Reads, Workload};
use super::driver::{OperationError, Run};
use super::keys::{Keys, conflict, create, delete, probe, put, random};
use super::kubernetes;

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Fill,
    FillNodeLeases,
    Grant,
    Put,
    Get,
    Update,
    UpdateNodeLease,
    Create,
    Delete,
    CreateEvent,
    Conflict,
    Probe,
    List,
    Renew,
}

impl Operation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Fill | Self::FillNodeLeases => "writing batches",
            Self::Grant => "granting leases",
            Self::Put => "put",
            Self::Get => "get",
            Self::Update => "txn",
            Self::UpdateNodeLease => "lease update",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::CreateEvent => "create with lease",
            Self::Conflict => "conflict",
            Self::Probe => "revision probe",
            Self::List => "list",
            Self::Renew => "keep-alive",
        }
    }

    /// Returns the measured operation with this number.
    pub(super) fn of(options: &Options, number: usize, worker: &Worker) -> Self {
        match options.workload {
            Workload::Put | Workload::Watch => Self::Put,
            Workload::Fill => Self::Fill,
            Workload::Get => Self::Get,
            Workload::Txn if random(number.reverse_bits()) % 100 < options.get_percent => Self::Get,
            Workload::Txn => Self::Update,
            Workload::List => Self::List,
            Workload::Lease => Self::Renew,
            Workload::Kubernetes => {
                kubernetes::operation(options, number, worker.created.is_some())
            }
        }
    }
}

/// One of the clients, with one request in flight.
pub(super) struct Worker {
    number: usize,
    connection: RawConnection,
    renewals: Option<RawStream>,
    /// The key and the revision of the object that it deletes next.
    created: Option<(Bytes, i64)>,
}

impl Worker {
    pub(super) fn new(number: usize, connection: RawConnection) -> Self {
        Self { number, connection, renewals: None, created: None }
    }

    /// Makes the operation with this number.
    pub(super) async fn make(
        &mut self,
        operation: Operation,
        run: &Run,
        number: usize,
    ) -> Result<(), OperationError> {
        let (options, keys, to) = (&run.options, &run.keys, &self.connection);
        let epoch = (options.watchers > 0).then_some(run.epoch);
        let update = async |keys: &Keys| {
            let index = keys.own(number, self.number, options.load.clients);
            keys.update(to, index, keys.put_request(index, number, epoch)).await
        };
        match operation {
            Operation::Fill => keys.fill(to, number).await,
            Operation::FillNodeLeases => run.resources.node_leases.fill(to, number).await,
            Operation::Grant => {
                let lease = grant(run, to, options.ttl_seconds.try_into()?).await?;
                put(to, &PutRequest { lease, ..keys.put_request(number, number, None) }).await
            }
            Operation::Put => {
                put(to, &keys.put_request(keys.scattered(number), number, epoch)).await
            }
            Operation::Get if options.reads == Reads::Cached => {
                run.resources.cache.wait_for(probe(to, keys.prefix.clone().into()).await?).await
            }
            Operation::Get => {
                let limit = i64::from(options.workload == Workload::Kubernetes);
                let shape = RangeRequest {
                    limit,
                    serializable: options.reads == Reads::Serializable,
                    ..RangeRequest::default()
                };
                keys.get(to, keys.scattered(number), shape).await
            }
            Operation::Update => update(keys).await,
            Operation::UpdateNodeLease => update(&run.resources.node_leases).await,
            Operation::Create => {
                let put = run.resources.transient.put_request(random(number), number, epoch);
                self.created = Some((put.key.clone(), create(to, put).await?));
                Ok(())
            }
            Operation::Delete => {
                let (key, revision) = self.created.take().expect("a deletion follows a creation");
                delete(to, key, revision).await
            }
            Operation::CreateEvent => kubernetes::create_event(run, to, number).await,
            Operation::Conflict => {
                conflict(to, keys.put_request(keys.scattered(number), number, None)).await
            }
            Operation::Probe => probe(to, keys.prefix.clone().into()).await.map(drop),
            Operation::List if options.workload == Workload::Kubernetes => {
                keys.list(to, kubernetes::PAGE_KEYS, false).await
            }
            Operation::List => {
                keys.list(to, options.limit, options.reads == Reads::Serializable).await
            }
            Operation::Renew => {
                let id = run.leases.lock()[keys.scattered(number)];
                self.renew(id).await
            }
        }
    }

    async fn renew(&mut self, id: i64) -> Result<(), OperationError> {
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

/// Grants a lease, which the clean-up revokes.
pub(super) async fn grant(run: &Run, to: &RawConnection, ttl: i64) -> Result<i64, OperationError> {
    let granted: LeaseGrantResponse =
        to.call("/etcdserverpb.Lease/LeaseGrant", &LeaseGrantRequest { ttl, id: 0 }).await?;
    run.leases.lock().push(granted.id);
    Ok(granted.id)
}
