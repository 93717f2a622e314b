//! A session's key in the queue of a lock or an election. The oldest key of a queue is its owner.

use bytes::Bytes;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    compare,
};
use proto::mvccpb::KeyValue;
use tokio::task::JoinHandle;

use crate::call::Retry;
use crate::wait::wait_deletes;
use crate::{Error, Session, prefix_end};

/// Each method may be canceled: [`release`](Self::release) still finds the key afterwards.
#[derive(Debug)]
pub(crate) struct Claim<'a> {
    session: &'a Session,
    prefix: Bytes,
    pub(crate) key: Bytes,
    state: State,
    /// The revision at which the key was created that has last been the oldest.
    owned: Option<i64>,
}

#[derive(Debug)]
enum State {
    Absent,
    /// A task waits for the response, so that a deletion cannot overtake the request of a canceled caller.
    Creating(JoinHandle<Result<TxnResponse, Error>>),
    /// The request may have created the key.
    Unknown,
    /// The key was created at this revision.
    Created(i64),
}

impl<'a> Claim<'a> {
    pub(crate) fn new(session: &'a Session, name: &[u8]) -> Self {
        let prefix = Bytes::from([name, b"/"].concat());
        let key = Bytes::from([&prefix[..], format!("{:x}", session.lease()).as_bytes()].concat());
        Self { session, prefix, key, state: State::Absent, owned: None }
    }

    /// Waits until the key is the oldest, and returns the store's revision at that time; `None` if the key is gone by then.
    pub(crate) async fn acquire(&mut self, value: Option<Bytes>) -> Result<Option<i64>, Error> {
        let client = self.session.client();
        // The response to a canceled call may be outdated.
        drop(self.response().await);
        let owner = || op(Request::RequestRange(first_created(&self.prefix)));
        let request = TxnRequest {
            compare: vec![self.created_at(0)],
            success: vec![self.put(value.clone().unwrap_or_default()), self.get(), owner()],
            failure: vec![self.get(), owner()],
        };
        let sender = client.clone();
        self.state = State::Creating(tokio::spawn(async move { sender.txn(request).await }));
        let response = self.response().await.expect("a request was sent")?;
        let [own, owner] = keys_in(&response).collect::<Vec<_>>()[..] else { return Ok(None) };
        self.state = State::Created(own.create_revision);
        if let Some(value) = value.filter(|value| *value != own.value)
            && !client.txn(self.guarded(own.create_revision, self.put(value))).await?.succeeded
        {
            return Ok(None);
        }
        if owner.create_revision == own.create_revision {
            self.owned = Some(own.create_revision);
            return Ok(Some(response.header.unwrap_or_default().revision));
        }
        wait_deletes(client, &self.prefix, own.create_revision - 1).await?;
        // Another claim of this session may have deleted the key and created it again, at the end of the queue.
        let now = client.range(self.range()).await?;
        if now.kvs.first().is_none_or(|now| now.create_revision != own.create_revision) {
            self.state = State::Absent;
            return Ok(None);
        }
        self.owned = Some(own.create_revision);
        Ok(Some(now.header.unwrap_or_default().revision))
    }

    /// Returns the response to the request that creates the key, if one is under way.
    async fn response(&mut self) -> Option<Result<TxnResponse, Error>> {
        let State::Creating(task) = &mut self.state else { return None };
        let response = task.await.unwrap_or(Err(Error::StreamEnded));
        self.state = State::Unknown;
        Some(response)
    }

    /// Returns a comparison that holds while this claim is the owner.
    pub(crate) fn is_owner(&self) -> Compare {
        self.created_at(self.owned.unwrap_or(-1))
    }

    /// Returns when the lease is lost, or the key is deleted.
    pub(crate) async fn lost(&self) {
        let revision = match self.state {
            State::Created(revision) => Some(revision),
            // After a canceled second call, the key of the first one is still there.
            State::Creating(_) | State::Unknown => self.owned,
            State::Absent => None,
        };
        let Some(revision) = revision else { return };
        let client = self.session.client().without_timeout();
        tokio::select! {
            // If the key cannot be watched, the renewals still tell about the lease.
            Ok(()) = wait_deletes(&client, &self.prefix, revision) => {}
            () = self.session.lost() => {}
        }
    }

    /// Deletes the key. Returns false if there was nothing to release. After an error, it can be called again.
    pub(crate) async fn release(&mut self) -> Result<bool, Error> {
        let client = self.session.client();
        // Whatever its result is, the next read shows its effect.
        drop(self.response().await);
        let created = match self.state {
            State::Absent => return Ok(false),
            State::Created(revision) => revision,
            State::Creating(_) | State::Unknown => {
                match client.range(self.range()).await?.kvs.pop() {
                    Some(own) => own.create_revision,
                    None => return Ok(true),
                }
            }
        };
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        let request = self.guarded(created, op(Request::RequestDeleteRange(delete)));
        // The comparison holds only once, however often and late this arrives.
        client.call::<TxnResponse>(Retry::Repeatable, "/etcdserverpb.KV/Txn", request).await?;
        self.state = State::Absent;
        Ok(true)
    }

    fn guarded(&self, created: i64, operation: RequestOp) -> TxnRequest {
        TxnRequest {
            compare: vec![self.created_at(created)],
            success: vec![operation],
            failure: Vec::new(),
        }
    }

    /// Revision 0 means that the key does not exist.
    fn created_at(&self, revision: i64) -> Compare {
        Compare {
            result: compare::CompareResult::Equal.into(),
            target: compare::CompareTarget::Create.into(),
            key: self.key.clone(),
            range_end: Bytes::new(),
            target_union: Some(compare::TargetUnion::CreateRevision(revision)),
        }
    }

    fn range(&self) -> RangeRequest {
        RangeRequest { key: self.key.clone(), ..RangeRequest::default() }
    }

    fn get(&self) -> RequestOp {
        op(Request::RequestRange(self.range()))
    }

    fn put(&self, value: Bytes) -> RequestOp {
        let (key, lease) = (self.key.clone(), self.session.lease());
        op(Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() }))
    }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Reads the oldest key under `prefix`.
pub(crate) fn first_created(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        limit: 1,
        ..RangeRequest::default()
    }
}

fn keys_in(response: &TxnResponse) -> impl Iterator<Item = &KeyValue> {
    response.responses.iter().filter_map(|operation| match &operation.response {
        Some(Response::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    })
}
