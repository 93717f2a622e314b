//! Times and periods on the command line (`docs/concepts/backups.md` has the forms).
//!
//! A time without a zone is local. A zone that is named is used, or the time is refused.

use std::time::Duration;

use backup::Time;
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime, civil};
use text::units::parse_period;

use crate::command::{Flag, Values};
use crate::exit::Failure;
use crate::session::complain;

const FORMS: &str = "is no time; write 2026-12-27T14:02:07Z, \"2026-12-27 14:02 +01:00\", in local time \"2026-12-27 14:02\" or 14:02, or 15m or 2d for that long ago";
const NO_ZONE: &str = "has no zone, and $TZ names none that this machine knows; add UTC, or an \
                       offset such as +01:00";
const AMBIGUOUS: &str = "falls into a change of the clocks; add the date and the offset, as in \
                         2026-10-25T02:30+02:00";
const TIME_FORMS: [&str; 2] = ["%H:%M", "%H:%M:%S%.f"];

/// Returns the time that `flag` has, if it is given, and prints how it was understood.
pub fn time(values: &Values, flag: &Flag) -> Result<Option<Time>, Failure> {
    values.given(flag.name).map(|text| understand(flag, text, Timestamp::now())).transpose()
}

/// Like [`time`], but returns how long ago it is.
pub fn age(values: &Values, flag: &Flag) -> Result<Option<Duration>, Failure> {
    let Some(text) = values.given(flag.name) else { return Ok(None) };
    let now = Timestamp::now();
    let age_ms = now.as_millisecond() - understand(flag, text, now)?.0;
    Ok(Some(Duration::from_millis(age_ms.try_into().unwrap_or(0))))
}

/// Returns the period that `flag` has, if it is given.
pub fn period(values: &Values, flag: &Flag) -> Result<Option<Duration>, Failure> {
    let Some(text) = values.given(flag.name) else { return Ok(None) };
    let invalid = || {
        Failure::bad_arguments(format!(
            "--{} {text:?} is no period; write 30s, 15m, 12h or 7d",
            flag.name
        ))
    };
    parse_period(text.trim()).map(Some).ok_or_else(invalid)
}

fn understand(flag: &Flag, text: &str, now: Timestamp) -> Result<Time, Failure> {
    // A machine without any setting, such as a container, has UTC.
    let local = TimeZone::try_system()
        .ok()
        .or_else(|| std::env::var_os("TZ").is_none().then_some(TimeZone::UTC));
    let instant = parse_time(text, now, local.as_ref())
        .map_err(|what| Failure::bad_arguments(format!("--{} {text:?} {what}", flag.name)))?;
    let here =
        local.map(|zone| instant.to_zoned_datetime(zone)).filter(|here| !here.offset().is_zero());
    let here = here.map(|here| format!(" ({} here)", here.strftime("%F %T %:z")));
    let time = Time(instant.as_millisecond());
    complain(&format!("--{} is {time}{}\n", flag.name, here.unwrap_or_default()))?;
    Ok(time)
}

/// `local` is `None` if `$TZ` names no zone. An error is a predicate, to follow the text.
fn parse_time(text: &str, now: Timestamp, local: Option<&TimeZone>) -> Result<Timestamp, String> {
    let text = text.trim();
    if let Some(ago) = parse_period(text).or_else(|| (text == "now").then_some(Duration::ZERO)) {
        return now.checked_sub(ago).map_err(|_range| FORMS.to_owned());
    }
    if let Some(seconds) = text.strip_prefix('@') {
        return Timestamp::strptime("%s%.f", seconds).map_err(|_syntax| FORMS.to_owned());
    }
    if let Ok(instant) = text.parse() {
        return Ok(instant);
    }
    let mut words: Vec<&str> = text.split_whitespace().collect();
    let is_zone = |word: &mut &str| word.starts_with(|it: char| !it.is_ascii_digit());
    let zone = match words.pop_if(is_zone) {
        Some(name) if !words.is_empty() => zone_named(name)?,
        Some(_) => return Err(FORMS.to_owned()),
        None => local.cloned().ok_or(NO_ZONE)?,
    };
    let written = civil_time(&words, &now.to_zoned_datetime(zone.clone())).ok_or(FORMS)?;
    let instant = zone.to_ambiguous_zoned_datetime(written).unambiguous();
    Ok(instant.or(Err(AMBIGUOUS))?.timestamp())
}

/// An abbreviation such as `CST` or `EST` has several meanings.
fn zone_named(name: &str) -> Result<TimeZone, String> {
    if name.eq_ignore_ascii_case("UTC") {
        return Ok(TimeZone::UTC);
    }
    let is_exact = name.starts_with(['+', '-']) || name.contains('/');
    DateTimeParser::new().parse_time_zone(name).ok().filter(|_| is_exact).ok_or_else(|| {
        if !is_exact && (name.len() < 3 || name.contains(char::is_lowercase)) {
            return FORMS.to_owned();
        }
        format!(
            "has the unknown zone {name}; write UTC, an offset such as +01:00, or a name such as \
             Europe/Berlin"
        )
    })
}

fn civil_time(words: &[&str], now: &ZonedDateTime) -> Option<civil::DateTime> {
    let time = |text| TIME_FORMS.iter().find_map(|form| civil::Time::strptime(form, text).ok());
    let yesterday = now.date().yesterday().ok()?;
    match *words {
        [word] => match time(word) {
            Some(time) if time <= now.time() => Some(now.date().to_datetime(time)),
            Some(time) => Some(yesterday.to_datetime(time)),
            // The library would drop an offset, and a zone in brackets.
            None if word.contains('[') || word.parse::<Timestamp>().is_ok() => None,
            None => word.parse().ok(),
        },
        ["yesterday", word] => Some(yesterday.to_datetime(time(word)?)),
        // The library would drop the time of a first word that has one.
        [date, word] if !date.contains(':') => {
            Some(date.parse::<civil::Date>().ok()?.to_datetime(time(word)?))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<String, String> {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        parse_time(text, "2026-10-25T12:00:00Z".parse().unwrap(), Some(&berlin))
            .map(|it| it.to_string())
    }

    #[test]
    fn one_instant_is_read_however_it_is_written() {
        for text in [
            "2026-10-24T07:05:00Z",
            "2026-10-24T09:05+02:00",
            "2026-10-24 9:05",
            "2026-10-24T09:05",
            "20261024T070500.000Z",
            "2026-10-24 07:05 UTC",
            " 2026-10-24\u{a0}03:05:00 -04:00\r\n",
            "yesterday 9:05",
            "@1792825500",
            "28h55m",
            "1735min",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("2026-10-24T07:05:00Z"), "{text}");
        }
    }

    #[test]
    fn a_time_of_day_is_the_last_one_in_its_zone() {
        assert_eq!(parse("12:30").unwrap(), "2026-10-25T11:30:00Z");
        assert_eq!(parse("14:02:07.25").unwrap(), "2026-10-24T12:02:07.25Z");
        assert_eq!(parse("12:30 UTC").unwrap(), "2026-10-24T12:30:00Z");
    }

    #[test]
    fn what_has_several_meanings_is_refused() {
        for (text, reason) in [
            ("02:30", "change of the clocks"),
            ("2026-10-24 09:05 EST", "unknown zone"),
            ("09:05 Mars/Olympus", "unknown zone"),
            ("09:05 GMT+2", "unknown zone"),
        ] {
            assert!(parse(text).unwrap_err().contains(reason), "{text}");
        }
        for text in [
            "",
            "1402",
            "now+5m",
            "14:02-14:05",
            "yesterday",
            "25:00",
            "01/02/2026 9:05",
            "01/02/26 9:05",
            "1 month",
            "15m ago",
            "9:05 PM",
            "2026-10-24T09:05+02:00 UTC",
            "09:05 GMT +02",
            "2026-10-24T07:05[UTC]",
        ] {
            assert!(parse(text).unwrap_err().contains("is no time"), "{text}");
        }
        assert!(parse_time("9:05", Timestamp::UNIX_EPOCH, None).unwrap_err().contains("$TZ"));
    }
}
