//! `backup list`.

use backup::{Chain, Scope};
use serde_json::{Value, json};

use super::{is_json, open, point, texts};
use crate::command::{Command, Invocation, run};
use crate::ctl::print;
use crate::exit::Failure;
use crate::printer::si_bytes;
use crate::text::counted;

pub(super) const LIST: Command =
    Command::leaf("list <url>", "Lists the chains, what each can restore, and gaps", run!(run));

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let is_json = is_json(&invocation)?;
    let backup = open(&invocation, Scope::All).await?;
    let (chains, gaps) = (&backup.catalog().chains, backup.catalog().gaps());
    let latest = backup.latest().map(|(chain, revision)| format!("{chain}@{revision}"));
    if is_json {
        let gaps: Vec<_> = gaps
            .iter()
            .map(|(after, before)| json!({ "after": point(*after), "before": point(*before) }))
            .collect();
        let chains: Vec<_> = chains.iter().map(as_json).collect();
        return print(&format!(
            "{}\n",
            json!({ "chains": chains, "gaps": gaps, "latest": latest })
        ));
    }
    let mut lines: Vec<String> = chains.iter().flat_map(as_lines).collect();
    lines.extend(
        backup
            .check_exists()
            .and_then(|()| backup.catalog().check_places())
            .err()
            .map(|empty| empty.to_string()),
    );
    lines.extend(
        gaps.iter().map(|(after, before)| format!("gap: nothing between {after} and {before}")),
    );
    lines.extend(latest.map(|latest| format!("latest: {latest}")));
    print(&(lines.join("\n") + "\n"))
}

fn as_json(chain: &Chain) -> Value {
    let (files, bytes) = chain.size();
    let parts = chain.restorable().into_iter().map(|part| json!({ "first": point(part.first), "last": point(part.last), "snapshots": part.snapshots() }));
    json!({
        "name": chain.name.to_string(),
        "cluster": format!("{:x}", chain.name.cluster),
        "member": format!("{:x}", chain.name.member),
        "files": files,
        "bytes": bytes,
        "restorable": parts.collect::<Value>(),
        "problems": texts(&chain.problems()),
    })
}

fn as_lines(chain: &Chain) -> Vec<String> {
    let ((files, bytes), name, parts) = (chain.size(), chain.name, chain.restorable());
    let size = format!("{}, {}", counted(files as u64, "file"), si_bytes(bytes));
    let mut lines = vec![
        name.to_string(),
        format!("  member {:x} of cluster {:x}: {size}", name.member, name.cluster),
    ];
    lines.extend(parts.iter().map(|part| {
        format!(
            "  restores {} to {}, from {}",
            part.first,
            part.last,
            counted(part.snapshots() as u64, "snapshot")
        )
    }));
    if parts.is_empty() {
        lines.push("  restores nothing: it has no complete snapshot".to_owned());
    }
    lines.extend(chain.problems().iter().map(|problem| format!("  problem: {problem}")));
    lines
}
