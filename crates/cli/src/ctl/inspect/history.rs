//! `history`.

use std::time::Duration;

use serde::Serialize;
use tools::command::{Command, Flag, Invocation, Kind, run};
use tools::exit::Failure;
use tools::inspect::calls::{self, Call};
use tools::inspect::cluster::Cluster;
use tools::inspect::history::{Change, Page, Query, REVISIONS_MAX};
use tools::inspect::name::{Name, Revision};
use tools::progress::while_waiting;
use tools::session::range::range;
use tools::times;
use tools::wording::{columns, counted, grouped, time};

use super::{HIDE, SHOW_SECRETS, V2, command, key, paragraphs, secrets, show};

const DELETIONS: Flag = Flag::switch("deletions", "Show only deletions");
const DIFF: Flag =
    Flag::switch("diff", "Show how the values have changed (default: for a single key)");
const LIMIT: Flag = Flag::with("limit", Kind::Uint, "20", "Revisions to show, at most 200");
const PREFIX: Flag = Flag::switch("prefix", "Show the changes of keys with matching prefix");
const REV: Flag = Flag::int("rev", "Show only this revision and older ones");
const SINCE: Flag = Flag::text(
    "since",
    "The oldest time to show: 2026-12-27T14:02:07Z, 14:02 (local time), or an age such as 15m or \
     2d",
);

pub(crate) const HISTORY: Command = command(
    "history [key]",
    "Shows the last changes with their times and authors",
    run!(run),
).example("  etcdctl history /app/config --diff\n  etcdctl history /app/ --prefix --deletions --since 30m")
.flags(&[DELETIONS, DIFF, HIDE, LIMIT, PREFIX, REV, SHOW_SECRETS, SINCE, V2]);

#[derive(Serialize)]
struct History {
    #[serde(flatten)]
    page: Page,
    /// Without a key all destructive calls, and otherwise those of the changes.
    calls: Vec<Call>,
    /// The command for the newest deletion among the changes.
    undo: Option<String>,
}

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let (values, key) = (&invocation.values, key(&invocation));
    let (Ok(limit @ 1..=REVISIONS_MAX), 0 | 1) =
        (values.unsigned(&LIMIT).try_into(), invocation.arguments.len())
    else {
        return Err(Failure::bad_arguments(
            "history takes at most one key, and a --limit of 1 to 200",
        ));
    };
    let since = times::time(values, &SINCE)?.map(|time| time.0);
    let cluster = Cluster::new(&invocation)?;
    let after = match since {
        Some(since) => cluster.revision_at(since).await,
        None => None,
    };
    let query = Query {
        has_all_keys: false,
        is_prefix: invocation.arguments.is_empty() || values.bool(&PREFIX),
        key: Name(key.clone().unwrap_or_default()),
        only_deletions: values.bool(&DELETIONS),
        until: Some(Revision(values.int(&REV))).filter(|revision| revision.0 > 0),
        after: after.unwrap_or_default(),
        limit,
    };
    let mut page =
        while_waiting("searching", Box::pin(cluster.history(&query, Duration::MAX))).await?;
    if since.is_some() && after.is_none() {
        page.notes.push(
            "Changes before --since are not left out: no member knows the revision at that time."
                .to_owned(),
        );
    }
    page.notes.extend(hints(&cluster, &query, &page).await);
    let has_diffs = if values.is_set(DIFF.name) { values.bool(&DIFF) } else { !query.is_prefix };
    if has_diffs {
        for change in &mut page.changes {
            for changed in &mut change.keys {
                changed.difference = Some(
                    cluster.difference(&secrets(values), &changed.key, change.revision).await?,
                );
            }
        }
    }
    let mut calls = Vec::new();
    if let Ok(destructive) = cluster.destructive().await {
        let is_shown = |call: &Call| {
            (key.is_none() && (!query.only_deletions || call.deleted.is_some()))
                || page.changes.iter().any(|change| Some(change.revision) == call.revision)
        };
        calls.extend(
            destructive
                .calls
                .into_iter()
                .filter(|call| is_shown(call) && Some(call.time_ms) >= since)
                .take(limit),
        );
        page.notes.extend(destructive.notes.into_iter().filter(|_| key.is_none()));
    }
    let undo = undo(&cluster, &query, &page, &calls).await;
    show(&cluster, &History { page, calls, undo }, text)
}

/// Returns what else an argument without changes may have meant.
async fn hints(cluster: &Cluster, query: &Query, page: &Page) -> Vec<String> {
    let mut hints = Vec::new();
    if page.changes.is_empty() && !query.is_prefix {
        hints.push("For the keys that begin with this one, add --prefix.".to_owned());
    }
    if page.changes.is_empty()
        && !query.key.0.starts_with(rpc::api::V2_PREFIX)
        && cluster.serves_v2().await
    {
        hints.push("For a path of the v2 API, add --v2.".to_owned());
    }
    hints
}

/// Names no more keys than were asked for, and nothing that is compacted.
async fn undo(cluster: &Cluster, query: &Query, page: &Page, calls: &[Call]) -> Option<String> {
    let Change { revision, deleted, keys, .. } =
        page.changes.iter().find(|change| change.deleted > 0)?;
    let before = cluster.version(&keys.first()?.key, revision.0 - 1).await.ok()?.ok()?;
    if *deleted == 1 && cluster.has_lost_its_lease(before.as_ref()).await {
        return None;
    }
    if let (1, Some(only)) = (deleted, keys.iter().find(|changed| changed.action == "deleted")) {
        return calls::undo(&only.key.0, &[], revision.0);
    }
    let whole = calls
        .iter()
        .find(|call| (call.revision, call.deleted) == (Some(*revision), Some(*deleted)));
    let (key, range_end) = range(query.key.0.clone(), None, true, false);
    whole.and_then(|call| call.undo.clone()).or_else(|| calls::undo(&key, &range_end, revision.0))
}

fn text(History { page, calls, undo }: &History) -> String {
    let first_searched = page.older.map(|last| Revision(last.0 + 1)).or(page.compacted);
    let Revision(until) = page.until;
    let changes = match first_searched {
        _ if !page.changes.is_empty() => page.changes.iter().map(change).collect(),
        None => "No changes.".to_owned(),
        Some(Revision(first)) if first > until => String::new(),
        Some(Revision(first)) => format!("No changes in the revisions {first} to {until}."),
    };
    let call = |call: &Call| {
        let deleted =
            call.deleted.map_or_default(|keys| format!(": deleted {}", counted(keys, "key")));
        [
            time(call.time_ms),
            call.client.clone(),
            call.user.clone(),
            format!("{} {}{deleted}", call.method, call.text),
        ]
    };
    let callers = if calls.is_empty() {
        String::new()
    } else {
        columns(["TIME", "CLIENT", "USER", "DELETIONS AND ADMINISTRATION"], calls.iter().map(call))
    };
    let newest = page.changes.iter().find(|change| change.deleted > 0);
    let undo = undo.as_ref().zip(newest).map(|(undo, change)| {
        format!(
            "To bring back the newest of these deletions, that of revision {}: {undo}",
            change.revision.0
        )
    });
    let end = match (page.older, page.compacted) {
        (Some(Revision(older)), _) => Some(format!("For older changes, add --rev {older}.")),
        (None, compacted) => compacted
            .map(|Revision(first)| format!("The history before revision {first} is compacted.")),
    };
    paragraphs([
        changes,
        callers,
        undo.into_iter().chain(end).chain(page.notes.clone()).collect::<Vec<_>>().join("\n"),
    ])
}

fn change(change: &Change) -> String {
    let head = format!(
        "{:<20}  revision {}",
        change.origin.time_ms.map_or_else(|| "-".to_owned(), time),
        change.revision.0
    );
    let (count, mut lines) = (change.put + change.deleted, Vec::new());
    lines.extend((count > 1).then(|| {
        format!("{head}  deleted {}, put {}", counted(change.deleted, "key"), grouped(change.put))
    }));
    for changed in &change.keys {
        lines.push(format!(
            "{}  {} {}",
            if count > 1 { "" } else { &head },
            changed.action,
            changed.key.text()
        ));
        let difference = changed
            .difference
            .iter()
            .flat_map(|it| it.lines.iter().map(String::as_str).chain(it.note));
        lines.extend(difference.map(|line| format!("    {line}")));
    }
    lines.extend(
        Some(count - change.keys.len() as u64)
            .filter(|more| *more > 0)
            .map(|more| format!("  and {} more", grouped(more))),
    );
    if let Some(author) = &change.origin.author {
        lines.insert(1, format!("  by {}", author.text));
    }
    lines.join("\n") + "\n"
}
