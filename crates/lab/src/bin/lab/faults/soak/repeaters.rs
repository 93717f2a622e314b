//! Clients that repeat a put after `Unavailable`, as Node's etcd3 does. No put may apply twice.
//!
//! The version of a key counts the puts that were applied. A put that has waited for the request
//! timeout, or that fails in a round with a crash, may still be applied. Its client does not repeat
//! that put, and continues with a new key.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use lab::api::{Api, is_unavailable};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Below the request timeout of the members.
const EARLY: Duration = Duration::from_secs(5);
/// Above the request timeout, so that a member ends each call.
const TIMEOUT: Duration = Duration::from_secs(10);
const REST: Duration = Duration::from_millis(50);

/// What a failure before the request timeout says about a put.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EarlyFailure {
    NotApplied,
    /// A member that had the put may have died.
    Unknown,
}

/// One running client for each endpoint.
pub(super) struct Repeaters {
    is_over: Rc<Cell<bool>>,
    tasks: JoinSet<Vec<Written>>,
}

/// The puts of one key.
#[derive(Debug, Default)]
struct Written {
    key: String,
    acknowledged: i64,
    repeated: u64,
    ends_unknown: bool,
}

impl Repeaters {
    pub(super) fn start(endpoints: &[Api], prefix: &str, early: EarlyFailure) -> Self {
        let (is_over, mut tasks) = (Rc::new(Cell::new(false)), JoinSet::new());
        for (number, api) in endpoints.iter().enumerate() {
            let (api, is_over) = (api.within(TIMEOUT), Rc::clone(&is_over));
            let prefix = format!("{prefix}{number}");
            tasks.spawn_local(async move {
                let mut keys = Vec::new();
                while !is_over.get() {
                    let key = format!("{prefix}-{}", keys.len());
                    keys.push(write(&api, key, early, &is_over).await);
                }
                keys
            });
        }
        Self { is_over, tasks }
    }

    /// Stops the clients, and checks their keys at `member`. Returns the number of repeated puts.
    pub(super) async fn check(self, member: &Api) -> Result<u64> {
        self.is_over.set(true);
        let mut repeated = 0;
        for written in self.tasks.join_all().await.into_iter().flatten() {
            let version = member.get(&written.key).await?.kvs.first().map_or(0, |kv| kv.version);
            let most = written.acknowledged + i64::from(written.ends_unknown);
            ensure!(
                (written.acknowledged..=most).contains(&version),
                "{version} puts were applied: {written:?}"
            );
            repeated += written.repeated;
        }
        Ok(repeated)
    }
}

/// Puts `key` until the end, or until an outcome is unknown.
async fn write(api: &Api, key: String, early: EarlyFailure, is_over: &Cell<bool>) -> Written {
    let mut written = Written { key, ..Written::default() };
    while !is_over.get() && !written.ends_unknown {
        let began = Instant::now();
        match api.put(&written.key, &written.acknowledged.to_string()).await {
            Ok(_revision) => written.acknowledged += 1,
            Err(status)
                if early == EarlyFailure::NotApplied
                    && is_unavailable(&status)
                    && began.elapsed() < EARLY =>
            {
                written.repeated += 1;
            }
            Err(_unknown) => written.ends_unknown = true,
        }
        sleep(REST).await;
    }
    written
}
