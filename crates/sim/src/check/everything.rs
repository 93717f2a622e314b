//! Checks everything that a member at rest has, through its services.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::etcdserverpb::{HashKvRequest, RangeRequest};
use rpc::Caller;
use service::v2::Path;

use super::log::Checker;
use super::{Violation, answers};
use crate::client::connection::Connection;
use crate::client::watch::WatchClient;
use crate::client::{Request, v2};
use crate::rng::Rng;
use crate::serving_thread::ServingThread;
use crate::workload::everything;

/// Maximum number of revisions that one full check reads.
const REVISIONS_MAX: i64 = 12;

impl Checker {
    /// Checks all keys and hashes at all or some revisions, and all events; returns whether a
    /// read has found damage. A learner serves keys only.
    ///
    /// Unless the disk `is_damaged`, all reads must succeed, even if earlier ones have failed.
    pub fn everything(
        &self,
        serving: &mut ServingThread,
        is_damaged: bool,
    ) -> Result<bool, Violation> {
        let stand = self.model().stand();
        let oldest = stand.compacted.max(1);
        let step = ((stand.revision - oldest) / REVISIONS_MAX).max(1);
        let mut at = stand.revision;
        while at >= oldest {
            let range = RangeRequest { revision: at, serializable: true, ..everything() };
            if let Some(message) = ask(serving, &Request::Range(range.clone()), is_damaged)? {
                self.range(&range, answers::decode(message)?, stand.revision)?;
            }
            let hash = Request::Hash(HashKvRequest { revision: at });
            if !serving.is_learner()
                && let Some(message) = ask(serving, &hash, is_damaged)?
            {
                self.hash(at, answers::decode(message)?)?;
            }
            at = if at > oldest { (at - step).max(oldest) } else { 0 };
        }
        if !serving.is_learner() {
            self.all_events(serving, oldest, is_damaged)?;
        }
        if serving.serves_v2() {
            self.all_nodes(serving, is_damaged)?;
        }
        Ok(is_damaged && serving.read_faults() > 0)
    }

    fn all_nodes(&self, serving: &mut ServingThread, is_damaged: bool) -> Result<(), Violation> {
        let path = Path::default();
        let everything =
            v2::Request::Get { path: path.clone(), is_recursive: true, is_linearizable: false };
        serving.call_v2(0, everything);
        serving.run_alone();
        let answers = serving.take_answers_v2();
        match answers.into_iter().find(|(call, _)| *call == 0) {
            Some((_, v2::Answer::Got(nodes, index))) => self.got_v2(&path, true, nodes, index),
            _ if is_damaged && serving.read_faults() > 0 => Ok(()),
            answer => Err(Violation(format!("a list of all nodes is answered by {answer:?}"))),
        }
    }

    fn all_events(
        &self,
        serving: &mut ServingThread,
        oldest: i64,
        is_damaged: bool,
    ) -> Result<(), Violation> {
        let connection = Connection::default();
        serving.watch(&connection, Caller::default());
        let mut client = WatchClient::default();
        client.watch_everything(connection.clone(), oldest);
        serving.run_alone();
        client.read(usize::MAX, &mut Rng::new(0), self.model())?;
        connection.close();
        if is_damaged && serving.read_faults() > 0 {
            return Ok(());
        }
        client.has_all(self.model().stand().revision, self.model())
    }
}

/// Returns the response to a read, or `None` after a fault of a damaged disk.
fn ask(
    serving: &mut ServingThread,
    request: &Request,
    is_damaged: bool,
) -> Result<Option<Bytes>, Violation> {
    let (method, message) = request.encode();
    serving.call(0, Caller::default(), method, message);
    let answers: BTreeMap<u64, _> = serving.run_alone().into_iter().collect();
    match answers.get(&0) {
        Some(Ok(message)) => Ok(Some(message.clone())),
        Some(Err(_)) if is_damaged && serving.read_faults() > 0 => Ok(None),
        answer => Err(Violation(format!("{request:?} is answered by {answer:?}"))),
    }
}
