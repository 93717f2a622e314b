//! How far a long operation is: one line on standard error that changes, on a terminal only.

use std::io::{IsTerminal as _, Write as _};
use std::pin::pin;
use std::time::{Duration, Instant};

use crate::printer::si_bytes;

/// Shows how many bytes of how many are done, until it is dropped.
pub fn progress(doing: &'static str) -> impl FnMut(u64, u64) {
    let mut line = Line::default();
    move |done, total| {
        line.show(format!("{doing}: {} % of {}", done * 100 / total.max(1), si_bytes(total)));
    }
}

/// Shows the current step of an operation, and how far it is.
pub fn steps() -> impl FnMut(&'static str, u64, u64) {
    let mut line = Line::default();
    move |doing, done, total| line.show(format!("{doing}: {} %", done * 100 / total.max(1)))
}

/// Shows for how long `work` has been under way: for what does not tell how far it is.
pub async fn while_waiting<T>(doing: &str, work: impl Future<Output = T>) -> T {
    let start = Instant::now();
    showing(|| format!("{doing}: {} s", start.elapsed().as_secs()), work).await
}

/// Shows a bar for the `percent` of `work` that are done.
pub(crate) async fn with_bar<T>(
    doing: &str,
    percent: impl Fn() -> usize,
    work: impl Future<Output = T>,
) -> T {
    let bar = || {
        let percent = percent().min(100);
        format!("{doing} [{:<25}] {percent} %", "=".repeat(percent / 4))
    };
    showing(bar, work).await
}

/// Shows `text` until `work` is done.
pub async fn showing<T>(text: impl Fn() -> String, work: impl Future<Output = T>) -> T {
    let mut line = Line::default();
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    let mut work = pin!(work);
    loop {
        tokio::select! {
            biased;
            outcome = &mut work => return outcome,
            _ = ticks.tick() => line.show(text()),
        }
    }
}

/// A line that each text replaces. Nothing stays of it.
#[derive(Debug)]
pub struct Line {
    is_terminal: bool,
    shown: String,
}

impl Default for Line {
    fn default() -> Self {
        Self { is_terminal: std::io::stderr().is_terminal(), shown: String::new() }
    }
}

impl Line {
    pub fn show(&mut self, text: String) {
        if self.is_terminal && text != self.shown {
            // An operation does not fail because its progress cannot be seen.
            drop(write!(std::io::stderr(), "\r\x1b[K{text}"));
            self.shown = text;
        }
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        if !self.shown.is_empty() {
            self.show(String::new());
        }
    }
}
