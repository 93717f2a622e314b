//! A lease that is kept alive while its owner exists. Locks and elections are based on it.

use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, TxnRequest, TxnResponse};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::call::Retry;
use crate::mutex::{created_at, op};
use crate::wait::wait_deletes;
use crate::{Client, Error};

/// The default TTL, in seconds.
const TTL: i64 = 60;

/// A lease that is kept alive until the session is closed or dropped.
#[derive(Debug)]
pub struct Session {
    client: Client,
    id: i64,
    lost: watch::Receiver<bool>,
    task: JoinHandle<()>,
}

impl Session {
    /// Grants a lease for `ttl` seconds, or for a minute, and keeps it alive.
    pub async fn open(client: &Client, ttl: Option<i64>) -> Result<Self, Error> {
        let id = client.lease_grant(ttl.unwrap_or(TTL)).await?.id;
        let (sender, lost) = watch::channel(false);
        let mut keep_alive = client.lease_keep_alive(id);
        let task = tokio::spawn(async move {
            while keep_alive.next().await.is_some() {}
            sender.send_replace(true);
        });
        Ok(Self { client: client.clone(), id, lost, task })
    }

    /// The lease's id.
    pub fn lease(&self) -> i64 {
        self.id
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns when the lease is lost.
    pub async fn lost(&self) {
        let mut lost = self.lost.clone();
        // An error means that the session was closed.
        if lost.wait_for(|lost| *lost).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns when the lease is lost, or the oldest key under `prefix`, which was created at `revision`, is deleted.
    pub(crate) async fn key_lost(&self, prefix: &Bytes, revision: i64) {
        tokio::select! {
            // If the key cannot be watched, the renewals still tell about the lease.
            Ok(()) = wait_deletes(&self.client, prefix, revision) => {}
            () = self.lost() => {}
        }
    }

    /// Deletes `key` if it is still the one that was created at `revision`.
    pub(crate) async fn release(&self, key: &Bytes, revision: i64) -> Result<(), Error> {
        let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
        let request = TxnRequest {
            compare: vec![created_at(key, revision)],
            success: vec![op(Request::RequestDeleteRange(delete))],
            failure: Vec::new(),
        };
        // The comparison holds only once, however often and late this arrives.
        let path = "/etcdserverpb.KV/Txn";
        self.client.call::<_, TxnResponse>(Retry::Repeatable, path, request).await.map(drop)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}
