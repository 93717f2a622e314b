//! Times and periods as people type them and other programs print them.
//!
//! A time without a zone is local. A zone that is named is used, or the time is refused; an abbreviation such as `CST` has
//! several meanings.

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
const TIME_FORMS: [&str; 4] = ["%H:%M", "%H:%M:%S%.f", "%I:%M %p", "%I:%M:%S %p"];
/// The order of day and month in `01/02/2026` depends on the country.
const DATE_FORMS: [&str; 9] = [
    "%a %Y-%m-%d",
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%d %b %Y",
    "%b %d %Y",
    "%d %B %Y",
    "%B %d %Y",
    "%a %d %b %Y",
    "%a %b %d %Y",
];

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
    // Pages and chats have other spaces and minus signs.
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ").replace('\u{2212}', "-");
    let period = text.trim_start_matches("now").trim_start_matches('-').trim_end_matches(" ago");
    if let Some(ago) = parse_period(period).or_else(|| (text == "now").then_some(Duration::ZERO)) {
        return now.checked_sub(ago).map_err(|_range| FORMS.to_owned());
    }
    if let Some(seconds) = text.strip_prefix('@') {
        return Timestamp::strptime("%s%.f", seconds).map_err(|_syntax| FORMS.to_owned());
    }
    if text.contains('[') {
        let parser = DateTimeParser::new().disambiguation(jiff::tz::Disambiguation::Reject);
        return parser
            .parse_zoned_datetime(&text)
            .map(|it| it.timestamp())
            .map_err(|error| format!("is no time: {error}"));
    }
    if let Ok(instant) = text.parse() {
        return Ok(instant);
    }
    let Parts { date, time, zone, abbreviation } = Parts::of(&text)?;
    // `9:00-10:00` is more likely a period than an offset.
    if date.is_empty() && !text.contains(' ') && text.contains('-') {
        return Err(FORMS.to_owned());
    }
    let is_named = zone.is_some();
    let zone = zone.or_else(|| local.cloned()).ok_or("has no zone, and $TZ names none that this machine knows; add UTC, or an offset such as +01:00")?;
    let written = civil_time(&date, &time, &now.to_zoned_datetime(zone.clone())).ok_or(FORMS)?;
    let instant = zone.to_ambiguous_zoned_datetime(written).unambiguous();
    let instant = instant.or(Err("falls into a change of the clocks; add the date and the offset, as in 2026-10-25T02:30+02:00"))?;
    match abbreviation {
        Some(name)
            if !is_named && !instant.strftime("%Z").to_string().eq_ignore_ascii_case(&name) =>
        {
            Err(format!(
                "has the zone {name}, which is not this machine's, and abbreviations have several meanings; write UTC, an offset such as +01:00, or a name such as Europe/Berlin"
            ))
        }
        _ => Ok(instant.timestamp()),
    }
}

/// The words of a time, in whichever order they were written.
#[derive(Default)]
struct Parts {
    date: String,
    time: String,
    zone: Option<TimeZone>,
    abbreviation: Option<String>,
}

impl Parts {
    fn of(text: &str) -> Result<Self, String> {
        let (mut parts, mut date) = (Self::default(), Vec::new());
        let text = separate(text);
        for word in text.split(' ').map(|word| word.trim_end_matches(',')) {
            let (upper, has_time) = (word.to_ascii_uppercase(), !parts.time.is_empty());
            let zone = match upper.as_str() {
                "Z" | "UTC" | "GMT" => TimeZone::UTC,
                _ if word.starts_with(['+', '-'])
                    || word.contains('/') && word.starts_with(char::is_alphabetic) =>
                {
                    let unknown = format!(
                        "has the zone {word}, which this machine does not know; write UTC, or an offset such as +01:00"
                    );
                    DateTimeParser::new().parse_time_zone(word).or(Err(unknown))?
                }
                other => {
                    match other {
                        "AM" | "PM" => parts.time = format!("{} {upper}", parts.time),
                        _ if word.contains(':') && !has_time => parts.time = word.replace(',', "."),
                        _ if has_time
                            && word.len() < 6
                            && word == upper
                            && word.chars().all(char::is_alphabetic) =>
                        {
                            parts.abbreviation = Some(upper)
                        }
                        _ => date.push(word),
                    }
                    continue;
                }
            };
            // Go prints `+0000 UTC`. In `GMT +02`, programs disagree about the sign.
            if parts.zone.replace(zone.clone()).is_some_and(|other| other != zone) {
                return Err("has two zones; write only the offset, such as +01:00".to_owned());
            }
        }
        Ok(Self { date: date.join(" "), ..parts })
    }
}

/// Puts spaces around the time of day in `2026-12-27T9:05+01:00` and `9:05pm`.
fn separate(text: &str) -> String {
    let Some(colon) = text.find(':') else { return text.to_owned() };
    let before = text[..colon].trim_end_matches(|it: char| it.is_ascii_digit());
    let after =
        text[colon..].trim_start_matches(|it: char| it.is_ascii_digit() || ":.,".contains(it));
    let time = &text[before.len()..text.len() - after.len()];
    format!("{} {time} {}", before.trim_end_matches(['T', 't']).trim(), after.trim())
        .trim()
        .to_owned()
}

fn civil_time(date: &str, time: &str, now: &ZonedDateTime) -> Option<civil::DateTime> {
    if time.is_empty() {
        return date.parse().ok();
    }
    let time = TIME_FORMS.into_iter().find_map(|form| civil::Time::strptime(form, time).ok())?;
    let date = match date.to_ascii_lowercase().as_str() {
        "" if time <= now.time() => now.date(),
        "today" => now.date(),
        "" | "yesterday" => now.date().yesterday().ok()?,
        _ => DATE_FORMS.into_iter().find_map(|form| civil::Date::strptime(form, date).ok())?,
    };
    // A year of two digits could be a day.
    (date.year() >= 1970).then(|| date.to_datetime(time))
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
            "2026-10-24T9:05+0200",
            "2026-10-24 9:05",
            "2026-10-24T09:05",
            "20261024T070500.000Z",
            "2026-10-24 07:05 UTC",
            "2026-10-24 07:05:00,000 utc",
            "2026-10-24 03:05:00 -0400",
            "2026-10-24 03:05:00 -0400 EDT",
            "2026-10-24 07:05:00 +0000 UTC",
            "2026-10-24T07:05[UTC]",
            "2026/10/24 09:05:00",
            " 2026-10-24\u{a0}03:05 \u{2212}04:00\r\n",
            "Sat, 24 Oct 2026 07:05:00 GMT",
            "Sat Oct 24 09:05:00 CEST 2026",
            "Oct 24, 2026 9:05am",
            "Sat 2026-10-24 09:05:00 CEST",
            "yesterday 9:05",
            "9:05 yesterday",
            "@1792825500",
            "28h55m",
            "-1d4h55m",
            "now-1735m",
            "1735min",
            "1 day 4 hours 55 minutes ago",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("2026-10-24T07:05:00Z"), "{text}");
        }
    }

    #[test]
    fn a_time_of_day_is_the_last_one_in_its_zone() {
        assert_eq!(parse("12:30").unwrap(), "2026-10-25T11:30:00Z");
        assert_eq!(parse("14:02:07.25").unwrap(), "2026-10-24T12:02:07.25Z");
        assert_eq!(parse("12:30Z").unwrap(), "2026-10-24T12:30:00Z");
    }

    #[test]
    fn what_has_several_meanings_is_refused() {
        for (text, reason) in [
            ("02:30", "change of the clocks"),
            ("2026-10-24 09:05 CST", "several meanings"),
            ("2026-10-24 09:05 CET", "several meanings"),
            ("09:05 Mars/Olympus", "does not know"),
            ("09:05 GMT +02", "two zones"),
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
            "09:05 GMT+2",
            "09:05 est",
            "2026-10-24T07:05+02:00[UTC]",
        ] {
            assert!(parse(text).unwrap_err().contains("is no time"), "{text}");
        }
        assert!(parse_time("9:05", Timestamp::UNIX_EPOCH, None).unwrap_err().contains("$TZ"));
    }
}
