//! Runs the rules on all short sequences of an operator's steps, and on random longer ones.
//!
//! Each sequence runs twice: on this crate's real functions, and on a model of etcd.
//! After each step the members act until nothing changes, and clients write
//! wherever they can. `docs/internals/evidence.md` has the results, and what the world lacks.

#![expect(clippy::disallowed_types, reason = "the hash tables are never iterated")]

mod cases;
mod checks;
mod current;
mod evidence;
mod members;
mod questions;
mod raft;
mod setups;
mod steps;
mod ways_out;
mod world;

use std::collections::BTreeMap;
use std::hash::BuildHasher as _;

use hashbrown::{DefaultHashBuilder, HashSet};

use self::checks::Fault;
use self::setups::{Family, Pair, SETUPS, Setup};
use self::steps::Step;
use self::world::{Build, World};
use crate::AutoRepair;

const WALK_STEPS: usize = 8;
/// Begins the name of an ending that fails the test.
const VIOLATION: &str = "VIOLATION";

#[expect(clippy::disallowed_methods, reason = "it selects the size of a test")]
fn is_full_size() -> bool {
    std::env::var("QUORATE_TEST_SIZE").is_ok_and(|size| size == "full")
}

#[test]
fn no_short_sequence_splits_a_cluster_or_loses_a_write() {
    let depth = if is_full_size() { 3 } else { 2 };
    search(|search| search.explore(depth));
}

#[test]
fn no_random_sequence_splits_a_cluster_or_loses_a_write() {
    let count = if is_full_size() { 5000 } else { 200 };
    search(|search| search.walk(count));
}

/// How often one kind of ending has come up.
#[derive(Debug, Default)]
struct Tally {
    count: u64,
    /// The shortest sequence.
    example: String,
    example_steps: usize,
}

struct Search<'a> {
    setup: Setup,
    mode: AutoRepair,
    tallies: &'a mut BTreeMap<(Family, Build, String), Tally>,
}

fn search(run: impl Fn(&mut Search<'_>)) {
    let mut tallies = BTreeMap::new();
    for setup in SETUPS {
        for mode in [AutoRepair::Off, AutoRepair::Data, AutoRepair::Full] {
            run(&mut Search { setup, mode, tallies: &mut tallies });
            questions::forget();
        }
    }
    for ((family, build, kind), Tally { count, example, .. }) in &tallies {
        println!("{family:?} {build:?} {kind}: {count} [{example}]");
    }
    assert!(!tallies.keys().any(|(_, _, kind)| kind.starts_with(VIOLATION)));
    let splits = (Family::Voters, Build::Etcd, "Split".to_owned());
    assert!(tallies.contains_key(&splits), "the search misses the known splits of etcd");
}

impl Search<'_> {
    /// Visits each state once, breadth first.
    fn explore(&mut self, depth: usize) {
        let (steps, hasher, mut seen) =
            (self.setup.steps(), DefaultHashBuilder::default(), HashSet::new());
        let mut queue =
            std::collections::VecDeque::from([(self.setup.begin(self.mode), Vec::new())]);
        while let Some((from, path)) = queue.pop_front() {
            for step in &steps {
                let mut pair = from;
                if !pair.take(*step) || !seen.insert(hasher.hash_one(pair)) {
                    continue;
                }
                let path = [&path[..], &[*step]].concat();
                self.check(&pair, &path);
                if path.len() < depth {
                    queue.push_back((pair, path));
                }
            }
        }
    }

    fn walk(&mut self, count: usize) {
        let (steps, first) = (self.setup.steps(), self.setup.begin(self.mode));
        // A xorshift generator, with another seed for each setup.
        let mut random = self
            .setup
            .name
            .bytes()
            .fold(self.mode as usize, |sum, it| sum.rotate_left(7) ^ usize::from(it));
        for _ in 0..count {
            let (mut pair, mut path) = (first, Vec::new());
            while path.len() < WALK_STEPS {
                random ^= random << 13;
                random ^= random >> 7;
                random ^= random << 17;
                let step = steps[random % steps.len()];
                path.extend(pair.take(step).then_some(step));
            }
            self.check(&pair, &path);
        }
    }

    fn check(&mut self, pair: &Pair, path: &[Step]) {
        let mut worlds = pair.worlds;
        let [of_etcd, ending] = worlds.each_mut().map(World::finish);
        let [_, world] = &worlds;
        let is_uniform = self.setup.family != Family::Mixed;
        self.count(Build::Current, "all endings".to_owned(), path);
        for fault in &of_etcd.faults {
            self.count(Build::Etcd, format!("{fault:?}"), path);
        }
        for fault in &ending.faults {
            let kind = match world.excuse_for(*fault) {
                Some(start) => format!("{fault:?} after {start:?}"),
                None if is_uniform || matches!(fault, Fault::Ignored(_)) => {
                    format!("{VIOLATION}: {fault:?}")
                }
                None => format!("{fault:?}"),
            };
            self.count(Build::Current, kind, path);
        }
        if let Some(start) = world.past.blind.filter(|_| !ending.faults.is_empty()) {
            self.count(Build::Current, format!("any fault after {start:?}"), path);
        }
        let shortfall = world.shortfall(&ending, &of_etcd);
        if let Some(cause) = shortfall.filter(|_| is_uniform && !pair.has_diverged) {
            self.count(Build::Current, format!("worse than etcd, {cause}"), path);
            if !world.has_way_out(of_etcd.serving) || !world.obeys_new_token() {
                self.count(Build::Current, format!("{VIOLATION}: no way out, {cause}"), path);
            }
        }
    }

    fn count(&mut self, build: Build, kind: String, path: &[Step]) {
        let tally = self.tallies.entry((self.setup.family, build, kind)).or_default();
        tally.count += 1;
        if tally.count == 1 || path.len() < tally.example_steps {
            let steps: Vec<String> = path.iter().map(Step::to_string).collect();
            tally.example = format!("{}/{:?}: {}", self.setup.name, self.mode, steps.join(", "));
            tally.example_steps = path.len();
        }
    }
}
