//! Clients whose histories are checked: registers are linearizable, a lock has one holder, and watchers get each event once
//! and in order.

mod client;
mod locks;
mod registers;
mod watchers;

use std::fmt;
use std::path::Path;

use anyhow::{Result, bail};

use self::client::Clients;
use self::locks::Locks;
use self::watchers::Watchers;
use crate::api::Api;
use crate::random::Random;

/// The running clients of one round.
pub struct History {
    watchers: Watchers,
    clients: Clients,
    locks: Option<Locks>,
}

/// How much the clients have done.
#[derive(Clone, Copy, Default)]
pub struct Checked {
    pub operations: usize,
    /// Operations with an unknown outcome.
    pub open: usize,
    pub events: usize,
    /// Watch streams that ended without their client's wish.
    pub broken_streams: usize,
    pub lock_holds: usize,
}

impl History {
    /// Starts clients of `endpoints`. Their events have to match the history of `member`, which may not be compacted beyond
    /// its present revision until the check.
    pub async fn start(
        endpoints: &[Api],
        member: &Api,
        round: u64,
        random: &mut Random,
    ) -> Result<Self> {
        Ok(Self {
            watchers: Watchers::start(endpoints, member).await?,
            clients: Clients::start(endpoints, round, random.next()),
            locks: Some(Locks::start(endpoints, random.next())),
        })
    }

    /// Leaves out the clients of the lock.
    pub fn without_lock(self) -> Self {
        Self { locks: None, ..self }
    }

    /// Stops the clients, whose endpoints have `namespace`, and checks them. Writes a wrong history into `directory`.
    pub async fn check(mut self, namespace: &str, directory: &Path) -> Result<Checked> {
        let mut checked = Checked::default();
        if let Some(locks) = self.locks {
            checked.lock_holds = locks.stop().await?;
        }
        for (key, history) in self.clients.stop().await.iter().enumerate() {
            checked.operations += history.len();
            checked.open += history.iter().filter(|operation| operation.end.is_none()).count();
            let Err(problem) = registers::check(history) else { continue };
            let file = directory.join(format!("history-{key}"));
            std::fs::write(&file, format!("{history:#?}"))?;
            bail!("register {key} is not linearizable: {problem}; see {}", file.display());
        }
        let seen = self.watchers.stop(namespace).await?;
        Ok(Checked { events: seen.events, broken_streams: seen.breaks, ..checked })
    }
}

impl std::ops::AddAssign for Checked {
    fn add_assign(&mut self, rhs: Self) {
        self.operations += rhs.operations;
        self.open += rhs.open;
        self.events += rhs.events;
        self.broken_streams += rhs.broken_streams;
        self.lock_holds += rhs.lock_holds;
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, open, events, lock_holds, .. } = self;
        write!(
            f,
            "{operations} operations on registers, {open} of them open; {events} events at watchers; a lock held {lock_holds} times"
        )
    }
}
