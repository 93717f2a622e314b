//! `perf`: measures etcd and Quorate in turn, and writes the tables of `docs/reference/performance.md` and the README's chart.
//!
//! On a machine that is busy with other things the results mean little.

mod beside;
mod bulk;
mod chart;
mod connections;
mod control_plane;
mod deletions;
mod flood_sender;
mod floods;
mod growth;
mod kubernetes;
mod large;
mod leases;
mod memory;
mod page;
mod requests;
mod server;
mod table;
mod waits;

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use lab::cluster::Software;
use lab::process;
use lab::workspace;

use self::table::Table;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// All but leases, compaction and sustained by default.
    #[arg(value_parser = [&GROUPS[..], &LONG_GROUPS].concat())]
    groups: Vec<String>,
    /// etcd or another build of Quorate.
    #[arg(long, value_name = "PATH|none")]
    reference: Option<PathBuf>,
    /// Built with the profile `dist` by default.
    #[arg(long)]
    subject: Option<PathBuf>,
    /// For large, objects, leases and sustained.
    #[arg(long)]
    keys: Option<u64>,
    /// Gets per second for beside. By default, a server that answers faster also gets more of them.
    #[arg(long)]
    rate: Option<NonZeroU32>,
}

const GROUPS: [&str; 13] = [
    "kubernetes",
    "cluster",
    "one",
    "three",
    "memory",
    "large",
    "objects",
    "connections",
    "proxy",
    "floods",
    "beside",
    "deletions",
    "v2",
];
/// Groups that have to be named, because they take long, above all with etcd.
const LONG_GROUPS: [&str; 3] = ["leases", "compaction", "sustained"];

/// The reference and the subject, whose `bench` loads both.
type Pair = [Rc<Software>; 2];

/// Measures the groups and prints their tables.
pub(crate) fn run(options: &Options) -> Result<()> {
    let named: Vec<&str> = options.groups.iter().map(String::as_str).collect();
    let groups = if named.is_empty() { &GROUPS } else { &named[..] };
    ensure!(options.rate.is_none() || named.contains(&"beside"), "--rate needs the group beside");
    let subject = options.subject.clone().map_or_else(build_subject, Ok)?;
    let subject = Software::of(&subject)?;
    let mut pairs = Vec::new();
    for group in groups {
        if options.reference.as_deref() == Some(Path::new("none")) {
            pairs.push([Rc::clone(&subject), Rc::clone(&subject)]);
            continue;
        }
        let reference = match (options.reference.clone(), *group) {
            (Some(given), _) => given,
            (None, "v2") => etcd("etcd-2.0", "reference/2.0")?,
            (None, _) => etcd("etcd", "reference")?,
        };
        pairs.push([Software::of(&reference)?, Rc::clone(&subject)]);
    }
    process::use_all_descriptors()?;

    let (started, mut tables) = (Instant::now(), Vec::new());
    for (group, pair) in groups.iter().zip(&pairs) {
        workspace::warn(&format!("{group} (after {} s)", started.elapsed().as_secs()));
        let table = workspace::block_on(measure(group, pair, options));
        let table = table.with_context(|| format!("group {group}"))?;
        workspace::say(&format!("\n{}\n", table.markdown()));
        tables.push((*group, table));
    }
    if named.is_empty() && options.reference.is_none() && options.keys.is_none() {
        page::write(&tables, &subject, started.elapsed())?;
    }
    Ok(())
}

async fn measure(group: &str, pair: &Pair, options: &Options) -> Result<Table> {
    match group {
        "kubernetes" => kubernetes::measure(pair).await,
        "cluster" => requests::measure_cluster(pair).await,
        "one" => requests::measure(pair, 1, requests::ONE_MEMBER).await,
        "three" => requests::measure(pair, 3, requests::THREE_MEMBERS).await,
        "memory" => memory::measure(pair).await,
        "large" | "objects" => {
            large::measure(pair, options.keys.unwrap_or(large::KEYS), group == "objects").await
        }
        "compaction" => growth::compaction(pair).await,
        "sustained" => {
            growth::sustained(pair, options.keys.unwrap_or(growth::SUSTAINED_KEYS)).await
        }
        "leases" => leases::measure(pair, options.keys.unwrap_or(leases::LEASES)).await,
        "connections" => connections::measure(pair).await,
        "proxy" => requests::measure(pair, 1, requests::PROXY).await,
        "beside" => beside::measure(pair, options.rate).await,
        "deletions" => deletions::measure(pair).await,
        "floods" => floods::measure(pair).await,
        "v2" => waits::measure(pair).await,
        _ => bail!("no group is called {group}"),
    }
}

fn build_subject() -> Result<PathBuf> {
    let build = ["build", "--profile=dist", "--locked", "--package=quorate"];
    let status = Command::new("cargo").current_dir(workspace::root()).args(build).status()?;
    ensure!(status.success(), "building Quorate failed");
    // This program is in the same target directory.
    Ok(std::env::current_exe()?.with_file_name("../dist/quorate"))
}

/// Returns a release of etcd, which is built from its Go module if it is not there yet.
fn etcd(name: &str, recipe: &str) -> Result<PathBuf> {
    let interop = workspace::root().join("interop");
    let binary = interop.join(".cache/bin").join(name);
    if !binary.exists() {
        workspace::warn(&format!("building {name}"));
        workspace::output(&mut Command::new(interop.join(recipe).join("build")))
            .context("building etcd needs Go; --reference names a binary instead")?;
    }
    Ok(binary)
}
