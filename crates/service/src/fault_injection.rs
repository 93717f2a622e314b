//! Deliberate faults that the simulator has to find. Compiled only with the feature `planted-faults`, and disabled until a run
//! enables one for its thread.

use std::cell::Cell;

/// A fault that can be planted in the services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Planted {
    /// A session whose key is gone gets a lock or an election when its turn comes.
    TurnWithoutKey,
    /// A session gets its turn although its key was created again behind others.
    TurnWithLaterKey,
    /// A transaction that only compares is answered from local state.
    LocalCompares,
    /// A call that ends removes its session's key, even if another call has created it.
    RemovalOfAnyKey,
    /// A call that is canceled while it enters a queue leaves its key there.
    ForgottenKey,
    /// A node of the v2 API is created although its directory is gone.
    NodeWithoutDirectory,
    /// A change of the v2 API is refused because of old local state.
    OldRefusal,
    /// Clients of the v2 API that wait do not learn of the end of a TTL.
    SilentExpiry,
    /// A signed token outlives the password of its user.
    OldSignedToken,
    /// Events are delivered before the rights of their watchers are checked again.
    LateRevocation,
    /// A member that lags behind checks changes of the cluster against the users that it knows.
    StaleUsers,
    /// Clients of v3 see the keys of the v2 API, whatever its users may do.
    VisibleNodes,
    /// Waiting calls pass in the order of their arrival, whoever has sent them.
    UnfairQueues,
}

thread_local! {
    static PLANTED: Cell<Option<Planted>> = const { Cell::new(None) };
}

/// Enables a fault for this thread, or disables all.
pub fn plant(fault: Option<Planted>) {
    PLANTED.set(fault);
}

/// Returns whether `fault` is enabled.
pub(crate) fn is_planted(fault: Planted) -> bool {
    PLANTED.get() == Some(fault)
}
