//! Watching keys: each watcher gets every change once, in order, and whole revisions at a time.
//!
//! Each serving thread owns a [`Hub`] with the watch streams of its connections. The machine makes
//! one shared [`EventBatch`] of applied changes; every hub gets it and finds the watchers of each
//! key with an index. A watcher that starts at an old revision, or whose client reads too slowly,
//! reads history instead, in bounded pieces ([`CatchUp`], which runs on any thread), until it has
//! caught up. So the queue of a stream is bounded, and no event is lost.
//!
//! Nor does a queue grow with one revision: of very many events it has only the position
//! ([`LongEvents`]), and they are read page by page while they are sent.
//!
//! A watcher that reads history pins it, unless it asked for a revision that was compacted already.
//! So a compaction cancels a watcher that is behind only when its pin expires.
//!
//! As in etcd, a *synced* watcher waits for new events, and an *unsynced* one has to read history
//! first. A *stalled* one (etcd: victim) waits for room in its stream's queue.

mod answer;
mod catch_up;
mod deliver;
mod future_start;
mod history;
mod hub;
mod index;
mod interval;
mod long;
mod narrow;
mod pieces;
mod reader;
mod span;
mod watcher;

#[cfg(test)]
mod tests;

pub use crate::mvcc::event::{Event, EventBatch, EventKind, Omitted};
pub use answer::{Answer, Body, Delivered, Events, Header, NO_WATCH, Part, Refused};
pub use catch_up::{CatchUp, CatchUpDone};
pub use future_start::FutureStart;
pub use history::{History, HistoryBounds, HistoryPiece};
pub use hub::{Hub, Options, Stats, StreamId, StreamStats};
pub use long::{EventPager, LongEvents};
