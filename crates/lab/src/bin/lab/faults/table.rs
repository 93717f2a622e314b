//! The times that were measured during faults.

use std::collections::BTreeMap;
use std::time::Duration;

/// The time after which a round stops waiting.
pub(super) const DURATION_MAX: Duration = Duration::from_secs(20);

/// What was measured in a round, with `None` for what did not happen within [`DURATION_MAX`].
pub(super) type Figures = Vec<(&'static str, Option<Duration>)>;

/// The times of all rounds, by fault and figure.
pub(super) type Table = BTreeMap<(String, &'static str), Vec<Option<Duration>>>;

pub(super) fn seconds(time: Option<Duration>) -> String {
    match time {
        Some(time) => format!("{:.2} s", time.as_secs_f64()),
        None => format!("not in {} s", DURATION_MAX.as_secs()),
    }
}

/// Returns the named tables side by side: medians, and maximums in parentheses where they differ.
pub(super) fn markdown(columns: &[(String, Table)]) -> String {
    let names: Vec<&str> = columns.iter().map(|(name, _)| name.as_str()).collect();
    let mut lines = vec![
        format!("| fault | figure | {} |", names.join(" | ")),
        "|---".repeat(2 + names.len()) + "|",
    ];
    for row in columns.last().into_iter().flat_map(|(_, table)| table.keys()) {
        let cells: Vec<String> = columns
            .iter()
            .map(|(_, table)| cell(table.get(row).cloned().unwrap_or_default()))
            .collect();
        lines.push(format!("| {} | {} | {} |", row.0, row.1, cells.join(" | ")));
    }
    lines.join("\n")
}

fn cell(mut times: Vec<Option<Duration>>) -> String {
    times.sort_unstable_by_key(|time| time.unwrap_or(Duration::MAX));
    let Some(max) = times.last().copied().map(seconds) else { return String::new() };
    let median = seconds(times[times.len() / 2]);
    if median == max { median } else { format!("{median} ({max})") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_has_median_and_maximum_and_what_never_happens_is_longest() {
        let time = |seconds| Some(Duration::from_secs(seconds));
        assert_eq!(cell(vec![time(3), time(1), time(2)]), "2.00 s (3.00 s)");
        assert_eq!(cell(vec![None, time(1), time(2)]), "2.00 s (not in 20 s)");
    }
}
