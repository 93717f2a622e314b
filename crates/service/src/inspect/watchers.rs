//! Sums the open watches by client. Each serving thread has its own, and is asked for them.

use std::net::IpAddr;

use futures_channel::oneshot;
use proto::quoratepb::{WatchersResponse, WatchersRow};
use rpc::api::status::Status;
use rpc::fair_queue::ClientName;

use super::Inspection;
use crate::activity::table::Table;
use crate::context::Context;
use crate::watch::{ClientStream, Watches};

const ROWS_MAX: usize = 200;
const STREAMS_PER_TURN: usize = 1000;

/// Streams, watchers, stalled watchers and queued bytes.
type Sums = Table<Option<IpAddr>, 4>;

/// Takes requests for one thread. Its one place bounds what callers that leave can pile up.
pub(super) type Thread = futures_channel::mpsc::Sender<oneshot::Sender<Sums>>;

pub(super) async fn census(inspection: &Inspection) -> Result<WatchersResponse, Status> {
    let _turn = inspection.censuses.enter().await?;
    let ask = |thread: &mut Thread| {
        let (sender, answer) = oneshot::channel();
        // A request that does not fit is dropped, which cancels its answer.
        drop(thread.try_send(sender));
        answer
    };
    let answers: Vec<_> = inspection.threads.lock().iter_mut().map(ask).collect();
    let mut sums = Sums::new(ROWS_MAX);
    for answer in answers {
        sums.merge(&answer.await.or(Err(rpc::api::errors::TOO_MANY_REQUESTS))?);
    }
    sums.cut();
    let row = |client, [streams, watchers, stalled, queued_bytes]: [u64; 4]| WatchersRow {
        client,
        streams,
        watchers,
        stalled,
        queued_bytes,
    };
    let clients = sums
        .rows
        .into_iter()
        .map(|(address, counts)| row(ClientName::Address(address).to_string(), counts));
    Ok(WatchersResponse { total: Some(row(String::new(), sums.total)), clients: clients.collect() })
}

/// Answers for this thread.
pub(crate) async fn serve(context: &Context, inspection: &Inspection, watches: &Watches) {
    let (thread, mut requests) = futures_channel::mpsc::channel(1);
    inspection.threads.lock().push(thread);
    while let Ok(caller) = requests.recv().await {
        let (mut sums, mut after) = (Sums::new(ROWS_MAX), None);
        while !caller.is_canceled() {
            let before = after;
            for ClientStream { id, address, stats: stream } in
                watches.streams_after(before, STREAMS_PER_TURN)
            {
                sums.add(
                    &address,
                    [1, stream.watchers, stream.stalled, stream.queued_bytes]
                        .map(|count| count as u64),
                );
                after = Some(id);
            }
            if after == before {
                break;
            }
            context.runtime.yield_now().await;
        }
        // The caller may have gone away.
        drop(caller.send(sums));
    }
}
