//! Proposes the transactions of the v2 API.

use machine::{Outcome, Reply, quota};
use proto::etcdserverpb::TxnRequest;
use rpc::api::errors;
use rpc::api::status::Status;

use crate::admission::Permit;
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::requests::request_of;
use crate::v2_users::store::Store;
use crate::write::{Entry, check_space};

/// A transaction whose comparisons held.
#[derive(Debug)]
pub(super) struct Applied {
    pub(super) entry: Entry,
    pub(super) revision: i64,
    /// It may lack records.
    pub(super) reply: Reply,
}

/// Proposes a transaction. Returns `None` if it had no effect, and has to be composed again.
pub(super) async fn transact(
    context: &Context,
    permit: Option<&Permit<'_>>,
    txn: TxnRequest,
) -> Result<Option<Applied>, Status> {
    check_space(context, permit, quota::txn_cost(&txn)).await?;
    // The entry names the `root` of v3, so its users would not refuse it. They may be enabled since it was composed.
    if permit.is_some()
        && context.reader().auth().is_enabled()
        && Store::current(context).await?.is_closed()
    {
        return Err(errors::PERMISSION_DENIED);
    }
    let entry = Entry::new(context, permit, request_of(txn))?;
    let Outcome { revision, result, .. } =
        entry.outcome(context, permit).await.map_err(IntoStatus::into_status)?;
    match result.map_err(IntoStatus::into_status) {
        Ok(Reply::Txn(txn)) if !txn.succeeded => Ok(None),
        Ok(reply) => Ok(Some(Applied { entry, revision, reply })),
        // The users of v3 have changed since the member named its `root` in the entry.
        Err(status)
            if permit.is_some()
                && [errors::AUTH_REVISION_OLD, errors::USER_EMPTY].contains(&status) =>
        {
            Ok(None)
        }
        Err(status) => Err(status),
    }
}
