//! Clients that compete for a lock, and the check that no two of them hold it at once.
//!
//! A client holds the lock from the answer until it gives it back, and at most for the TTL from when it sent its last
//! acknowledged renewal.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use proto::etcdserverpb::LeaseRevokeRequest;
use proto::v3lockpb::LockRequest;
use tokio::task::JoinSet;

use crate::api::Api;
use crate::random::Random;

const CLIENTS: u64 = 3;
const TTL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_millis(700);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(200);

/// Running clients.
pub(super) struct Locks {
    is_over: Rc<Cell<bool>>,
    tasks: JoinSet<Vec<Range<Instant>>>,
}

impl Locks {
    pub(super) fn start(members: &[Api], seed: u64) -> Self {
        let mut locks = Self { is_over: Rc::default(), tasks: JoinSet::new() };
        for number in 0..CLIENTS {
            let client = Client {
                members: members.iter().map(|api| api.within(TIMEOUT)).collect(),
                random: Random::new(seed.wrapping_add(number)),
                is_over: Rc::clone(&locks.is_over),
            };
            locks.tasks.spawn_local(client.work());
        }
        locks
    }

    /// Ends the clients, checks their times, and returns how often the lock was held.
    pub(super) async fn stop(self) -> Result<usize> {
        self.is_over.set(true);
        check(self.tasks.join_all().await.concat())
    }
}

fn check(mut holds: Vec<Range<Instant>>) -> Result<usize> {
    holds.retain(|hold| !hold.is_empty());
    holds.sort_by_key(|hold| hold.start);
    for [one, next] in holds.array_windows() {
        ensure!(
            one.end <= next.start,
            "the lock had two holders for {:?}",
            one.end.min(next.end) - next.start
        );
    }
    Ok(holds.len())
}

struct Client {
    members: Vec<Api>,
    random: Random,
    is_over: Rc<Cell<bool>>,
}

impl Client {
    async fn work(mut self) -> Vec<Range<Instant>> {
        let mut holds = Vec::new();
        while !self.is_over.get() {
            let asked = Instant::now();
            if let Ok(lease) = self.member().grant(TTL).await {
                holds.extend(self.hold(lease, asked + TTL).await);
                let member = self.member();
                // If this fails, the lease expires.
                drop(
                    member
                        .call(member.lease().lease_revoke(LeaseRevokeRequest { id: lease }))
                        .await,
                );
            }
            tokio::time::sleep(RENEWAL_INTERVAL).await;
        }
        holds
    }

    /// Takes the lock and keeps it, sometimes for longer than the TTL.
    async fn hold(&mut self, lease: i64, mut valid_until: Instant) -> Option<Range<Instant>> {
        let member = self.member();
        member.call(member.lock().lock(LockRequest { name: "lock".into(), lease })).await.ok()?;
        let begin = Instant::now();
        for _ in 0..self.random.pick(&[1, 1, 20]) {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            let asked = Instant::now();
            if asked >= valid_until || self.is_over.get() {
                break;
            }
            if matches!(self.member().renew(lease).await, Ok(true)) {
                valid_until = asked + TTL;
            }
        }
        Some(begin..valid_until.min(Instant::now()))
    }

    fn member(&mut self) -> Api {
        self.members[self.random.below(self.members.len())].clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_holders_are_found() {
        let now = Instant::now();
        let hold = |from, to| now + Duration::from_secs(from)..now + Duration::from_secs(to);
        assert_eq!(check(vec![hold(3, 4), hold(1, 3), hold(2, 0)]).unwrap(), 2);
        assert!(check(vec![hold(2, 3), hold(1, 4)]).is_err());
    }
}
