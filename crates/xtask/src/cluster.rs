//! `cargo xtask cluster`: a cluster of several members on this machine, to try things on.
//!
//! Ports are those of etcd's own Procfile. Data stays where it is between runs: starting again is a restart of all members.
//! Ctrl-C reaches the members, too, and this waits until they have ended.

use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::builder::RangedU64ValueParser;

use crate::workspace;

/// The ports of a seventh member would be above 65535.
const MEMBERS_MAX: u64 = 6;

/// How often is looked whether a member has ended.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the members and waits for them.
pub(crate) fn run(plan: &Plan) -> Result<()> {
    let binary = match &plan.binary {
        Some(binary) => binary.clone(),
        None => build()?,
    };
    let mut members: Vec<(String, Child)> = Vec::new();
    for number in 1..=plan.members {
        let mut command = plan.command(&binary, number);
        let name = name(number);
        let mut child = command
            .stderr(Stdio::piped())
            .stdin(Stdio::null())
            .spawn()
            .with_context(|| format!("cannot start {}", binary.display()))?;
        workspace::say(&format!(
            "{name} is process {}: kill {} ends it; again: {}",
            child.id(),
            child.id(),
            line(&command)
        ));
        if let Some(output) = child.stderr.take() {
            let name = name.clone();
            thread::spawn(move || pass_on(&name, output));
        }
        members.push((name, child));
    }
    let endpoints: Vec<_> = (1..=plan.members).map(client_url).collect();
    workspace::say(&format!("quorate ctl --endpoints {} member list", endpoints.join(",")));
    while !members.is_empty() {
        thread::sleep(LOOK_INTERVAL);
        for (name, child) in &mut members {
            if let Some(status) = child.try_wait()? {
                workspace::say(&format!("{name} has ended: {status}"));
            }
        }
        members.retain_mut(|(_, child)| matches!(child.try_wait(), Ok(None)));
    }
    Ok(())
}

/// What is to be started.
#[derive(clap::Parser)]
pub(crate) struct Plan {
    #[arg(long, default_value_t = 3)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::from(1..=MEMBERS_MAX))]
    members: usize,
    /// What to start; target/quick/quorate by default, which is built first.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Where the members' data is.
    #[arg(long, default_value = "target/cluster")]
    dir: PathBuf,
    /// Further flags for each member.
    #[arg(last = true)]
    flags: Vec<String>,
}

impl Plan {
    fn command(&self, binary: &Path, number: usize) -> Command {
        let members: Vec<_> = (1..=self.members)
            .map(|number| format!("{}={}", name(number), peer_url(number)))
            .collect();
        let (client, peer) = (client_url(number), peer_url(number));
        let (data, list) = (self.dir.join(name(number)), members.join(","));
        let mut command = Command::new(binary);
        command.args([
            format!("--name={}", name(number)),
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster={list}"),
        ]);
        command.args(&self.flags);
        command
    }
}

fn name(number: usize) -> String {
    format!("infra{number}")
}

fn client_url(number: usize) -> String {
    let port = if number == 1 { 2379 } else { 10_000 * number + 2379 };
    format!("http://127.0.0.1:{port}")
}

fn peer_url(number: usize) -> String {
    format!("http://127.0.0.1:{}", 10_000 * number + 2380)
}

fn build() -> Result<PathBuf> {
    let built = workspace::cargo().args(["build", "--profile=quick", "--locked"]).status();
    if !built.context("cannot run cargo")?.success() {
        bail!("the build failed");
    }
    Ok(workspace::root().join("target/quick/quorate"))
}

/// The command as one would type it.
fn line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

fn pass_on(name: &str, output: impl Read) {
    for line in BufReader::new(output).split(b'\n') {
        let Ok(line) = line else { return };
        workspace::say(&format!("{name} | {}", String::from_utf8_lossy(&line)));
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn members_have_the_ports_of_the_procfile() {
        let parse = |words: &[&str]| Plan::try_parse_from([&["cluster"], words].concat());
        let plan = parse(&["--members", "3", "--", "--snapshot-count=10"]).expect("a plan");
        let line = line(&plan.command(Path::new("quorate"), 2));
        assert!(
            line.starts_with("quorate --name=infra2 --data-dir=target/cluster/infra2"),
            "{line}"
        );
        assert!(line.contains("--listen-client-urls=http://127.0.0.1:22379"), "{line}");
        assert!(
            line.contains("infra1=http://127.0.0.1:12380,infra2=http://127.0.0.1:22380,infra3="),
            "{line}"
        );
        assert!(line.ends_with("--snapshot-count=10"), "{line}");
        assert_eq!(client_url(1), "http://127.0.0.1:2379");
        for bad in [&["--members", "0"][..], &["--members", "x"], &["--dir"], &["more"]] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
    }
}
