//! Slows down a burst of large puts and transactions, which the queue before the log would have to refuse.
//!
//! A write that exceeds the first window of its stream waits twice. Until its connection has room, the client may not
//! send the rest: clients send all their streams in turns, so a whole burst would be incomplete at once. When it has
//! arrived, it waits until the port has room. A client that sends slowly thus holds up only its own connection.

use std::future::pending;
use std::sync::Arc;

use rpc::Caller;
use rpc::api::errors;
use rpc::api::status::Status;
use rpc::budget::Reservation;
use rpc::fair_queue::{Bounds, ClientName, Cost, FairQueue, Units};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::connection::Connection;

/// Sizes count in these units.
const UNIT_BYTES: usize = 64 << 10;

/// The bounds of one port.
#[derive(Debug)]
pub struct LargeWrites {
    connection_units: u32,
    served: FairQueue,
}

impl LargeWrites {
    /// Creates the bounds of a port that holds `partial_bytes` of incomplete requests. The queue before the log holds a
    /// quarter of that by default, and large writes fill at most half of it.
    pub fn new(partial_bytes: usize) -> Self {
        let units = (partial_bytes / 8 / UNIT_BYTES).max(2);
        // The memory of the writes that wait is reserved, so the queue needs no bound of its own.
        let bounds = Bounds { units, calls_max: usize::MAX, bytes_max: usize::MAX };
        Self {
            connection_units: u32::try_from(units / 2).unwrap_or(u32::MAX),
            served: FairQueue::in_flight(bounds),
        }
    }

    /// Creates the semaphore that bounds the large writes of one connection.
    pub(super) fn connection_room(&self) -> Arc<Semaphore> {
        Arc::new(Semaphore::new(self.connection_units as usize))
    }
}

/// A large write, until it is answered.
#[derive(Debug)]
pub struct LargeWrite {
    connection: Connection,
    room: OwnedSemaphorePermit,
    cost: Cost,
    /// Held from its arrival until its turn.
    memory: Option<Reservation>,
    turn: Option<Units>,
}

impl LargeWrite {
    /// Waits until `connection` has room for a write of at most so many bytes.
    pub async fn begin(connection: Connection, bytes: usize) -> Self {
        let cost = Cost { units: bytes.div_ceil(UNIT_BYTES), bytes };
        let units_max = connection.requests().large_writes().connection_units;
        let units = u32::try_from(cost.units).unwrap_or(u32::MAX).min(units_max);
        let room = connection.room_for_large_writes().acquire_many_owned(units).await;
        let room = room.expect("the semaphore is never closed");
        Self { connection, room, cost, memory: None, turn: None }
    }

    /// Notes its size after decompression. Takes its turn, or else reserves its memory for the wait.
    pub fn arrived(&mut self, bytes: usize) -> Result<(), Status> {
        self.cost = Cost { units: bytes.div_ceil(UNIT_BYTES), bytes };
        // A compressed write has taken the room of the largest message.
        drop(self.room.split(self.room.num_permits().saturating_sub(self.cost.units)));
        let requests = self.connection.requests();
        self.turn = requests.large_writes().served.try_take(self.cost.units);
        if self.turn.is_none() {
            let memory = requests.budget().try_reserve(bytes);
            self.memory = Some(memory.ok_or(errors::TOO_MANY_INCOMPLETE)?);
        }
        Ok(())
    }

    /// Waits until the port has room for it. Only the client's deadline limits that.
    pub async fn wait_for_turn(&mut self, caller: &Caller) -> Result<(), Status> {
        if self.turn.is_none() {
            let queue = &self.connection.requests().large_writes().served;
            let turn = queue.take(ClientName::of(caller), caller.client(), self.cost, pending());
            self.turn = Some(turn.await?);
            self.memory = None;
        }
        Ok(())
    }
}
