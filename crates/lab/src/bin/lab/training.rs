//! Records which code runs under `quorate bench`, so that the compiler can optimize for it.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use lab::cluster::{Cluster, Directory, Software};
use lab::network::Network;
use lab::workspace;
use rustix::process::Signal;

/// The compiler optimizes code that never runs for size, so these cover more than the most frequent requests. Their keys
/// together exceed the value cache.
const LOADS: [&str; 11] = [
    "put --total=40000",
    "put --total=300 --value-bytes=200000 --clients=16",
    "get --total=80000",
    "get --total=30000 --clients=32 --connections=32",
    "txn --total=60000 --get-percent=60",
    "txn --total=2000 --get-percent=50 --clients=1",
    "lease --total=80000",
    "watch --total=300",
    "list --total=10",
    "get --total=30000 --keys=50000 --value-bytes=3000 --objects --keep --clients=32",
    "kubernetes --duration=6s --compact",
];

/// Loads clusters of `binary`, which counts what it runs.
pub(crate) fn run(binary: &Path) -> Result<()> {
    for members in [1, 3] {
        workspace::warn(&format!("training with a cluster of {members}"));
        workspace::block_on(load(binary, members))?;
    }
    Ok(())
}

async fn load(binary: &Path, members: usize) -> Result<()> {
    let (directory, software) = (Directory::new("training")?, Software::of(binary)?);
    let mut cluster = Cluster::new(Network::loopback(members + 1), directory.path(), None);
    for _ in 0..members {
        cluster.add(&software)?;
    }
    let mut urls: Vec<String> =
        cluster.addresses().iter().map(|address| format!("http://{address}")).collect();
    // A single member is loaded over TLS, at the port of one more member.
    if let [url] = &mut urls[..] {
        let secured = format!("https://{}", cluster.network.place(members).client);
        cluster
            .flags
            .extend([format!("--listen-client-urls={url},{secured}"), "--auto-tls".to_owned()]);
        *url = secured;
    }
    if members > 1 {
        cluster.use_peer_tls(members)?;
    }
    cluster.start().await?;
    let run = |words: &str, endpoints: &str| {
        let mut command = Command::new(binary);
        command.current_dir(directory.path()).args(words.split(' '));
        workspace::output(command.args([
            "--insecure-skip-tls-verify",
            "--command-timeout=5m",
            "--endpoints",
            endpoints,
        ]))
    };
    for load in LOADS {
        run(&format!("bench {load}"), &urls.join(","))?;
    }
    for command in ["ctl snapshot save snapshot", "ctl endpoint hashkv", "ctl defrag"] {
        run(command, &urls[0])?;
    }
    stop(&mut cluster).await?;
    cluster.start().await?;
    stop(&mut cluster).await
}

/// A process writes its counts when it exits.
async fn stop(cluster: &mut Cluster) -> Result<()> {
    for member in cluster.running() {
        cluster.signal(member, Signal::TERM)?;
        cluster.wait_for_end(member).await?;
    }
    Ok(())
}
