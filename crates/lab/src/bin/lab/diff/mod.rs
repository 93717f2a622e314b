//! `diff`: the same requests to the real etcd and to our binary, and every answer compared.
//!
//! Each seed starts both servers afresh, with the same name, token and advertised URLs so that all ids are equal, and
//! sends both the same random sequence. A difference ends its seed and is printed with all it takes to repeat it.

mod access;
mod compare;
pub(crate) mod gateway;
mod generate;
mod known;
mod lock_again;
mod member;
mod method;
mod namespace;
mod rephrase;
mod replica;
mod seed;
mod users;
mod v2;
mod watches;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use clap::builder::BoolishValueParser;
use lab::proxy::Through;
use lab::workspace;

use seed::{Plan, Tally};

#[derive(clap::Parser)]
pub(crate) struct Options {
    /// Omitted for --v2 with --through, which compares the proxy with its own member while authentication is switched on and off.
    #[arg(long, value_parser = binary, required_unless_present_all = ["v2", "is_shared"])]
    reference: Option<PathBuf>,
    #[arg(long, value_parser = binary)]
    subject: PathBuf,
    #[arg(long, default_value = "0..10", value_parser = seeds)]
    seeds: Range<u64>,
    #[arg(long, default_value_t = 10_000)]
    steps: usize,
    #[arg(long, default_value_t = 10)]
    gateway_every: usize,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    jobs: u32,
    /// With authentication enabled, as several users.
    #[arg(long, num_args = 0..=1, value_name = "yes", value_parser = BoolishValueParser::new())]
    users: bool,
    /// The v2 API. The reference is an etcd 2.0 or 3.5.
    #[arg(long, num_args = 0..=1, value_name = "yes", value_parser = BoolishValueParser::new())]
    v2: bool,
    /// The subject is a replica, beside one voter of this binary.
    #[arg(long, value_parser = binary, conflicts_with = "is_shared")]
    voters: Option<PathBuf>,
    #[command(flatten)]
    through: Option<Through>,
}

/// What a seed has counted, and whether it found a difference.
type Outcome = (Tally, Result<()>);

/// Compares, says what it found, and fails when anything differed.
pub(crate) fn run(options: &Options) -> Result<()> {
    options.check()?;
    let started = Instant::now();
    let (total, differences) = run_seeds(options);
    summarize(&total);
    let seconds = started.elapsed().as_secs_f64();
    let seeds = options.seeds.end - options.seeds.start;
    workspace::say(&format!(
        "{seeds} seeds, {} requests in {seconds:.0} s ({:.0}/s): {differences} seeds differ",
        total.steps,
        f64::from(u32::try_from(total.steps).unwrap_or(u32::MAX)) / seconds
    ));
    if differences > 0 {
        bail!("{differences} of {seeds} seeds differ");
    }
    Ok(())
}

/// Shares the seeds among threads; says every difference when it is found.
fn run_seeds(options: &Options) -> (Tally, usize) {
    let next = AtomicU64::new(options.seeds.start);
    let (sender, receiver) = mpsc::channel();
    let mut total = Tally::default();
    let mut differences = 0;
    std::thread::scope(|scope| {
        for _ in 0..options.jobs {
            let (sender, next) = (sender.clone(), &next);
            scope.spawn(move || work(options, next, &sender));
        }
        drop(sender);
        for (tally, result) in receiver {
            total.add(&tally);
            if let Err(difference) = result {
                differences += 1;
                workspace::say(&format!("DIFFERENCE {difference:#}\n"));
            }
        }
    });
    (total, differences)
}

/// Runs one seed after the other until none is left.
fn work(options: &Options, next: &AtomicU64, outcomes: &mpsc::Sender<Outcome>) {
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        let is_over = seed >= options.seeds.end;
        if is_over || outcomes.send(run_seed(options, seed)).is_err() {
            return;
        }
    }
}

fn run_seed(options: &Options, seed: u64) -> Outcome {
    let plan = Plan {
        reference: options.reference.as_ref().unwrap_or(&options.subject),
        subject: &options.subject,
        steps: options.steps,
        gateway_every: if options.through.is_some() { 0 } else { options.gateway_every },
        through: options.through.as_ref(),
        voters: options.voters.as_deref(),
    };
    let mut tally = Tally::default();
    let result = if options.v2 && options.through.is_some() {
        workspace::block_on(access::run(plan, seed, &mut tally))
    } else if options.v2 {
        workspace::block_on(v2::run(plan, seed, &mut tally))
    } else if options.users {
        workspace::block_on(users::run(plan, seed, &mut tally))
    } else {
        workspace::block_on(seed::run(plan, seed, &mut tally))
    };
    (tally, result)
}

fn summarize(total: &Tally) {
    for ((method, code), count) in &total.answers {
        workspace::say(&format!("{count:>9}  {method}, code {code}"));
    }
    for (known, count) in known::KNOWN.iter().zip(total.known) {
        workspace::say(&format!("{count:>9}  known difference: {}: {}", known.name, known.reason));
    }
}

impl Options {
    fn check(&self) -> Result<()> {
        let Some(Through { is_shared, namespace }) = &self.through else { return Ok(()) };
        if self.v2 {
            let is_plain = self.reference.is_none() && namespace.is_empty() && !self.users;
            ensure!(is_plain, "--v2 with --through takes no --reference, --namespace or --users");
        } else {
            ensure!(self.reference.is_some(), "--reference is required");
        }
        // Users share no watches, and their permissions name keys with the prefix.
        if self.users && (*is_shared || !namespace.is_empty()) {
            bail!("with --users, the proxy has to be `relayed` without a namespace");
        }
        Ok(())
    }
}

fn seeds(text: &str) -> Result<Range<u64>> {
    let (first, end) = text.split_once("..").context("expected a range like 0..10")?;
    let seeds: Range<u64> = first.parse()?..end.parse()?;
    ensure!(!seeds.is_empty(), "the range is empty");
    Ok(seeds)
}

fn binary(path: &str) -> Result<PathBuf> {
    Path::new(path).canonicalize().with_context(|| format!("binary {path}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn the_command_line_needs_both_binaries_and_at_least_one_seed() {
        let both = ["diff", "--reference", "/bin/sh", "--subject", "/bin/sh"];
        let parse = |more: &[&str]| Options::try_parse_from([&both[..], more].concat());
        let options = parse(&["--seeds", "3..7", "--steps", "5"]).unwrap();
        assert_eq!((options.seeds, options.steps, options.gateway_every), (3..7, 5, 10));
        assert!(Options::try_parse_from(&both[..3]).is_err());
        assert!(parse(&["--seeds", "7..7"]).is_err());
        assert!(parse(&["--jobs", "0"]).is_err());
        assert!(parse(&["--voters", "/bin/sh", "--through", "shared"]).is_err());
        assert!(parse(&["--steps"]).is_err());
        assert!(parse(&["--no-such-flag", "1"]).is_err());
    }
}
