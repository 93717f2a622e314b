//! Sets the gate of the client port from the member's state.

use std::convert::Infallible;
use std::time::Duration;

use node::{SharedStatus, Shedding};
use port::system::gate::{Access, Gate};
use tokio::time::{Instant, timeout_at};

use crate::client_port::ClientPort;
use crate::config::Exit;
use crate::runtime::services::MemberAccess;

/// How long an ordinary start may take. Meanwhile probes wait too, as with etcd: scripts probe right after they start a member.
pub(crate) const QUIET_START: Duration = Duration::from_secs(7);
/// The time without a leader after which a replica opens its port to the commands of a promotion.
const STANDBY_WAIT: Duration = Duration::from_secs(1);

/// Waits until the member has a leader and has published itself through the log. From then on even its serializable
/// reads include all writes that were acknowledged before the start. Also waits for an initial root.
///
/// Calls `accept` if the port has to take connections before that.
pub(crate) async fn until_ready(
    gate: &Gate,
    access: &MemberAccess,
    port: &ClientPort,
    mut accept: impl FnMut() -> Result<(), Exit>,
) -> Result<(), Exit> {
    let member = &access.handles;
    let (status, began) = (&member.status, Instant::now());
    loop {
        let (change, waited) = (status.next_change(), began.elapsed());
        let awaits_root = access.options.auth.awaits_root(member.reader.auth());
        if status.leader() != 0 && status.is_announced() && !awaits_root {
            return Ok(());
        }
        let membership = member.reader.membership();
        // A member that does not know itself yet may not know the users either.
        let can_report = membership.member(status.member()).is_some();
        if status.standby().is_some() {
            // Its services refuse other calls until it is ready.
            if status.leader() == 0 && waited >= STANDBY_WAIT {
                gate.set(Access::Open);
            }
            if gate.access() == Access::Open || !port.is_closed() {
                accept()?;
            }
        } else if status.is_rejoining(&membership) {
            gate.set(Access::Down);
            if port.serves_probes {
                accept()?;
            } else {
                port.close();
            }
        } else if can_report && waited >= QUIET_START {
            accept()?;
        }
        match [STANDBY_WAIT, QUIET_START].into_iter().find(|time| waited < *time) {
            Some(time) => _ = timeout_at(began + time, change).await,
            None => change.await,
        }
    }
}

/// Keeps the gate of a ready member in step with its shedding.
pub(crate) async fn follow(gate: &Gate, status: &SharedStatus) -> Infallible {
    loop {
        let shedding = status.shedding();
        let has_changed = || status.shedding() != shedding;
        gate.set(if shedding == Some(Shedding::Stalled) { Access::Stalled } else { Access::Open });
        if shedding == Some(Shedding::CutOff) {
            // Without the leader, no lease can be renewed here. But a balancer would repeat the
            // writes that are open on a connection when it closes.
            status.until(|| status.pending_proposals() == 0 || has_changed()).await;
            if !has_changed() {
                gate.close_connections();
            }
        }
        status.until(has_changed).await;
    }
}
