//! Runs one or many seeds.

use std::any::Any;
use std::num::NonZero;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use parking_lot::Mutex;

use crate::check::Violation;
use crate::lasting::Plan;
use crate::recovery::Drill;
use crate::world::{Summary, World};
use crate::{auth, noise, operator, repair, sites, tenants};

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// Its seed.
    pub seed: u64,
    /// A summary, or the violation that was found.
    pub result: Result<Summary, Violation>,
    /// What the operator has done, if the seed has one.
    pub operator: operator::Counts,
    /// The trace, if it was requested.
    pub trace: String,
    /// A checksum of all names, lengths and bytes that the members wrote to their disks. A change
    /// of the code that keeps behavior keeps it, too.
    pub disk_digest: u64,
}

/// Runs one seed. A panic of a member counts as a violation (except in the `release` profile, where
/// panics abort).
pub fn run_seed(seed: u64, keeps_trace: bool) -> Run {
    let mut world = World::new(seed, keeps_trace);
    let mut counts = operator::Counts::new();
    let run = || {
        if operator::is_in(seed) {
            counts = operator::run(seed, &mut world.trace)?;
            return Ok(Summary::default());
        }
        if repair::is_in(seed) {
            return Ok(Summary {
                repairs: repair::run(seed, &mut world.trace)?,
                ..Summary::default()
            });
        }
        let mut summary = world.run()?;
        if sites::is_in(seed) {
            summary.sites = sites::run(seed, &mut world.trace)?;
            return Ok(summary);
        }
        // A run with a lasting fault takes as long as all of the following.
        if Plan::of(seed).is_some() {
            return Ok(summary);
        }
        Drill::of(seed).map_or(Ok(()), |drill| drill.run(seed, &mut world.trace))?;
        summary.auth = auth::run(seed, &mut world.trace)?;
        summary.noise = noise::run(seed, &mut world.trace)?;
        summary.tenants = tenants::run(seed, &mut world.trace)?;
        Ok(summary)
    };
    let result = catch_unwind(AssertUnwindSafe(run))
        .unwrap_or_else(|panic| Err(Violation(format!("panic: {}", message(&*panic)))));
    Run {
        seed,
        result,
        operator: counts,
        trace: std::mem::take(&mut world.trace).into_text(),
        disk_digest: world.disk_digest(),
    }
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("without a message")
}

/// Runs `seeds` on `jobs` threads, each until none is left or `report` returns false. Results are
/// reported as runs end; each one depends only on its seed.
pub fn run_seeds(
    seeds: impl Iterator<Item = u64> + Send,
    jobs: NonZero<usize>,
    report: &(impl Fn(Run) -> bool + Sync),
) {
    let seeds = Mutex::new(seeds);
    let next = || seeds.lock().next();
    // The threads share only the next seed.
    thread::scope(|scope| {
        for _ in 0..jobs.get() {
            scope.spawn(|| std::iter::from_fn(next).all(|seed| report(run_seed(seed, false))));
        }
    });
}

/// Runs each of `seeds` twice. Both runs must succeed, with identical traces.
pub fn smoke(seeds: Range<u64>) -> Result<(), Violation> {
    for seed in seeds {
        let [first, second] = [run_seed(seed, true), run_seed(seed, true)];
        let broken = |what: String| Violation(format!("seed {seed}: {what}; {}", replay(seed)));
        if let Err(violation) = first.result {
            return Err(broken(violation.0));
        }
        let mut lines = first.trace.lines().zip(second.trace.lines());
        if let Some((one, other)) = lines.find(|(one, other)| one != other) {
            return Err(broken(format!("two runs differ:\n{one}\n{other}")));
        }
        if first.trace != second.trace {
            return Err(broken("one of two runs ends earlier".to_owned()));
        }
    }
    Ok(())
}

/// Returns a hint on how to repeat the run of a seed.
pub fn replay(seed: u64) -> String {
    format!("replay it with: cargo run --profile sim -p quorate-sim -- replay {seed}")
}
