//! Sets the gate of the client port from the member's state.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use node::SharedStatus;
use port::system::gate::{Access, Gate};
use service::MemberHandles;
use tokio::time::sleep;

/// Time between two checks whether the member is ready.
const READY_POLL: Duration = Duration::from_millis(2);
/// Time between two checks of a member that is down, or may soon be.
const SICK_POLL: Duration = Duration::from_millis(20);
/// The same for a healthy member, which needs several seconds to get there.
const HEALTHY_POLL: Duration = Duration::from_secs(1);

/// How long an ordinary start may take. Meanwhile probes wait too, as with etcd: scripts probe right after they start a member.
pub(crate) const QUIET_START: Duration = Duration::from_secs(7);
/// The time without a leader after which a replica opens its port to the commands of a promotion.
const STANDBY_WAIT: Duration = Duration::from_secs(1);

/// Waits until the member has a leader and has published itself through the log. From then on even its serializable
/// reads include all writes that were acknowledged before the start.
///
/// Calls `accept` if the port has to take connections before that.
pub(crate) async fn until_ready(gate: &Gate, member: &MemberHandles, mut accept: impl FnMut()) {
    let (status, began) = (&member.status, Instant::now());
    while status.leader() == 0 || !status.is_announced() {
        let membership = member.reader.membership();
        // A member that does not know itself yet may not know the users either.
        let can_report = membership.member(status.member()).is_some();
        if status.standby().is_some() {
            // Its services refuse other calls until it is ready.
            if status.leader() == 0 && began.elapsed() >= STANDBY_WAIT {
                gate.set(Access::Open);
            }
            accept();
        } else if status.is_rejoining(&membership) {
            gate.set(Access::Down);
            accept();
        } else if can_report && began.elapsed() >= QUIET_START {
            accept();
        }
        sleep(READY_POLL).await;
    }
}

/// Opens the gate of a ready member, and closes it while the member sheds its clients.
pub(crate) async fn follow(gate: &Gate, status: &SharedStatus) -> Infallible {
    let mut was_shedding = false;
    loop {
        let health = status.health();
        let is_down = health.shedding.is_some() && !status.is_cut_off_replica();
        gate.set(if is_down { Access::Down } else { Access::Open });
        if health.shedding.is_some() && !was_shedding {
            gate.close_connections();
        }
        was_shedding = health.shedding.is_some();
        sleep(if health.impairment.is_some() { SICK_POLL } else { HEALTHY_POLL }).await;
    }
}
