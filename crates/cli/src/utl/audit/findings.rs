//! Names what the audit logs lack.
//!
//! Two checks complete each other. Sequence numbers show each lost line within a run, also that of
//! a call which makes no revision. Revisions show writes at the end of a run, or at a member whose
//! log was not given.

use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use serde::Serialize;
use text::escape::is_control;
use tools::wording::counted;

use super::runs::{BLOCK_REVISIONS, Block, Period, Run, Runs};

const PROBLEMS_MAX: usize = 10_000;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Findings {
    pub(super) lines: u64,
    members: Vec<String>,
    /// The revisions that were checked.
    revisions: Option<Numbers>,
    pub(super) problems: Vec<Problem>,
    pub(super) omitted_problems: u64,
    /// What could not be checked, or was skipped.
    notes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Problem {
    kind: Kind,
    /// The sequence numbers or revisions.
    #[serde(flatten)]
    numbers: Option<Numbers>,
    text: String,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    Gap,
    NoStop,
    MissingRevision,
    RepeatedRevision,
}

#[derive(Debug, Clone, Copy, Serialize)]
struct Numbers {
    first: u64,
    last: u64,
}

impl Findings {
    /// Checks the runs. They have to reach `revision`, unless that is 0.
    pub(super) fn new(runs: &Runs, revision: u64) -> Self {
        let mut findings = Self { lines: runs.lines, ..Self::default() };
        let mut blocks = BTreeMap::<u64, Block>::new();
        for (member, own) in &runs.members {
            let member = member.replace(is_control, "\u{fffd}");
            let mut own: Vec<&Run> = own.values().collect();
            own.sort_by_key(|run| run.period.from);
            // The member may be new. But `kubectl logs`, for example, gives only the last run.
            let begin = own[0].period.from;
            if runs.checked.from != Timestamp::MIN && begin > runs.checked.from {
                findings.notes.push(format!(
                    "{member} has no line before {begin}; earlier runs may be missing"
                ));
            }
            for (place, run) in own.iter().enumerate() {
                findings.check_sequence(&member, run, runs.checked);
                let next_start = own.get(place + 1).map(|next| next.period.from);
                findings.check_end(&member, run, next_start, runs.checked);
                // Runs count whole, because lines are not in the order of their revisions. A
                // restore, after which revisions repeat, begins new runs on all members.
                if !run.period.overlaps(runs.checked) {
                    continue;
                }
                for (first, block) in &run.blocks {
                    blocks.entry(*first).or_default().merge(*block);
                }
            }
            findings.members.push(member);
        }
        let last = runs.last_revision.max(revision);
        // A store begins at revision 1, which no call has made.
        let first = if runs.last_revision == 0 { revision.max(2) } else { runs.first_revision };
        if first <= last {
            findings.check_revisions(&blocks, Numbers { first, last });
        }
        for (count, noun) in
            [(runs.repeated_lines, "repeated line"), (runs.other_lines, "other line")]
        {
            if count > 0 {
                findings.notes.push(format!("skipped {}", counted(count, noun)));
            }
        }
        findings
    }

    fn check_sequence(&mut self, member: &str, run: &Run, checked: Period) {
        if run.series.is_empty() && run.period.overlaps(checked) {
            self.notes.push(format!(
                "{member} has lines without sequence numbers until {}; only their revisions count",
                run.period.to
            ));
            if let Some(time) = run.reported_loss {
                self.add(Kind::Gap, None, format!("{member} has lost lines before {time}"));
            }
        }
        let mut next = 1;
        let mut from = Timestamp::MIN;
        for (&first, series) in &run.series {
            let to = series.period.from;
            if first > next && checked.overlaps(Period { from, to }) {
                let numbers = Numbers { first: next, last: first - 1 };
                let when = if next == 1 {
                    format!("before {to}")
                } else {
                    format!("between {from} and {to}")
                };
                let text = format!("{member} lacks {}, {when}", numbers.named("line"));
                self.add(Kind::Gap, Some(numbers), text);
            }
            next = series.last + 1;
            from = series.period.to;
        }
    }

    fn check_end(
        &mut self,
        member: &str,
        run: &Run,
        next_start: Option<Timestamp>,
        checked: Period,
    ) {
        let from = run.period.to;
        let unknown = Period { from, to: next_start.unwrap_or(Timestamp::MAX) };
        if run.has_stopped || run.series.is_empty() || !checked.overlaps(unknown) {
            return;
        }
        if let Some(to) = next_start {
            let text = format!(
                "{member} has no Stop between {from} and {to}: it crashed, or lines are missing"
            );
            self.add(Kind::NoStop, None, text);
        } else {
            self.notes.push(format!("{member} has no Stop yet; its lines end at {from}"));
        }
    }

    fn check_revisions(&mut self, blocks: &BTreeMap<u64, Block>, expected: Numbers) {
        self.revisions = Some(expected);
        let mut next = expected.first;
        let mut repeated: Option<Numbers> = None;
        for (first, block) in blocks {
            for bit in (0..BLOCK_REVISIONS).filter(|bit| block.made & (1_u64 << bit) != 0) {
                let revision = first + bit;
                if !(expected.first..=expected.last).contains(&revision) {
                    continue;
                }
                self.add_repeated(repeated.take_if(|numbers| numbers.last + 1 < revision));
                self.add_missing(Numbers { first: next, last: revision - 1 });
                if block.made_again & (1_u64 << bit) != 0 {
                    let first = repeated.map_or(revision, |numbers| numbers.first);
                    repeated = Some(Numbers { first, last: revision });
                }
                next = revision + 1;
            }
        }
        self.add_repeated(repeated);
        self.add_missing(Numbers { first: next, last: expected.last });
    }

    fn add_missing(&mut self, numbers: Numbers) {
        if numbers.first <= numbers.last {
            let text = format!("no line for {}", numbers.named("revision"));
            self.add(Kind::MissingRevision, Some(numbers), text);
        }
    }

    fn add_repeated(&mut self, numbers: Option<Numbers>) {
        if let Some(numbers) = numbers {
            let text = format!("more than one line for {}", numbers.named("revision"));
            self.add(Kind::RepeatedRevision, Some(numbers), text);
        }
    }

    fn add(&mut self, kind: Kind, numbers: Option<Numbers>, text: String) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(Problem { kind, numbers, text });
        } else {
            self.omitted_problems += 1;
        }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for problem in &self.problems {
            writeln!(f, "problem: {}", problem.text)?;
        }
        if self.omitted_problems > 0 {
            writeln!(f, "and {}", counted(self.omitted_problems, "further problem"))?;
        }
        for note in &self.notes {
            writeln!(f, "note: {note}")?;
        }
        let lines = counted(self.lines, "line");
        let revisions = self.revisions.map(|numbers| numbers.named("revision"));
        let revisions = revisions.as_deref().unwrap_or("no revision");
        let verdict = if self.problems.is_empty() { ": found no gap" } else { "" };
        writeln!(f, "checked {revisions} and {lines} of {}{verdict}", self.members.join(", "))
    }
}

impl Numbers {
    fn named(self, noun: &str) -> String {
        let Self { first, last } = self;
        if first == last { format!("{noun} {first}") } else { format!("{noun}s {first} to {last}") }
    }
}
