//! `perf`: measures etcd and Quorate in turn, and writes the tables of `docs/performance.md` and the README's chart.
//!
//! On a machine that is busy with other things the results mean little.

mod beside;
mod chart;
mod connections;
mod deletions;
mod flood_sender;
mod floods;
mod large;
mod leases;
mod memory;
mod page;
mod requests;
mod server;
mod table;
mod waits;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use tokio::task::LocalSet;

use self::table::Table;
use crate::harness::cluster::Software;
use crate::harness::options::Options;
use crate::harness::process;
use crate::workspace;

const USAGE: &str = "\
usage: cargo xtask perf [GROUP...] [--reference PATH|none] [--subject PATH] [--keys NUMBER]

Groups: one, three, memory, large, objects, connections, proxy, floods, beside, deletions, v2, leases. The reference is etcd
or another build of Quorate; the subject is built with the profile `dist`. --keys is for large, objects and leases.
Without arguments, or with only --subject, all groups but leases are measured and the documents are updated.";
const GROUPS: [&str; 11] = [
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
/// A group that has to be named, because etcd needs half an hour for it.
const LEASES: &str = "leases";

/// The reference and the subject, whose `bench` loads both.
type Pair = [Rc<Software>; 2];

/// Measures the groups and prints their tables.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let named =
        arguments.iter().take_while(|word| GROUPS.contains(word) || **word == LEASES).count();
    let (groups, flags) = arguments.split_at(named);
    let groups = if groups.is_empty() { &GROUPS } else { groups };
    let options = Options::parse(USAGE, &["--reference", "--subject", "--keys"], flags)?;
    let subject = options.path("--subject").or_else(|_absent| build_subject())?;
    let subject = Software::of(&subject)?;
    let mut pairs = Vec::new();
    for group in groups {
        if options.text("--reference") == Some("none") {
            pairs.push([Rc::clone(&subject), Rc::clone(&subject)]);
            continue;
        }
        let reference = match (options.path("--reference"), *group) {
            (Ok(given), _) => given,
            (Err(_), "v2") => etcd("etcd-2.0", "reference-2.0")?,
            (Err(_), _) => etcd("etcd", "reference")?,
        };
        pairs.push([Software::of(&reference)?, Rc::clone(&subject)]);
    }
    process::use_all_descriptors()?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (started, mut tables) = (Instant::now(), Vec::new());
    for (group, pair) in groups.iter().zip(&pairs) {
        workspace::warn(&format!("{group} (after {} s)", started.elapsed().as_secs()));
        let table = LocalSet::new().block_on(&runtime, measure(group, pair, &options));
        let table = table.with_context(|| format!("group {group}"))?;
        workspace::say(&format!("\n{}\n", table.markdown()));
        tables.push((*group, table));
    }
    if matches!(arguments, [] | ["--subject", _]) {
        page::write(&tables, &subject, started.elapsed())?;
    }
    Ok(())
}

async fn measure(group: &str, pair: &Pair, options: &Options<'_>) -> Result<Table> {
    match group {
        "one" => requests::measure(pair, 1, requests::ONE_MEMBER).await,
        "three" => requests::measure(pair, 3, requests::THREE_MEMBERS).await,
        "memory" => memory::measure(pair).await,
        "large" | "objects" => {
            large::measure(pair, options.number("--keys", large::KEYS)?, group == "objects").await
        }
        LEASES => leases::measure(pair, options.number("--keys", leases::LEASES)?).await,
        "connections" => connections::measure(pair).await,
        "proxy" => requests::measure(pair, 1, requests::PROXY).await,
        "beside" => beside::measure(pair).await,
        "deletions" => deletions::measure(pair).await,
        "floods" => floods::measure(pair).await,
        "v2" => waits::measure(pair).await,
        _ => bail!("{USAGE}"),
    }
}

fn build_subject() -> Result<PathBuf> {
    let build = ["build", "--profile=dist", "--locked", "--package=quorate"];
    ensure!(workspace::cargo().args(build).status()?.success(), "building Quorate failed");
    let metadata = workspace::metadata()?;
    let target = metadata["target_directory"].as_str().context("no target directory")?;
    Ok(Path::new(target).join("dist/quorate"))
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
