//! What the member remembers of its calls, for the Inspect service: counts, and notable calls.
//!
//! All of it is in memory, and bounded whatever the number of keys and clients.

pub(crate) mod load;
pub(crate) mod table;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node::Now;
use parking_lot::Mutex;
use proto::quoratepb::{NotedCall, RequestsResponse};
use rpc::fair_queue::ClientName;

use crate::stats::KnownClients;
use load::{Counts, Windows};

/// Calls per second that are all counted.
const EXACT_MAX: u32 = 2000;
/// Beyond them, one call stands for 1 to this many. Equal gaps could fall in step with a client.
const GAP_MAX: u64 = 64;
/// Rows that the thread collects before it hands them over.
const ROWS_MAX: usize = 256;
pub(crate) const NAME_BYTES_MAX: usize = 96;
const PREFIX_SEGMENTS: usize = 3;

/// What all threads share.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) windows: Mutex<Windows>,
    pub(crate) noted: Mutex<Rings>,
}

/// The last slow calls and the last destructive ones, the newest first.
#[derive(Debug, Default)]
pub(crate) struct Rings {
    pub(crate) slow: VecDeque<NotedCall>,
    pub(crate) destructive: VecDeque<NotedCall>,
}

impl Rings {
    pub(crate) fn response(&self) -> RequestsResponse {
        RequestsResponse {
            slow: self.slow.clone().into(),
            destructive: self.destructive.clone().into(),
        }
    }
}

/// The counts of one thread that are not handed over yet.
#[derive(Debug)]
pub(crate) struct ThreadActivity {
    pub(crate) member: Arc<Activity>,
    pub(crate) sampler: Sampler,
    pub(crate) known_clients: KnownClients,
    rows: RefCell<BTreeMap<Row, Counts>>,
}

/// Calls that are counted together.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row {
    pub(crate) address: Option<IpAddr>,
    pub(crate) method: &'static str,
    pub(crate) user: Bytes,
    pub(crate) prefix: Bytes,
}

impl ThreadActivity {
    pub(crate) fn new(member: Arc<Activity>) -> Self {
        Self {
            member,
            sampler: Sampler::default(),
            known_clients: KnownClients::default(),
            rows: RefCell::default(),
        }
    }

    pub(crate) fn add(&self, row: Row, counts: Counts, now: Now) {
        table::add(self.rows.borrow_mut().entry(row).or_default(), counts);
        if self.rows.borrow().len() >= ROWS_MAX {
            self.hand_over(now);
        }
    }

    pub(crate) fn next_second(&self, now: Now) {
        self.sampler.exact.set(0);
        self.hand_over(now);
    }

    fn hand_over(&self, now: Now) {
        let mut rows = Vec::new();
        for (Row { address, method, user, prefix }, counts) in self.rows.take() {
            let client = ClientName::Address(address).to_string().into();
            rows.push(([client, user, method.into(), prefix], counts));
        }
        self.member.windows.lock().add(now, &rows);
    }
}

/// Chooses the calls to count.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    exact: Cell<u32>,
    /// The calls to skip before the next sample, and how many that was at first.
    skips: Cell<u64>,
    gap: Cell<u64>,
    random: Cell<u64>,
}

impl Sampler {
    /// Returns for how many calls this one counts.
    #[inline]
    pub(crate) fn weight(&self) -> u64 {
        if self.exact.get() < EXACT_MAX {
            self.exact.update(|calls| calls + 1);
            return 1;
        }
        if let Some(skips) = self.skips.get().checked_sub(1) {
            self.skips.set(skips);
            return 0;
        }
        // Knuth's linear congruential generator, whose upper bits are the good ones.
        self.random.update(|state| state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        self.skips.set((self.random.get() >> 40) % GAP_MAX);
        1 + self.gap.replace(self.skips.get())
    }
}

/// Returns the first folders of `key`: `/registry/pods/default/`. A leading slash belongs to the
/// first.
pub(crate) fn prefix(key: &[u8]) -> &[u8] {
    let ends = (1..key.len().min(NAME_BYTES_MAX)).filter(|at| key[*at] == b'/');
    ends.take(PREFIX_SEGMENTS).last().map_or(&[], |end| &key[..=end])
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Copies at most `length` bytes, so that nothing keeps a request's buffer alive.
pub(crate) fn beginning(bytes: &[u8], length: usize) -> Bytes {
    Bytes::copy_from_slice(&bytes[..bytes.len().min(length)])
}
