//! Figures of the reference and the subject, side by side.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::Pair;

/// A name, and the figures of one server for it.
pub(super) type Row = (String, Vec<f64>);

/// What the rows are, and what their figures are. The first figure also gets a ratio.
pub(super) struct Table {
    headings: &'static [&'static str],
    pub(super) servers: [String; 2],
    /// Whether there is no reference.
    is_alone: bool,
    /// Names, with each figure for both servers.
    rows: Vec<(String, Vec<[f64; 2]>)>,
}

impl Table {
    pub(super) fn new(headings: &'static [&'static str], pair: &Pair) -> Self {
        let reference =
            if pair[0].is_ours { "reference" } else { &format!("etcd {}", pair[0].version) };
        let is_alone = Rc::ptr_eq(&pair[0], &pair[1]);
        Self {
            headings,
            is_alone,
            servers: [reference.to_owned(), "Quorate".to_owned()],
            rows: Vec::new(),
        }
    }

    /// Adds the rows that `measure` returns for the reference (0), and then for the subject (1).
    pub(super) async fn add(
        &mut self,
        mut measure: impl AsyncFnMut(usize) -> Result<Vec<Row>>,
    ) -> Result<()> {
        let reference = measure(0).await?;
        let subject = if self.is_alone { reference.clone() } else { measure(1).await? };
        ensure!(reference.len() == subject.len(), "the servers have different rows");
        for ((name, reference), (_, subject)) in reference.into_iter().zip(subject) {
            let figures = reference.into_iter().zip(subject).map(Into::into).collect();
            self.push(name, figures);
        }
        Ok(())
    }

    pub(super) fn push(&mut self, name: String, figures: Vec<[f64; 2]>) {
        lab::workspace::warn(&format!("  {name}: {figures:.2?}"));
        self.rows.push((name, figures));
    }

    /// Returns the first figure of the first row whose name begins with `start`.
    pub(super) fn figure(&self, start: &str) -> Option<[f64; 2]> {
        self.rows.iter().find(|(name, _)| name.starts_with(start))?.1.first().copied()
    }

    /// Returns a table of only the named columns and rows. `headings` must be in this table's order.
    pub(super) fn excerpt(&self, headings: &'static [&'static str], names: &[&str]) -> Self {
        let mut rows = self.rows.clone();
        rows.retain(|(name, _)| names.contains(&name.as_str()));
        for (_, figures) in &mut rows {
            let mut columns = self.headings[1..].iter();
            figures.retain(|_| columns.next().is_some_and(|column| headings.contains(column)));
        }
        Self { headings, servers: self.servers.clone(), is_alone: self.is_alone, rows }
    }

    pub(super) fn markdown(&self) -> String {
        let line = |cells: Vec<String>| format!("| {} |", cells.join(" | "));
        if self.is_alone {
            let rule = format!("|---|{}", "--:|".repeat(self.headings.len() - 1));
            let rows = self.rows.iter().map(|(name, figures)| {
                line(
                    [name.clone()]
                        .into_iter()
                        .chain(figures.iter().map(|both| rounded(both[1])))
                        .collect(),
                )
            });
            let head = [format!("| {} |", self.headings.join(" | ")), rule];
            return head.into_iter().chain(rows).collect::<Vec<_>>().join("\n");
        }
        let [reference, subject] = &self.servers;
        let mut headings = vec![self.headings[0].to_owned()];
        for heading in &self.headings[1..] {
            let separator = if heading.is_empty() { "" } else { ": " };
            headings.extend([format!("{heading}{separator}{reference}"), subject.clone()]);
        }
        headings.insert(3, "ratio".to_owned());
        let mut lines =
            vec![line(headings.clone()), format!("|---|{}", "--:|".repeat(headings.len() - 1))];
        for (name, figures) in &self.rows {
            let mut cells = vec![name.clone()];
            cells.extend(figures.iter().flatten().copied().map(rounded));
            cells.insert(3, format!("**{:.2}**", figures[0][1] / figures[0][0]));
            lines.push(line(cells));
        }
        lines.join("\n")
    }
}

/// Formats a figure with about three significant digits, and commas between thousands.
pub(super) fn rounded(figure: f64) -> String {
    let size = figure.abs();
    let decimals =
        if size == 0.0 { 0 } else { usize::from(size < 10.0) + usize::from(size < 100.0) };
    let mut text = format!("{figure:.decimals$}");
    if decimals == 0 {
        let digits = text.trim_start_matches('-').len();
        let len = text.len();
        (3..digits).step_by(3).for_each(|from_end| text.insert(len - from_end, ','));
    }
    text
}

/// Returns the latency in milliseconds that `permille` of a thousand do not exceed.
pub(super) fn percentile_ms(latencies: &mut [Duration], permille: usize) -> f64 {
    latencies.sort_unstable();
    let at = latencies.get(latencies.len() * permille / 1000).or_else(|| latencies.last());
    at.map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_has_the_named_rows_and_columns() {
        let row = |name: &str| (name.to_owned(), vec![[1.0, 1.0], [2.0, 2.0]]);
        let rows = vec![row("put"), row("get")];
        let servers = [String::new(), String::new()];
        let table = Table { headings: &["load", "time", "rate"], is_alone: true, servers, rows };
        let excerpt = table.excerpt(&["load", "rate"], &["get"]);
        assert_eq!(excerpt.markdown(), "| load | rate |\n|---|--:|\n| get | 2.00 |");
    }

    #[test]
    fn the_first_figure_has_a_ratio() {
        let rows = vec![("put".to_owned(), vec![[200.0, 50.0], [1_234_567.0, 0.126]])];
        let servers = ["etcd".to_owned(), "Quorate".to_owned()];
        let expected = "\
| load | µs: etcd | Quorate | ratio | rate: etcd | Quorate |
|---|--:|--:|--:|--:|--:|
| put | 200 | 50.0 | **0.25** | 1,234,567 | 0.13 |";
        assert_eq!(
            Table { headings: &["load", "µs", "rate"], is_alone: false, servers, rows }.markdown(),
            expected
        );
    }
}
