//! Runs the rules on all short sequences of an operator's steps, and on random longer ones.
//!
//! Each sequence runs three times: on this crate's real functions, and on models of etcd and of
//! release 0.10.0. After each step the members act until nothing changes, and clients write
//! wherever they can. `docs/internals/evidence.md` has the results, and what the world lacks.

#![expect(clippy::disallowed_types, reason = "the hash tables are never iterated")]

mod cases;
mod checks;
mod current;
mod former;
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

use self::setups::{Family, SETUPS, Setup, Trio};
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
        for mode in [AutoRepair::Data, AutoRepair::Full] {
            run(&mut Search { setup, mode, tallies: &mut tallies });
            questions::forget();
        }
    }
    for ((family, build, kind), Tally { count, example, .. }) in &tallies {
        println!("{family:?} {build:?} {kind}: {count} [{example}]");
    }
    assert!(!tallies.keys().any(|(_, _, kind)| kind.starts_with(VIOLATION)));
    for build in [Build::Etcd, Build::Former] {
        let splits = (Family::Voters, build, "Split".to_owned());
        assert!(tallies.contains_key(&splits), "the search misses the known splits of {build:?}");
    }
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
                let mut trio = from;
                if !trio.take(*step) || !seen.insert(hasher.hash_one(trio)) {
                    continue;
                }
                let path = [&path[..], &[*step]].concat();
                self.check(&trio, &path);
                if path.len() < depth {
                    queue.push_back((trio, path));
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
            let (mut trio, mut path) = (first, Vec::new());
            while path.len() < WALK_STEPS {
                random ^= random << 13;
                random ^= random >> 7;
                random ^= random << 17;
                let step = steps[random % steps.len()];
                path.extend(trio.take(step).then_some(step));
            }
            self.check(&trio, &path);
        }
    }

    fn check(&mut self, trio: &Trio, path: &[Step]) {
        use Build::{Current, Etcd, Former};
        let mut worlds = trio.worlds;
        let endings = worlds.each_mut().map(World::finish);
        let is_uniform = self.setup.family != Family::Mixed;
        self.count(Current, "all endings".to_owned(), path);
        for build in [Etcd, Former, Current] {
            for fault in &endings[build as usize].faults {
                self.count(build, format!("{fault:?}"), path);
                if build == Current && is_uniform && fault.is_decidable() {
                    self.count(build, format!("{VIOLATION}: {fault:?}"), path);
                }
            }
        }
        for (build, other) in [(Former, Etcd), (Current, Etcd), (Current, Former)] {
            let (world, theirs) = (&worlds[build as usize], &endings[other as usize]);
            if trio.has_diverged[build as usize] || trio.has_diverged[other as usize] {
                continue;
            }
            let Some(cause) = world.shortfall(&endings[build as usize], theirs) else { continue };
            self.count(build, format!("worse than {other:?}"), path);
            if build == Current && is_uniform {
                self.count(build, format!("worse than {other:?}, {cause}"), path);
                if !world.has_way_out(theirs.serving) || !world.obeys_new_token() {
                    self.count(build, format!("{VIOLATION}: no way out, {cause}"), path);
                }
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
