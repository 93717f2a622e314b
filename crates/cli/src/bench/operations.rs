//! The operations of all workloads, and the requests that each one makes.

use client::{RawConnection, RawStream};
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    PutRequest,
};

use super::command::{Options, Workload};
use super::driver::{OperationError, Run};
use super::keys::{Keys, put, random};
use super::kubernetes;

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Fill,
    Grant,
    Put,
    Get,
    Update,
    UpdateNodeLease,
    List,
    Renew,
}

impl Operation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Fill => "writing batches",
            Self::Grant => "granting leases",
            Self::Put => "put",
            Self::Get => "get",
            Self::Update => "txn",
            Self::UpdateNodeLease => "lease update",
            Self::List => "list",
            Self::Renew => "keep-alive",
        }
    }

    /// Returns the measured operation with this number.
    pub(super) fn of(options: &Options, number: usize) -> Self {
        match options.workload {
            Workload::Put | Workload::Watch => Self::Put,
            Workload::Fill => Self::Fill,
            Workload::Get => Self::Get,
            Workload::Txn if random(number.reverse_bits()) % 100 < options.get_percent => Self::Get,
            Workload::Txn => Self::Update,
            Workload::List => Self::List,
            Workload::Lease => Self::Renew,
            Workload::Kubernetes => kubernetes::operation(number),
        }
    }
}

/// One of the clients, with one request in flight.
pub(super) struct Worker {
    number: usize,
    connection: RawConnection,
    renewals: Option<RawStream>,
}

impl Worker {
    pub(super) fn new(number: usize, connection: RawConnection) -> Self {
        Self { number, connection, renewals: None }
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
            Operation::Fill => match number.checked_sub(keys.batches()) {
                None => keys.fill(to, number).await,
                Some(batch) => run.node_leases.fill(to, batch).await,
            },
            Operation::Grant => {
                let grant = LeaseGrantRequest { ttl: options.ttl_seconds.try_into()?, id: 0 };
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
            Operation::UpdateNodeLease => update(&run.node_leases).await,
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
