//! Memory, descriptors, threads and disk of each process after each round, and whether they keep growing.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use lab::process;
use lab::workspace;

use super::{REJOINING, REPLICA};
use crate::faults::Run;

/// Periods in the report.
const COLUMNS: usize = 8;
/// Caches and the log take half as many rounds to reach their limits.
const CHECKED_ROUNDS_MIN: usize = 90;
/// Growth by less, from the second quarter of the rounds to the last, is noise.
const GROWTH_MAX: f64 = 1.1;
/// A resource that grows by less from the third quarter to the last has reached its limit.
const LATE_GROWTH_MAX: f64 = 1.02;

/// The samples by resource and process.
#[derive(Default)]
pub(super) struct Resources(BTreeMap<(&'static str, String), Vec<f64>>);

impl Resources {
    pub(super) fn sample(&mut self, run: &Run) -> Result<()> {
        for (number, (member, pid)) in
            run.cluster.members.iter().zip(run.cluster.pids()).enumerate()
        {
            let name = if number == REPLICA { "replica" } else { &member.name };
            self.sample_process(name, pid)?;
            // Its files grow again after each rejoin, so their medians show only the order of the faults.
            if number == REJOINING {
                continue;
            }
            self.add("database, MiB", name, directory_mib(&member.data.join("member/snap"))?);
            self.add("log, MiB", name, directory_mib(&member.data.join("member/wal"))?);
        }
        self.sample_process("proxy", run.proxies[0].pid())
    }

    fn sample_process(&mut self, name: &str, pid: u32) -> Result<()> {
        self.add("memory that no file backs, MiB", name, process::status_mib(pid, "RssAnon:")?);
        for (resource, folder) in [("descriptors", "fd"), ("threads", "task")] {
            let count = std::fs::read_dir(format!("/proc/{pid}/{folder}"))?.count();
            self.add(resource, name, u32::try_from(count)?.into());
        }
        Ok(())
    }

    fn add(&mut self, resource: &'static str, name: &str, value: f64) {
        self.0.entry((resource, name.to_owned())).or_default().push(value);
    }

    fn rounds(&self) -> usize {
        self.0.values().map(Vec::len).min().unwrap_or(0)
    }

    /// Returns a table with the median of each period, and the highest sample.
    pub(super) fn markdown(&self) -> String {
        let (rounds, period) = (self.rounds(), self.rounds().div_ceil(COLUMNS).max(1));
        let ends: Vec<String> = (0..rounds)
            .step_by(period)
            .map(|first| rounds.min(first + period).to_string())
            .collect();
        let mut lines = vec![
            format!("| resource | process | until round {} | highest |", ends.join(" | ")),
            format!("|---|---{}|", "|--:".repeat(ends.len() + 1)),
        ];
        for ((resource, name), samples) in &self.0 {
            let cells: Vec<String> =
                samples.chunks(period).map(|some| format!("{:.0}", median(some))).collect();
            let highest = samples.iter().copied().fold(0.0, f64::max);
            lines.push(format!("| {resource} | {name} | {} | {highest:.0} |", cells.join(" | ")));
        }
        lines.join("\n") + "\n"
    }

    /// Fails if a resource keeps growing.
    pub(super) fn check(&self) -> Result<()> {
        if self.rounds() < CHECKED_ROUNDS_MIN {
            workspace::say(&format!(
                "Growth was not checked: that takes {CHECKED_ROUNDS_MIN} rounds."
            ));
            return Ok(());
        }
        for ((resource, name), samples) in &self.0 {
            ensure!(!keeps_growing(samples), "{name} keeps growing: {resource}");
        }
        workspace::say("No resource keeps growing.");
        Ok(())
    }
}

fn keeps_growing(samples: &[f64]) -> bool {
    let quarters: Vec<f64> = samples.rchunks_exact(samples.len() / 4).map(median).collect();
    let (last, third, second) = (quarters[0], quarters[1], quarters[2]);
    last > second * GROWTH_MAX && last > third * LATE_GROWTH_MAX
}

fn median(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

/// Returns the space that the files of a directory take.
fn directory_mib(directory: &Path) -> Result<f64> {
    let mut sectors = 0;
    for entry in std::fs::read_dir(directory)? {
        // The member may have removed the file meanwhile.
        sectors += entry?.metadata().map_or(0, |file| file.blocks());
    }
    Ok(u32::try_from(sectors / 2048)?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_keeps_growing_and_a_cache_or_a_peak_does_not() {
        let grows = |at: fn(f64) -> f64| {
            keeps_growing(&(0..120).map(f64::from).map(at).collect::<Vec<_>>())
        };
        assert!(grows(|round| 100.0 + round / 4.0));
        assert!(grows(|round| round.max(80.0)));
        assert!(!grows(|round| round.min(60.0)));
        assert!(!grows(|round| 100.0 + 10.0 * (round % 10.0)));
    }
}
