//! Seeds with zones, an arbiter and replicas.
//!
//! Each first runs [`crate::world`] with all its checkers: two sites and an arbiter, a distant replica that gets half of the
//! calls, and the loss of zones among the faults. Then a drill loses a site at the worst moment, and at last the whole region.

mod drill;

use std::time::Duration;

pub use drill::{Counts, run};
use node::{Config, MemberRole, Site};

use crate::lasting::Plan;
use crate::rng::Rng;
use crate::scenario::{self, Fault, Scenario};

/// Returns whether `seed` has sites.
pub fn is_in(seed: u64) -> bool {
    Plan::of(seed).is_none() && !crate::repair::is_in(seed) && Rng::new(seed).fork(21).chance(10)
}

/// Returns the scenario of such a seed.
pub(crate) fn scenario(seed: u64) -> Scenario {
    let (mut rng, mut scenario) = (Rng::new(seed).fork(22), Scenario::new(seed));
    let voters = rng.pick(&[3, 3, 5]);
    scenario.configs =
        (1..=voters).map(|number| voter(&scenario.configs[0], number, voters)).collect();
    for _ in 0..2 {
        let fault =
            Fault::LoseZone { is_cut_off: rng.chance(50), time: rng.micros(500_000..8_000_000) };
        scenario.faults.insert(rng.index(scenario.faults.len() + 1), fault);
    }
    // The only change adds the replica. It is refused until the voters have been connected for a while.
    Scenario { changes: 1000, admins: 1, ..scenario }
}

/// The last voter is the arbiter.
fn voter(base: &Config, number: u64, voters: u64) -> Config {
    let mut config = scenario::for_member(base, number, voters);
    config.site.zone = if number.is_multiple_of(2) { "west" } else { "east" }.into();
    if number == voters {
        config.site = Site { zone: "office".to_owned(), role: MemberRole::Arbiter };
        config.health.priority = 0;
    }
    config
}

pub(crate) fn replica(config: Config) -> Config {
    Config { site: Site { zone: "asia".to_owned(), role: MemberRole::Replica }, ..config }
}

/// Returns the time that a message needs between two zones.
pub(crate) fn distance(from: &Site, to: &Site) -> Duration {
    let from_center = |site: &Site| match site.role {
        MemberRole::Ordinary => 1,
        MemberRole::Arbiter => 10,
        MemberRole::Replica => 75,
    };
    Duration::from_millis(if from.zone == to.zone {
        0
    } else {
        from_center(from).max(from_center(to))
    })
}
