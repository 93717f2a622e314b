//! `snapshot save`: writes a member's backend to a file, completely or not at all.

use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use client::{Checksum, Client, Code, Snapshot, Verdict};
use futures_util::future::join_all;
use tools::command::{Command, Flag, Invocation};
use tools::exit::{Failure, INTERRUPTED};
use tools::go;
use tools::printer::si_bytes;
use tools::progress::progress;
use tools::session::context::Context;
use tools::session::{log, print};

use super::{MAINTENANCE, former};

const EXAMPLE: &str = r"  # Save snapshot to a given file
  etcdctl snapshot save /backup/etcd-snapshot.db
  
  # Get snapshot from given address and save it to file
  etcdctl snapshot save --endpoints=127.0.0.1:3000 /backup/etcd-snapshot.db
  
  # Get snapshot from given address with certificates
  etcdctl --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/ca.crt --cert=/etc/etcd/etcd.crt --key=/etc/etcd/etcd.key snapshot save /backup/etcd-snapshot.db
  
  # Get snapshot with certain user and password
  etcdctl --user=root --password=password123 snapshot save /backup/etcd-snapshot.db
  
  # Get snapshot from given address with timeout
  etcdctl --endpoints=https://127.0.0.1:2379 --dial-timeout=20s snapshot save /backup/etcd-snapshot.db
  
  # Save snapshot with desirable time format
  etcdctl snapshot save /mnt/backup/etcd/backup_$(date +%Y%m%d_%H%M%S).db";

const ALLOW_STALE: Flag = Flag::switch(
    "allow-stale",
    "Save the member's data even if the other members serve without it",
);

/// The command.
pub(super) const SNAPSHOT: Command = Command {
    usage: "snapshot <subcommand>",
    short: "Manages etcd node snapshots",
    example: Some(EXAMPLE),
    group: MAINTENANCE,
    children: &[Command {
        usage: "save <filename>",
        short: "Stores an etcd node backend snapshot to a given file",
        example: Some(EXAMPLE),
        flags: &[ALLOW_STALE],
        run: Some(|invocation| Box::pin(save(invocation))),
        ..Command::NONE
    }],
    former: &[former::RESTORE, crate::utl::status::STATUS],
    ..Command::NONE
};

/// A backup is readable by its owner only.
const MODE: u32 = 0o600;
const WRITE_BYTES: usize = 512 << 10;
/// The disk begins to write after each so many bytes. Otherwise it would be idle until the end.
const WRITEBACK_BYTES: u64 = 8 << 20;

async fn save(invocation: Invocation) -> Result<(), Failure> {
    let path = invocation.arguments.first().filter(|_| invocation.arguments.len() == 1);
    let path = path
        .map(PathBuf::from)
        .ok_or_else(|| Failure::bad_arguments("snapshot save expects one argument <filename>"))?;
    let context = Context::new(&invocation)?;
    let interrupted = |text: String| Failure::new(INTERRUPTED, text);
    let [endpoint] = context.config.endpoints.as_slice() else {
        let endpoints = context.config.endpoints.join(" ");
        return Err(interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{endpoints}]"
        )));
    };
    let client = context.client().await;
    let mut client = client.map_err(|failure| Failure { code: INTERRUPTED, ..failure })?;
    // The default timeout is for short commands, so it applies only if it was given.
    if context.is_timeout_given {
        client = client.with_timeout(context.command_timeout);
    }
    if !invocation.values.bool(&ALLOW_STALE) {
        check_current(&context, &client, endpoint).await.map_err(interrupted)?;
    }
    let version = fetch_to(&client, endpoint, &path).await.map_err(interrupted)?;
    print(&format!("Snapshot saved at {}\n", path.display()))?;
    if !version.is_empty() {
        print(&format!("Server version {version}\n"))?;
    }
    Ok(())
}

/// Fails if the member is cut off from others that serve. If none does, its data may be the best that is left.
async fn check_current(context: &Context, client: &Client, endpoint: &str) -> Result<(), String> {
    // Waits for the server as long as the snapshot would, which also reports all other errors.
    let own = match client.status().await {
        Ok(status) => status.header.unwrap_or_default(),
        Err(error) if error.code() == Some(Code::DeadlineExceeded) => return Err(error.in_full()),
        Err(_) => return Ok(()),
    };
    let serves = async |client: &Client| {
        let status = client.status().await?;
        let is_led =
            status.leader != 0 && status.header.unwrap_or_default().cluster_id == own.cluster_id;
        // After a linearizable call, the member has applied all writes so far.
        Ok(is_led && client.member_list(true).await.is_ok())
    };
    let hurried = || client.with_timeout(context.command_timeout);
    let is_current = async || serves(&hurried()).await.unwrap_or(false);
    if is_current().await {
        return Ok(());
    }
    // A learner of etcd lists no members.
    let Ok(listed) = hurried().member_list(false).await else { return Ok(()) };
    let others = listed.members.iter().filter(|member| member.id != own.member_id);
    let answers = others
        .flat_map(|member| &member.client_urls)
        .map(async |url| matches!(context.ask(url, &serves).await, Ok(Ok(true))).then_some(url));
    match join_all(answers).await.into_iter().flatten().next() {
        // An election may have ended meanwhile.
        _ if is_current().await => {}
        Some(url) => {
            return Err(format!(
                "{endpoint} is cut off from its cluster, and may lack writes. Save the snapshot at \
                 {url}, or pass --allow-stale"
            ));
        }
        None => log::warn("no member with a quorum answers; the snapshot may lack writes", &[]),
    }
    Ok(())
}

/// Writes to a temporary file and renames it when it is complete and durable. Returns the server's version.
async fn fetch_to(client: &Client, endpoint: &str, path: &Path) -> Result<String, String> {
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    let shown = part.display();
    // A leftover file would keep its mode. If it stays, the next line says why.
    drop(std::fs::remove_file(&part));
    let file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(&part).map_err(
        |error| format!("could not open {shown} ({})", go::system_text("open", &part, &error)),
    )?;
    log::info("created temporary db file", &[("path", shown.to_string())]);
    let outcome = async {
        let start = Instant::now();
        let mut snapshot = client.snapshot().await.map_err(|error| error.in_full())?;
        log::info("fetching snapshot", &[("endpoint", endpoint.to_owned())]);
        let size = receive(client, &mut snapshot, file).await?;
        log::info(
            "fetched snapshot",
            &[
                ("endpoint", endpoint.to_owned()),
                ("size", si_bytes(size)),
                ("took", go::duration(start.elapsed())),
                ("etcd-version", snapshot.version().to_owned()),
            ],
        );
        std::fs::rename(&part, path)
            .map_err(|error| format!("could not rename {shown} to {} ({error})", path.display()))?;
        log::info("saved", &[("path", path.display().to_string())]);
        Ok(snapshot.version().to_owned())
    }
    .await;
    if outcome.is_err()
        && let Err(error) = std::fs::remove_file(&part)
    {
        log::warn("Failed to cleanup .part file", &[("error", error.to_string())]);
    }
    outcome
}

/// Writes all pieces and verifies the digest at the end. Returns the size.
async fn receive(client: &Client, snapshot: &mut Snapshot, file: File) -> Result<u64, String> {
    let mut writer = BufWriter::with_capacity(WRITE_BYTES, &file);
    let mut checksum = Checksum::default();
    let mut progress = progress("receiving");
    let pieces = async {
        while let Some(piece) = snapshot.next().await.map_err(|error| error.to_string())? {
            writer.write_all(&piece).map_err(|error| error.to_string())?;
            checksum.update(&piece);
            if checksum.size() % WRITEBACK_BYTES < piece.len() as u64 {
                sys::file::start_writeback(&file);
            }
            progress(checksum.size(), checksum.size() + snapshot.remaining_bytes());
        }
        writer.flush().map_err(|error| error.to_string())
    };
    let pieces = client.bound(pieces).await.map_err(|error| error.to_string()).flatten();
    pieces.map_err(|error: String| format!("could not write snapshot: {error}"))?;
    let size = checksum.size();
    match checksum.finish() {
        Verdict::Whole => {}
        Verdict::Missing => return Err(format!("sha256 checksum not found [bytes: {size}]")),
        Verdict::Wrong => return Err(format!("sha256 checksum does not match [bytes: {size}]")),
    }
    file.sync_all().map_err(|error| format!("could not fsync snapshot: {error}"))?;
    Ok(size)
}
