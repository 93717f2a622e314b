//! A watch stream that has its own stream to the member, and outlasts that member.
//!
//! The proxy creates the watchers again with the client's token, so the next member decides about
//! permissions. If that member refuses one, the client's stream ends with `Unavailable`: only the
//! client can log in, and its library does so when it opens a stream.

mod delivery;
mod pace;
mod summary;
mod watchers;

#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use prost::Message as _;
use proto::etcdserverpb::WatchRequest;
use rpc::Caller;
use rpc::api::method::Method;
use rpc::api::payload::Payload;
use rpc::api::status::{Code, Status};
use rpc::api::streams::{RequestStream, ResponseStream};
use rpc::api::{errors, malformed};
use rpc::pressure::Level;
use tokio::time::sleep;

use super::{reopens, request, unary, unless_gone};
use crate::handler::Proxy;
use crate::upstream::{Call, Lane, Member, RETRY_PAUSE, Requests, Sender};
use delivery::Delivery;
use pace::{BATCH_BYTES, Pace};
use watchers::{NotResumed, Watchers};

const PROGRESS_PAUSE: Duration = Duration::from_millis(250);
/// Time without a request after which the proxy asks for progress by itself.
const QUIET_MAX: Duration = Duration::from_secs(20);
const NOT_RESUMED: Status =
    Status::fixed(Code::Unavailable, "the proxy cannot resume the watches; open the stream again");

/// What both directions of a client's stream share.
struct Stream<'a> {
    proxy: &'a Proxy,
    caller: &'a Caller,
    watchers: RefCell<Watchers>,
    pace: Pace,
    is_resumed: bool,
    /// Whether the client may send more. The stream does not end with its requests.
    has_requests: Cell<bool>,
}

/// Why a stream to a member has ended.
enum End {
    Member(Status),
    NotResumed(NotResumed),
    /// Only the client can resume the watchers.
    ClientResumes(Status),
    /// The client's stream has to end too.
    Final(Status),
}

/// Serves a stream until its client is gone, or its watchers cannot go on.
pub(crate) async fn serve(
    proxy: &Proxy,
    caller: &Caller,
    from_client: &mut impl RequestStream,
    out: &mut impl ResponseStream,
) -> Result<(), Status> {
    let mut stream = Stream {
        proxy,
        caller,
        watchers: RefCell::default(),
        pace: Pace::default(),
        is_resumed: false,
        has_requests: Cell::new(true),
    };
    let mut caught_up: Option<Arc<Member>> = None;
    loop {
        let open = proxy.upstream.open(Lane::Watches, Method::Watch, Sender::Client(caller));
        let call = unless_gone(out, open.map(Ok)).await?;
        let member = Arc::clone(call.responses.member());
        let end = stream.relay(call, from_client, out).await;
        let has_begun = stream.watchers.get_mut().has_begun();
        match end {
            End::Member(status) if reopens(proxy, caller, &status, has_begun) => {
                unless_gone(out, sleep(RETRY_PAUSE).map(Ok)).await?;
            }
            End::Member(status) if stream.is_resumed && status.code != Code::Unavailable => {
                return stream.hand_back(NOT_RESUMED, out).await;
            }
            End::Member(status) | End::ClientResumes(status) => {
                return stream.hand_back(status, out).await;
            }
            End::Final(status) => return Err(status),
            End::NotResumed(NotResumed::Changed) => {}
            // A member that is still behind afterwards belongs to a restored cluster.
            End::NotResumed(NotResumed::Behind)
                if caught_up.as_ref().is_none_or(|it| it.is_left()) =>
            {
                Box::pin(unless_gone(out, stream.catch_up())).await?;
                caught_up = Some(member);
            }
            End::NotResumed(_) => return stream.hand_back(NOT_RESUMED, out).await,
        }
        stream.is_resumed = true;
        stream.watchers.get_mut().resume();
    }
}

impl Stream<'_> {
    async fn relay(
        &self,
        call: Call,
        from_client: &mut impl RequestStream,
        out: &mut impl ResponseStream,
    ) -> End {
        let Call { requests, responses } = call;
        let replaced = responses.replaced();
        let moves = pin!(async {
            replaced.await;
            if !Box::pin(self.may_move()).await {
                // The connection closes if the member is silent.
                pending::<()>().await;
            }
        });
        let mut delivery = Delivery::new(self, responses.member(), moves, out);
        tokio::select! {
            biased;
            end = delivery.run(responses) => end,
            Err(status) = self.send_requests(requests, from_client) => End::Final(status),
        }
    }

    /// Ends the client's stream with `status`, after it has learned where to resume.
    async fn hand_back(&self, status: Status, out: &mut impl ResponseStream) -> Result<(), Status> {
        let mut progress: Vec<Payload> =
            self.watchers.borrow().hidden_progress().map(|it| Payload::of(&it)).collect();
        Box::pin(out.send_all(&mut progress)).await.or(Err(errors::CANCELED))?;
        Err(status)
    }

    /// Returns whether the next member can continue all watchers. Otherwise the stream stays at the
    /// former member for as long as that answers, because it may only be slow.
    ///
    /// An open stream outlasts its token, and a compaction. For example, the watcher of a quiet key
    /// has heard nothing since revision 5, and the store is compacted at 9. The former member knows
    /// that the watcher has missed nothing, but the next member would cancel it.
    async fn may_move(&self) -> bool {
        let Some(get) = self.watchers.borrow().oldest_read() else { return true };
        let answer = unary(self.proxy, Method::Range, self.caller, get.encode_to_vec().into());
        let Err(status) = answer.await else { return true };
        let lacks_login = self.caller.token().is_some() && needs_login(&status.message);
        !lacks_login && status != errors::COMPACTED
    }

    async fn catch_up(&self) -> Result<(), Status> {
        let leader_loss = self.proxy.leader_loss.notified();
        tokio::select! {
            () = self.proxy.upstream.catch_up() => Ok(()),
            () = leader_loss, if self.caller.requires_leader() => Err(errors::NO_LEADER),
        }
    }

    /// Cancel-safe: a request is in `watchers` from the moment at which it is read.
    async fn send_requests(
        &self,
        mut requests: Requests,
        from_client: &mut impl RequestStream,
    ) -> Result<Infallible, Status> {
        loop {
            while !self.watchers.borrow().has_unsent() {
                let may_repeat = self.watchers.borrow().may_repeat_progress();
                let pause = if may_repeat { PROGRESS_PAUSE } else { QUIET_MAX };
                tokio::select! {
                    biased;
                    read = self.read_request(from_client) => read?,
                    () = sleep(pause) => self.watchers.borrow_mut().ask_for_progress(),
                }
            }
            let takes_more = self.pace.ready().await;
            let mut batch = BytesMut::new();
            let mut count = 0;
            while count == 0 || takes_more && batch.len() < BATCH_BYTES {
                if !self.watchers.borrow().has_unsent() {
                    self.read_request(from_client).now_or_never().transpose()?;
                }
                let Some(next) = self.watchers.borrow_mut().pop() else { break };
                let message = WatchRequest { request_union: Some(next) }.encode_to_vec();
                batch.extend_from_slice(&request(self.proxy, Method::Watch, &message)?);
                count += 1;
            }
            self.proxy.turns.take(Method::Watch, self.caller, batch.len()).await?;
            self.pace.sent(count);
            requests.send(batch.freeze()).await;
        }
    }

    async fn read_request(&self, from_client: &mut impl RequestStream) -> Result<(), Status> {
        if !self.has_requests.get() {
            return pending().await;
        }
        self.proxy.shared.admission.wait_for_memory(Level::Critical).await;
        let Some(message) = from_client.message().await? else {
            self.has_requests.set(false);
            return Ok(());
        };
        // From a slice, so that the keys are copies, and do not keep the connection's buffer.
        let request = WatchRequest::decode(&message[..]).map_err(|error| malformed(&error))?;
        match request.request_union {
            Some(request) => self.watchers.borrow_mut().push(request),
            // A kind of a later release is ignored, as etcd does.
            None => self.proxy.turns.take(Method::Watch, self.caller, message.len()).await?,
        }
        Ok(())
    }
}

/// Returns whether a new token may help against a refusal.
fn needs_login(reason: &str) -> bool {
    let refusals = [errors::USER_EMPTY, errors::INVALID_AUTH_TOKEN, errors::AUTH_REVISION_OLD];
    refusals.iter().any(|refusal| reason.ends_with(&*refusal.message))
}
