//! The options that `utl backup` and `ctl revert` share: which backup, and which point in it.

use std::path::Path;

use backup::{Backup, Keys, Scope, Store, Target, Time};
use jiff::{Timestamp, Zoned, civil};

use crate::command::{Flag, Values};
use crate::exit::Failure;
use crate::go;
use crate::progress::while_waiting;

pub(crate) const KEY_FILE: Flag =
    Flag::text("backup-key-file", "File with the keys of an encrypted backup");
pub(crate) const CHAIN: Flag = Flag::text("chain", "Use only this chain of the backup");
pub(crate) const TO_REVISION: Flag = Flag::int("to-revision", "The revision to go back to");
pub(crate) const TO_TIME: Flag = Flag::text(
    "to-time",
    "The time to go back to: 2026-12-27T14:02:07Z, the last 14:02 in local time, or 15m ago as 15m",
);

/// Lists the backup at `url`: the chain that `values` name, or else those of `scope`.
pub(crate) async fn open(url: &str, values: &Values, scope: Scope) -> Result<Backup, Failure> {
    let location = url.parse().map_err(Failure::bad_arguments)?;
    let scope = match values.given(CHAIN.name) {
        Some(name) => Scope::Chain(name.parse().map_err(Failure::bad_arguments)?),
        None => scope,
    };
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let store = Store::open(&location, &variables.collect())?;
    let keys =
        Keys::read(values.given(KEY_FILE.name).filter(|path| !path.is_empty()).map(Path::new))?;
    Ok(while_waiting("listing", Backup::open(store, keys, scope)).await?)
}

pub(crate) fn target(values: &Values) -> Result<Target, Failure> {
    let revision = values.is_set(TO_REVISION.name).then(|| values.int(&TO_REVISION));
    match (revision, time(values, &TO_TIME)?) {
        (None, None) => Ok(Target::Latest),
        (None, Some(time)) => Ok(Target::Time(time)),
        (Some(revision @ 1..), None) => Ok(Target::Revision(revision)),
        (Some(_), None) => Err(Failure::bad_arguments("--to-revision must be at least 1")),
        (Some(_), Some(_)) => {
            Err(Failure::bad_arguments("give --to-revision or --to-time, not both"))
        }
    }
}

/// Returns the time that `flag` has, if it is given.
pub(crate) fn time(values: &Values, flag: &Flag) -> Result<Option<Time>, Failure> {
    let Some(text) = values.given(flag.name) else { return Ok(None) };
    let time = parse_time(text.trim(), &Zoned::now())
        .map_err(|what| Failure::bad_arguments(format!("--{} {text:?} {what}", flag.name)))?;
    Ok(Some(Time(time.as_millisecond())))
}

fn parse_time(text: &str, now: &Zoned) -> Result<Timestamp, &'static str> {
    const FORMS: &str = "is no time; write 2026-12-27T14:02:07Z, in local time \"2026-12-27 14:02\" or 14:02, or 15m for that long ago";
    if let Ok(time) = text.parse() {
        return Ok(time);
    }
    if let Ok(ago) = go::parse_duration(text.trim_start_matches('-')) {
        return now.timestamp().checked_sub(ago).or(Err(FORMS));
    }
    let of_day = ["%H:%M", "%H:%M:%S%.f"]
        .into_iter()
        .find_map(|form| civil::Time::strptime(form, text).ok());
    let local: civil::DateTime = match of_day {
        Some(time) if time <= now.time() => now.date().to_datetime(time),
        Some(time) => now.date().yesterday().or(Err(FORMS))?.to_datetime(time),
        None => text.parse().or(Err(FORMS))?,
    };
    now.time_zone().to_ambiguous_timestamp(local).unambiguous().or(Err("falls into a change of the clocks; add the date and the offset, as in 2026-10-25T02:30+02:00"))
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    #[test]
    fn times_are_absolute_local_or_relative() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2026-10-25T12:00:00Z".parse::<Timestamp>().unwrap().to_zoned(berlin);
        for (text, expected) in [
            ("2026-10-20T14:02:07.250Z", "2026-10-20T14:02:07.25Z"),
            ("2026-10-25T02:30+02:00", "2026-10-25T00:30:00Z"),
            ("2026-10-20 14:02", "2026-10-20T12:02:00Z"),
            ("9:05", "2026-10-25T08:05:00Z"),
            ("14:02:07", "2026-10-24T12:02:07Z"),
            ("1h30m", "2026-10-25T10:30:00Z"),
        ] {
            assert_eq!(parse_time(text, &now).unwrap().to_string(), expected, "{text}");
        }
        assert!(parse_time("02:30", &now).unwrap_err().contains("change of the clocks"));
        for text in ["", "1402", "yesterday", "25:00", "01/02/2026"] {
            assert!(parse_time(text, &now).unwrap_err().contains("is no time"), "{text}");
        }
    }
}
