//! `top`.

use tools::command::{Command, Flag, Invocation, Kind, run};
use tools::exit::Failure;
use tools::inspect::calls::Call;
use tools::inspect::cluster::Cluster;
use tools::inspect::load::{Load, Query, Row, Watchers};
use tools::inspect::name::Name;
use tools::printer::si_bytes;
use tools::wording::{columns, counted, grouped, milliseconds, rounded, size, time};

use super::{command, paragraphs, show};

const BY_CLIENT: Flag = Flag::text("by-client", "Count only the calls from this IP address");
const BY_METHOD: Flag =
    Flag::text("by-method", "Count only the calls of this method, such as Range");
const BY_USER: Flag = Flag::text("by-user", "Count only the calls of this user");
const LIMIT: Flag = Flag::with("limit", Kind::Uint, "5", "Rows of each table");
const SINCE: Flag = Flag::with(
    "since",
    Kind::String,
    "1m",
    "The period to report, such as 5m (at most 15m), or the time at which it begins",
);
const SORT: Flag =
    Flag::with("sort", Kind::String, "calls", "The order of rows: calls, bytes, errors or time");

pub(crate) const TOP: Command = command(
    "top [prefix]",
    "Shows which clients, users, methods and prefixes cause the load",
    run!(run),
)
.example("  etcdctl top\n  etcdctl top /registry/pods/ --since 5m")
.flags(&[BY_CLIENT, BY_METHOD, BY_USER, LIMIT, SINCE, SORT]);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let values = &invocation.values;
    let period = tools::times::age(values, &SINCE)?.unwrap_or_else(|| values.duration(&SINCE));
    let (Ok(seconds @ 1..=900), 0 | 1) = (period.as_secs().try_into(), invocation.arguments.len())
    else {
        return Err(Failure::bad_arguments(
            "top takes at most one prefix, and a --since of 1s to 15m",
        ));
    };
    let weight: fn(&Row) -> f64 = match values.text(&SORT) {
        "calls" => |row| row.requests_per_second,
        "bytes" => |row| row.received_bytes_per_second + row.sent_bytes_per_second,
        "errors" => |row| u32::try_from(row.errors).map_or(f64::MAX, f64::from),
        "time" => |row| row.mean_ms * row.requests_per_second,
        _ => return Err(Failure::bad_arguments("--sort takes calls, bytes, errors or time")),
    };
    let [client, user, method] = [BY_CLIENT, BY_USER, BY_METHOD]
        .map(|flag| values.given(flag.name).map(|name| Name::of(name.as_bytes())));
    let cluster = Cluster::new(&invocation)?;
    let mut load = cluster
        .load(Query { seconds, client, user, method, prefix: invocation.bytes(0).map(Name) })
        .await?;
    for rows in [&mut load.clients, &mut load.users, &mut load.methods, &mut load.prefixes] {
        rows.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
    }
    show(&cluster, &load, |load| {
        text(load, values.unsigned(&LIMIT).try_into().unwrap_or(usize::MAX))
    })
}

fn text(load: &Load, limit: usize) -> String {
    let Load { total, seconds, .. } = load;
    let estimates =
        if total.is_estimate { " Rows with ~ are estimated from a sample." } else { "" };
    let mut parts = vec![format!(
        "{} calls per second in the last {seconds} s, with {}.{estimates}",
        rounded(total.requests_per_second),
        counted(total.errors, "error")
    )];
    for (title, rows) in [
        ("CLIENT", &load.clients),
        ("USER", &load.users),
        ("METHOD", &load.methods),
        ("PREFIX", &load.prefixes),
    ] {
        if rows.iter().any(|row| row.name != Some(Name::default())) {
            parts.push(columns(
                [">CALLS/S", ">ERRORS", ">RECEIVED/S", ">  SENT/S", ">MEAN TIME", title],
                rows.iter().take(limit).map(calls),
            ));
        }
    }
    if !load.watchers.is_empty() {
        parts.push(columns(
            [">WATCHERS", ">STREAMS", ">STALLED", ">QUEUED", "CLIENT"],
            load.watchers.iter().take(limit).map(watchers),
        ));
    }
    if !load.slow.is_empty() {
        parts.push(columns(
            ["LAST SLOW CALLS", ">TOOK", "MEMBER", "CLIENT", "USER", "CALL"],
            load.slow.iter().take(limit).cloned().map(slow),
        ));
    }
    parts.push(load.notes.join("\n"));
    paragraphs(parts)
}

fn calls(row: &Row) -> [String; 6] {
    let name = match &row.name {
        None => "(other)".to_owned(),
        Some(name) if name.0.is_empty() => "(none)".to_owned(),
        Some(name) => name.text(),
    };
    let rate =
        format!("{}{}", if row.is_estimate { "~" } else { "" }, rounded(row.requests_per_second));
    [
        rate,
        grouped(row.errors),
        size(row.received_bytes_per_second),
        size(row.sent_bytes_per_second),
        milliseconds(row.mean_ms),
        name,
    ]
}

fn watchers(row: &Watchers) -> [String; 5] {
    [
        grouped(row.count),
        grouped(row.streams),
        grouped(row.stalled),
        si_bytes(row.queued_bytes),
        row.client.as_deref().unwrap_or("(other)").to_owned(),
    ]
}

fn slow(call: Call) -> [String; 6] {
    [
        time(call.time_ms),
        milliseconds(call.took_ms),
        call.member,
        call.client,
        call.user,
        format!("{} {:.100}", call.method, call.text),
    ]
}
