//! What a failpoint does, in gofail's syntax: `2*off->10.0%sleep("1s")->panic`.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    Off,
    Return(String),
    Sleep(Duration),
    Panic,
    Print,
}

/// When a term applies.
#[derive(Debug)]
enum Mode {
    Always,
    Times(u64),
    Percent(f64),
}

/// A list of terms, of which the first that applies decides.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) text: String,
    /// How often one has applied.
    pub(crate) count: u64,
    pub(crate) is_new: bool,
    list: Vec<(Mode, Action)>,
}

impl Terms {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let terms: Option<_> = text.split("->").map(term).collect();
        let terms = terms
            .ok_or_else(|| format!("{text:?} is not like panic, 3*off->panic or 5.0%sleep(100)"))?;
        Ok(Self { text: text.to_owned(), count: 0, is_new: true, list: terms })
    }

    pub(crate) fn next_action(&mut self) -> Option<Action> {
        for (mode, action) in &mut self.list {
            match mode {
                Mode::Times(0) => continue,
                Mode::Percent(percent) if random_percent() >= *percent => continue,
                Mode::Times(left) => *left -= 1,
                Mode::Always | Mode::Percent(_) => {}
            }
            self.count += 1;
            return Some(action.clone());
        }
        None
    }
}

fn random_percent() -> f64 {
    let millionths = u32::try_from(RandomState::new().hash_one(0) % 1_000_000).unwrap_or(0);
    f64::from(millionths) / 10_000.0
}

fn term(text: &str) -> Option<(Mode, Action)> {
    let (head, value) = match text.split_once('(') {
        Some((head, rest)) => (head, rest.strip_suffix(')')?.trim_matches('"')),
        None => (text, ""),
    };
    let (mode, action) = match (head.split_once('*'), head.split_once('%')) {
        (Some((times, action)), _) => (Mode::Times(times.parse().ok()?), action),
        (_, Some((percent, action))) => (Mode::Percent(percent.parse().ok()?), action),
        (None, None) => (Mode::Always, head),
    };
    let action = match action {
        "off" => Action::Off,
        "return" => Action::Return(value.to_owned()),
        "sleep" => Action::Sleep(duration(value)?),
        "panic" => Action::Panic,
        "print" => Action::Print,
        _ => return None,
    };
    Some((mode, action))
}

/// Parses milliseconds, or a time like `1m0.5s`.
fn duration(mut text: &str) -> Option<Duration> {
    if let Ok(milliseconds) = text.parse() {
        return Some(Duration::from_millis(milliseconds));
    }
    let mut seconds = 0.0;
    loop {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
        text = rest.trim_start_matches(char::is_alphabetic);
        let unit = match rest.strip_suffix(text)? {
            "ns" => 1e-9,
            "us" | "µs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        seconds += number.parse::<f64>().ok()? * unit;
        if text.is_empty() {
            return Duration::try_from_secs_f64(seconds).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_apply_in_order_until_they_are_used_up() {
        let mut terms = Terms::parse(r#"0.0%panic->2*sleep(5)->1*sleep("1m0.5s")"#).unwrap();
        let sleep = |ms| Some(Action::Sleep(Duration::from_millis(ms)));
        assert_eq!(
            [(); 4].map(|()| terms.next_action()),
            [sleep(5), sleep(5), sleep(60_500), None]
        );
        assert_eq!(terms.count, 3);
        assert_eq!(Terms::parse("100.0%panic()").unwrap().next_action(), Some(Action::Panic));
    }

    #[test]
    fn invalid_terms_are_refused() {
        for text in ["", "sleep", "sleep(1", "sleep(-1s)", "sleep(1d)", "x*off", "panic->", "boom"]
        {
            assert!(Terms::parse(text).is_err(), "{text}");
        }
    }
}
