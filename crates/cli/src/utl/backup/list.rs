//! `backup list`.

use backup::{Chain, Expectation, History, Time};
use serde_json::{Value, json};
use tools::command::{Command, Invocation, run};
use tools::exit::Failure;
use tools::printer::si_bytes;
use tools::session::print;
use tools::wording::counted;

use super::{is_json, open, point, texts, window_json, window_problems};

pub(super) const LIST: Command = Command::leaf(
    "list <url>",
    "Lists the chains, what each can restore, gaps and forks",
    run!(run),
);

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let is_json = is_json(&invocation)?;
    let backup = open(&invocation).await?;
    let (chains, gaps) = (backup.catalog().chains(), backup.catalog().gaps());
    let (histories, window) =
        (&backup.catalog().histories, backup.window(Time::now(), Expectation::default()));
    let latest = backup.latest().map(|(chain, revision)| format!("{chain}@{revision}"));
    if is_json {
        let gaps: Vec<_> = gaps
            .iter()
            .map(|(after, before)| json!({ "after": point(*after), "before": point(*before) }))
            .collect();
        let chains: Vec<_> = chains.map(as_json).collect();
        let histories: Value = histories.iter().map(history_json).collect();
        return print(&format!(
            "{}\n",
            json!({ "chains": chains, "gaps": gaps, "histories": histories, "latest": latest.ok(), "window": window_json(&window) })
        ));
    }
    let mut lines: Vec<String> = chains.flat_map(as_lines).collect();
    if histories.len() > 1 {
        let current = backup.catalog().head().ok().map(|head| format!("current: {head}"));
        lines.extend(
            histories
                .iter()
                .filter(|it| it.is_replaced)
                .map(|it| format!("replaced: {it}"))
                .chain(current),
        );
    }
    lines.extend(
        gaps.iter().map(|(after, before)| format!("gap: nothing between {after} and {before}")),
    );
    let problems = window_problems(&window).into_iter().filter(|(kind, _)| *kind != "gap");
    lines.extend(problems.map(|(_, text)| format!("problem: {text}")));
    match latest {
        Ok(latest) => lines.push(format!("latest: {latest}")),
        Err(error) => lines.extend(window.is_ok().then(|| format!("problem: {error}"))),
    }
    print(&(lines.join("\n") + "\n"))
}

fn history_json(history: &History) -> Value {
    json!({
        "name": history.id.to_string(),
        "parent": history.parent.map(|it| json!({ "history": it.history.to_string(), "revision": it.revision })),
        "replaced": history.is_replaced,
        "latest": history.end.map(|(chain, end)| format!("{chain}@{}", end.revision)),
    })
}

fn as_json(chain: &Chain) -> Value {
    let (files, bytes) = chain.size();
    let parts = chain.restorable().into_iter().map(|part| json!({ "first": point(part.first), "last": point(part.last), "snapshots": part.snapshots() }));
    json!({
        "name": chain.name.to_string(),
        "cluster": format!("{:x}", chain.name.cluster),
        "member": format!("{:x}", chain.name.member),
        "history": chain.history.to_string(),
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
        format!("  in history {}", chain.history),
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
