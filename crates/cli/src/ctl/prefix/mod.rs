//! `prefix` and its subcommands, which set limits for the tenants of a shared cluster.

pub(super) mod stored;

use machine::rules::{Limits, Pattern};
use serde::Serialize;
use text::units::binary_size;
use tools::command::{Command, Flag, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::inspect::cluster::Cluster;
use tools::inspect::name::Name;
use tools::inspect::prefixes::{Prefixes, table};
use tools::session::{complain, print};
use tools::wording::{columns, grouped, is_json};

use super::MAINTENANCE;
use stored::{Change, Stored, parse_bytes, parse_keys};

const BYTES: Flag =
    Flag::text("bytes", "The most bytes of each prefix, with history, as in 400MiB, or none");
const KEYS: Flag = Flag::text("keys", "The most keys of each prefix, or none");
pub(super) const FORCE: Flag =
    Flag::switch("force", "Set a limit even if a prefix has already reached it");

pub(super) const PREFIX: Command = Command {
    usage: "prefix <subcommand>",
    short: "Limits the bytes and keys of prefixes, and shows their usage",
    group: MAINTENANCE,
    is_exact: true,
    children: &[
        Command::leaf("limit <pattern>", "Sets the limits of each matching prefix", run!(limit))
            .long(
                "Sets the limits of each prefix that matches the pattern, in which * stands for\n\
                 one segment. A limit that is not given stays. A rule without limits only\n\
                 counts.\n",
            )
            .example("  etcdctl prefix limit '/tenants/*/' --bytes 400MiB --keys 50000")
            .flags(&[BYTES, FORCE, KEYS]),
        Command::leaf("list [prefix]", "Lists the rules, and the usage of prefixes", run!(list)),
        Command::leaf("remove <pattern>", "Removes a rule, and no keys", run!(remove)),
    ],
    ..Command::NONE
};

fn pattern(invocation: &Invocation) -> Result<Pattern, Failure> {
    let (Some(text), 1) = (invocation.bytes(0), invocation.arguments.len()) else {
        return Err(Failure::bad_arguments("give one pattern, in quotes: '/tenants/*/'"));
    };
    Pattern::parse(&text).map_err(Failure::bad_arguments)
}

async fn limit(invocation: Invocation) -> Result<(), Failure> {
    let (pattern, values) = (pattern(&invocation)?, &invocation.values);
    let given = |flag: &Flag, parse: fn(&str) -> Result<Option<u64>, String>| {
        let bad = |why| Failure::bad_arguments(format!("--{}: {why}", flag.name));
        values.given(flag.name).map(parse).transpose().map_err(bad)
    };
    let (bytes, keys) = (given(&BYTES, parse_bytes)?, given(&KEYS, parse_keys)?);
    let cluster = Cluster::new(&invocation)?;
    let stored = Stored::read(&cluster.context).await?;
    let before = stored.limits(&pattern).unwrap_or_default();
    let limits = Limits { bytes: bytes.unwrap_or(before.bytes), keys: keys.unwrap_or(before.keys) };
    let changes = [Change { pattern, limits: Some(limits) }];
    let preview = stored.preview(&cluster, &changes).await?;
    if let Some(refused) = preview.refused {
        if !values.bool(&FORCE) {
            let text = format!("{refused}Nothing was written. Raise the limit, or add --force");
            return Err(Failure::new(ERROR, text));
        }
        complain(&format!("Note: {refused}"))?;
    }
    stored.write(&changes).await?;
    note(&preview.notes)?;
    done(&cluster, &changes[0])
}

async fn remove(invocation: Invocation) -> Result<(), Failure> {
    let change = Change { pattern: pattern(&invocation)?, limits: None };
    let cluster = Cluster::new(&invocation)?;
    let stored = Stored::read(&cluster.context).await?;
    if !stored.has(&change.pattern) {
        return Err(Failure::new(ERROR, "no rule has this pattern; `prefix list` shows them"));
    }
    stored.write(std::slice::from_ref(&change)).await?;
    done(&cluster, &change)
}

fn done(cluster: &Cluster, change: &Change) -> Result<(), Failure> {
    if is_json(cluster.context.printer.format)? {
        let pattern = Name(change.pattern.as_bytes().clone());
        return print(&format!("{}\n", serde_json::json!(Rule { pattern, limits: change.limits })));
    }
    print(&format!("Wrote 1 change: {change}\n"))
}

pub(super) fn note(notes: &[String]) -> Result<(), Failure> {
    notes.iter().try_for_each(|note| complain(&format!("Note: {note}.\n")))
}

#[derive(Serialize)]
struct Rule {
    pattern: Name,
    /// Absent for a rule that was removed, or whose value is not valid.
    limits: Option<Limits>,
}

#[derive(Serialize)]
struct Listing {
    rules: Vec<Rule>,
    #[serde(flatten)]
    usage: Prefixes,
}

async fn list(invocation: Invocation) -> Result<(), Failure> {
    if invocation.arguments.len() > 1 {
        return Err(Failure::bad_arguments("prefix list takes at most one prefix"));
    }
    let wanted = invocation.bytes(0).unwrap_or_default();
    let cluster = Cluster::new(&invocation)?;
    let is_json = is_json(cluster.context.printer.format)?;
    let stored = Stored::read(&cluster.context).await?;
    let rule =
        |it: &Pattern| Rule { pattern: Name(it.as_bytes().clone()), limits: stored.limits(it) };
    let rules: Vec<Rule> = stored.patterns().map(rule).collect();
    // The rules of a cluster of etcds are still worth showing.
    let mut usage = cluster.prefixes().await.unwrap_or_else(|why| Prefixes {
        prefixes: Vec::new(),
        is_counting: false,
        suspended: Vec::new(),
        notes: vec![why.0],
    });
    // The limit of a shorter prefix applies too.
    usage.prefixes.retain(|it| it.name.0.starts_with(&wanted) || wanted.starts_with(&it.name.0));
    if is_json {
        return print(&format!("{}\n", serde_json::json!(Listing { rules, usage })));
    }
    let mut parts = vec![rules_table(&rules)];
    parts.extend((!usage.prefixes.is_empty()).then(|| table(usage.prefixes.iter())));
    if usage.is_counting {
        parts.push("Older records are still being counted, so the usage may be higher.\n".into());
    }
    if !usage.suspended.is_empty() {
        parts.push(format!("Suspended users: {}\n", usage.suspended.join(", ")));
    }
    print(&parts.join("\n"))?;
    note(&usage.notes)
}

fn rules_table(rules: &[Rule]) -> String {
    if rules.is_empty() {
        return "No prefix has a limit.\n".to_owned();
    }
    let rows = rules.iter().map(|Rule { pattern, limits }| {
        let missing = if limits.is_some() { "-" } else { "invalid" };
        let Limits { bytes, keys } = limits.unwrap_or_default();
        let cell = |text: Option<String>| text.unwrap_or_else(|| missing.to_owned());
        [cell(bytes.map(binary_size)), cell(keys.map(grouped)), pattern.text()]
    });
    columns([">BYTES", ">KEYS", "RULE"], rows)
}
