//! Checks of key-value requests before they are proposed or served.

use proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, range_request, request_op,
};
use rpc::api::errors;
use rpc::api::status::Status;

/// Checks a range.
pub(crate) fn range(request: &RangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(errors::EMPTY_KEY);
    }
    if range_request::SortOrder::try_from(request.sort_order).is_err()
        || range_request::SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(errors::INVALID_SORT_OPTION);
    }
    Ok(())
}

/// Checks the additional restrictions of `RangeStream`: key order and no filters.
pub(crate) fn range_stream(request: &RangeRequest) -> Result<(), Status> {
    range(request)?;
    // Order NONE is natural whatever the target, as in etcd.
    let natural = match request.sort_order() {
        range_request::SortOrder::None => true,
        range_request::SortOrder::Ascend => request.sort_target() == range_request::SortTarget::Key,
        range_request::SortOrder::Descend => false,
    };
    if !natural {
        return Err(errors::RANGE_STREAM_SORT);
    }
    let bounds = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if bounds.iter().any(|bound| *bound != 0) {
        return Err(errors::RANGE_STREAM_FILTER);
    }
    Ok(())
}

/// Checks a put.
pub(crate) fn put(request: &PutRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(errors::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(errors::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(errors::LEASE_PROVIDED);
    }
    Ok(())
}

/// Checks a deletion.
pub(crate) fn delete_range(request: &DeleteRangeRequest) -> Result<(), Status> {
    if request.key.is_empty() { Err(errors::EMPTY_KEY) } else { Ok(()) }
}

/// Checks a transaction and all inside it against `ops_max`, then for keys it would change twice.
pub(crate) fn txn(request: &TxnRequest, ops_max: usize) -> Result<(), Status> {
    txn_shape(request, ops_max)?;
    if machine::changes_a_key_twice(request) { Err(errors::DUPLICATE_KEY) } else { Ok(()) }
}

fn txn_shape(request: &TxnRequest, ops_max: usize) -> Result<(), Status> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    if ops > ops_max {
        return Err(errors::TOO_MANY_OPS);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(errors::EMPTY_KEY);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            None => return Err(errors::KEY_NOT_FOUND),
            Some(request_op::Request::RequestRange(request)) => range(request)?,
            Some(request_op::Request::RequestPut(request)) => put(request)?,
            Some(request_op::Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(request_op::Request::RequestTxn(request)) => txn_shape(request, ops_max - ops)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::RequestOp;

    use super::*;

    fn put_op(key: &'static str) -> RequestOp {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    }

    fn txn_op(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        let txn = TxnRequest { success, failure, ..TxnRequest::default() };
        RequestOp { request: Some(request_op::Request::RequestTxn(txn)) }
    }

    #[test]
    fn a_key_changed_twice_is_refused_after_all_else() {
        let request = |success| TxnRequest { success, ..TxnRequest::default() };
        assert_eq!(txn(&request(vec![put_op("a"), put_op("a")]), 2), Err(errors::DUPLICATE_KEY));
        assert_eq!(txn(&request(vec![put_op("a"), put_op("a")]), 1), Err(errors::TOO_MANY_OPS));
    }

    #[test]
    fn nested_transactions_share_the_allowance_with_their_parents_only() {
        let leaf = || txn_op(vec![put_op("a")], vec![]);
        let request = |ops| TxnRequest { success: ops, ..TxnRequest::default() };
        assert_eq!(txn(&request(vec![leaf()]), 2), Ok(()));
        assert_eq!(txn(&request(vec![leaf()]), 1), Err(errors::TOO_MANY_OPS));
        let empty = RequestOp { request: None };
        assert_eq!(txn(&request(vec![empty]), 1), Err(errors::KEY_NOT_FOUND));
    }
}
