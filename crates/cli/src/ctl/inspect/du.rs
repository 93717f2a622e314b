//! `du`.

use std::cell::Cell;

use tools::command::{self, Command, Flag, Invocation, run};
use tools::exit::Failure;
use tools::inspect::cluster::Cluster;
use tools::inspect::name::Name;
use tools::inspect::prefixes::table;
use tools::inspect::space::{Kind, Row, Space};
use tools::printer::si_bytes;
use tools::progress::showing;
use tools::wording::{columns, counted, grouped};

use super::{V2, command, key, paragraphs, show};

const DEPTH: Flag =
    Flag::with("depth", command::Kind::Uint, "2", "Levels of prefixes to show, 1 to 4");
const KEYS: Flag = Flag::with(
    "keys",
    command::Kind::Uint,
    "5",
    "How many of the largest and the most rewritten keys to show, up to 20",
);

/// So many of the fullest limited prefixes are shown.
const LIMITED_MAX: usize = 10;

pub(crate) const DU: Command = command(
    "du [prefix]",
    "Shows which prefixes and keys take the space, with their history",
    run!(run),
)
.example("  etcdctl du\n  etcdctl du /registry/ --depth 2")
.flags(&[DEPTH, KEYS, V2]);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let (Ok(depth @ 1..=4), 0 | 1) =
        (invocation.values.unsigned(&DEPTH).try_into(), invocation.arguments.len())
    else {
        return Err(Failure::bad_arguments("du takes at most one prefix, and a --depth of 1 to 4"));
    };
    let keys = invocation.values.unsigned(&KEYS).try_into().unwrap_or(usize::MAX);
    let (cluster, read) = (Cluster::new(&invocation)?, Cell::new(0));
    let space = cluster.space(Name(key(&invocation).unwrap_or_default()), depth, &read);
    let space = showing(|| format!("read {}", counted(read.get(), "key")), space).await?;
    show(&cluster, &space, |space| text(space, keys))
}

fn text(space: &Space, keys: usize) -> String {
    let mut rows = Vec::new();
    add_prefixes(&mut rows, &space.total, 0, space.bytes());
    let leases = format!("({})", counted(space.leases, "lease"));
    for (bytes, label) in [(space.lease_bytes, &*leases), (space.auth_bytes, "(users and roles)")] {
        let [size, share] = [si_bytes(bytes), share(bytes, space.bytes())];
        let cells = [&*size, &share, "-", &size, "-", "-", label];
        rows.extend((bytes > 0).then(|| cells.map(str::to_owned)));
    }
    let offer = "The quota is nearly full. This frees the history, and cannot be undone:";
    let top = |title, rows: &[Row]| {
        let cells = |row: &Row| {
            [
                si_bytes(row.live_bytes),
                grouped(row.old_revisions),
                si_bytes(row.old_bytes),
                label(row),
            ]
        };
        if rows.len().min(keys) == 0 {
            String::new()
        } else {
            columns(
                [">LIVE", ">OLD REVISIONS", ">HISTORY", title],
                rows.iter().take(keys).map(cells),
            )
        }
    };
    let caveat = if space.is_partial {
        " A compaction was running, so some records are not counted."
    } else {
        ""
    };
    paragraphs([
        columns(
            [">TOTAL", ">SHARE", ">KEYS", ">LIVE", ">OLD REVISIONS", ">HISTORY", "PREFIX"],
            rows,
        ),
        if space.limited.is_empty() {
            String::new()
        } else {
            table(space.limited.iter().take(LIMITED_MAX))
        },
        top("LARGEST KEYS", &space.largest),
        top("MOST REWRITTEN KEYS", &space.most_rewritten),
        format!("Measured on {} at revision {}.{caveat}", space.member, space.revision.0),
        space.compaction.as_ref().map_or_default(|command| format!("{offer}\n  $ {command}")),
    ])
}

fn share(bytes: u64, total: u64) -> String {
    format!("{} %", (200 * bytes / total.max(1)).div_ceil(2))
}

fn add_prefixes(rows: &mut Vec<[String; 7]>, row: &Row, level: usize, total: u64) {
    rows.push([
        si_bytes(row.bytes()),
        share(row.bytes(), total),
        grouped(row.keys),
        si_bytes(row.live_bytes),
        grouped(row.old_revisions),
        si_bytes(row.old_bytes),
        "  ".repeat(level) + &label(row),
    ]);
    let is_prefix = |child: &Row| child.kind == Kind::Prefix;
    for child in row.children.iter().filter(|child| is_prefix(child)).chain(&row.rest(is_prefix)) {
        add_prefixes(rows, child, level + 1, total);
    }
}

fn label(row: &Row) -> String {
    match row.kind {
        Kind::Other => "(other)".to_owned(),
        Kind::LongKey => row.name.text() + "…",
        _ if row.name.0.is_empty() => "(all keys)".to_owned(),
        Kind::Prefix | Kind::Key => row.name.text(),
    }
}
