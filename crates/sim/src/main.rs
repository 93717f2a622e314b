//! Runs seeds of the simulator.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::num::NonZero;
use std::ops::Range;

use anyhow::{Context as _, Result, bail};
use clap::{Parser, Subcommand, ValueEnum};
use parking_lot::Mutex;
use sim::lasting::Plan;
use sim::recovery::Drill;
use sim::runner::{Run, replay, run_seed, run_seeds, smoke};
use sim::scenario::Scenario;

#[cfg(feature = "planted-faults")]
use sim::fault_injection;

/// The server's allocator. With the system's, a fifth of a run's time goes to allocation.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Seeds of the smoke test.
const SMOKE_SEEDS: Range<u64> = 0..20;

#[derive(Debug, Parser)]
#[command(about = "Runs whole members in a simulated world")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs a few seeds, each twice.
    Smoke,
    /// Runs many seeds.
    Run {
        /// The range of seeds, A..B.
        #[arg(long, value_parser = seeds)]
        seeds: Range<u64>,
        /// Skips the seeds without this in their scenario. May be repeated.
        #[arg(long)]
        with: Vec<Feature>,
        /// Number of threads.
        #[arg(long, default_value = "2")]
        jobs: NonZero<usize>,
        /// Also prints for each seed a checksum of everything that its members wrote to their
        /// disks. Equal checksums before and after a change of the code show that behavior has not
        /// changed.
        #[arg(long)]
        digest: bool,
    },
    /// Runs one seed and prints its trace.
    Replay {
        /// The seed.
        seed: u64,
    },
    /// Runs seeds with each deliberate bug until one fails.
    #[cfg(feature = "planted-faults")]
    Planted {
        /// Maximum number of seeds for each bug.
        #[arg(long, default_value = "2000")]
        seeds_max: u64,
        /// Only bugs whose name contains this text.
        #[arg(long, default_value = "")]
        name: String,
    },
}

/// What only some scenarios have.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Feature {
    /// Several members from the start.
    Cluster,
    /// Clients of the v2 API.
    V2,
    /// A restore, or a member that returns with an old disk.
    Recovery,
    /// A fault that lasts.
    Lasting,
    /// Damage that members repair by themselves.
    Repair,
    /// Zones, an arbiter, replicas and a promotion.
    Sites,
    /// An operator who makes mistakes.
    Operator,
}

impl Feature {
    fn is_in(self, seed: u64) -> bool {
        let (scenario, is_lasting) = (Scenario::new(seed), Plan::of(seed).is_some());
        match self {
            Self::Operator => sim::operator::is_in(seed),
            Self::Repair => sim::repair::is_in(seed),
            Self::Sites => sim::sites::is_in(seed),
            Self::Cluster if sim::sites::is_in(seed) => true,
            Self::Recovery if sim::sites::is_in(seed) => false,
            _ if sim::repair::is_in(seed) || sim::operator::is_in(seed) => false,
            Self::Cluster => is_lasting || scenario.configs.len() > 1,
            Self::V2 => scenario.v2.clients > 0,
            Self::Recovery => !is_lasting && Drill::of(seed).is_some(),
            Self::Lasting => is_lasting,
        }
    }
}

fn seeds(text: &str) -> Result<Range<u64>> {
    let (start, end) = text.split_once("..").context("a range of seeds looks like 0..1000")?;
    Ok(start.parse()?..end.parse()?)
}

fn main() -> Result<()> {
    let mut out = std::io::stdout();
    match Arguments::parse().command {
        Command::Smoke => {
            smoke(SMOKE_SEEDS)?;
            writeln!(out, "{} seeds, each run twice: equal and good", SMOKE_SEEDS.end)?;
            Ok(())
        }
        Command::Run { seeds, with, jobs, digest } => {
            let chosen = seeds.filter(|seed| with.iter().all(|feature| feature.is_in(*seed)));
            run_many(chosen, jobs, digest)
        }
        Command::Replay { seed } => {
            let run = run_seed(seed, true);
            out.write_all(run.trace.as_bytes())?;
            writeln!(out, "{:#?}", run.result)?;
            if run.result.is_err() {
                bail!("seed {seed} fails");
            }
            Ok(())
        }
        #[cfg(feature = "planted-faults")]
        Command::Planted { seeds_max, name } => run_planted(seeds_max, &name),
    }
}

#[cfg(feature = "planted-faults")]
fn run_planted(seeds_max: u64, name: &str) -> Result<()> {
    // Panics caused by a deliberate bug are reported as violations.
    std::panic::set_hook(Box::new(|_| {}));
    let faults = fault_injection::all().filter(|fault| format!("{fault:?}").contains(name));
    let faults = Mutex::new(faults);
    let next = || faults.lock().next();
    let search = || -> Result<usize> {
        let (mut out, mut missed) = (std::io::stdout(), 0);
        while let Some(fault) = next() {
            if let Some((seed, violation)) = fault_injection::find(fault, seeds_max) {
                writeln!(out, "{fault:?}: found by seed {seed}: {violation}")?;
            } else {
                missed += 1;
                writeln!(out, "{fault:?}: NOT FOUND by {seeds_max} seeds")?;
            }
        }
        Ok(missed)
    };
    // A fault is planted for one thread only.
    let missed = std::thread::scope(|scope| -> Result<usize> {
        let other = scope.spawn(search);
        Ok(search()? + other.join().expect("runs catch their panics")?)
    })?;
    if missed > 0 {
        bail!("{missed} planted faults were not found");
    }
    Ok(())
}

/// The results of many runs.
#[derive(Debug, Default)]
struct Total {
    runs: u64,
    runs_with_v2: u64,
    runs_with_recovery: u64,
    failed: Vec<u64>,
    calls: Calls,
    faults: Faults,
    installed: u64,
    read_back: u64,
    damage: Damage,
    /// In the clusters with authentication.
    auth: sim::auth::Counts,
    /// In the clusters with a noisy client.
    noise: sim::noise::Counts,
    /// In the clusters with limits.
    tenants: sim::tenants::Counts,
    /// In the clusters with damage.
    repairs: sim::repair::Counts,
    sites: sim::sites::Counts,
    operator: sim::operator::Counts,
    /// Simulated time.
    hours: f64,
}

#[derive(Debug, Default)]
struct Calls {
    answered: u64,
    unknown: u64,
    repeated: u64,
}

/// Processes that a fault has ended.
#[derive(Debug, Default)]
struct Faults {
    all: u64,
    /// Between two slices of an entry.
    within_entries: u64,
}

/// Runs in which a file was damaged, and those in which the member noticed it.
#[derive(Debug, Default)]
struct Damage {
    planted: u64,
    found: u64,
}

impl Total {
    fn add(&mut self, run: Run) -> std::io::Result<()> {
        self.runs += 1;
        self.runs_with_v2 += u64::from(Feature::V2.is_in(run.seed));
        self.runs_with_recovery += u64::from(Feature::Recovery.is_in(run.seed));
        for (name, count) in run.operator {
            *self.operator.entry(name).or_default() += count;
        }
        match run.result {
            Ok(summary) => {
                self.calls.answered += summary.counts.answered;
                self.calls.unknown += summary.counts.unknown;
                self.calls.repeated += summary.counts.repeated;
                self.faults.all += u64::from(summary.faults);
                self.faults.within_entries += u64::from(summary.crashes_within_entries);
                self.installed += summary.installed;
                self.read_back += summary.read_back;
                self.damage.planted += u64::from(summary.damage_found.is_some());
                self.damage.found += u64::from(summary.damage_found == Some(true));
                self.auth.add(summary.auth);
                self.noise.add(summary.noise);
                self.tenants.add(summary.tenants);
                self.repairs.add(summary.repairs);
                self.sites.add(summary.sites);
                self.hours += summary.time.as_secs_f64() / 3600.0;
                Ok(())
            }
            Err(violation) => {
                self.failed.push(run.seed);
                let mut out = std::io::stdout().lock();
                writeln!(out, "seed {} FAILED: {violation}\n  {}", run.seed, replay(run.seed))
            }
        }
    }
}

fn run_many(
    seeds: impl Iterator<Item = u64> + Send,
    jobs: NonZero<usize>,
    prints_digests: bool,
) -> Result<()> {
    let total = Mutex::new(Total::default());
    let digests = Mutex::new(BTreeMap::new());
    // If the output cannot be written, stop.
    run_seeds(seeds, jobs, &|run| {
        digests.lock().insert(run.seed, run.disk_digest);
        total.lock().add(run).is_ok()
    });
    if prints_digests {
        for (seed, digest) in digests.into_inner() {
            writeln!(std::io::stdout(), "{seed} {digest:016x}")?;
        }
    }
    let total = total.into_inner();
    writeln!(std::io::stdout(), "{total:#?}")?;
    if total.failed.is_empty() { Ok(()) } else { bail!("{} seeds failed", total.failed.len()) }
}
