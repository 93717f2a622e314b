//! The auth buckets of members, read from their snapshots: `HashKV` covers the keys only.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use proto::etcdserverpb::SnapshotRequest;
use storage::OsDisk;
use storage::bolt::Bolt;

use super::api::Api;
use super::hashes::Named;

/// What the names of these buckets begin with.
const PREFIX: &[u8] = b"auth";
/// How long a member may take to have in its database what another one has.
const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

/// The pairs of all auth buckets, one a line.
type Pairs = Vec<String>;

/// Compares the auth buckets of all `members`, which have to become equal; returns how many pairs they have.
pub async fn compare(members: &[Named]) -> Result<usize> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut read = Vec::new();
        for (name, api) in members {
            read.push((name, read_pairs(api).await.with_context(|| name.clone())?));
        }
        let Some(((first, expected), others)) = read.split_first() else { return Ok(0) };
        let Some((name, pairs)) = others.iter().find(|(_, pairs)| pairs != expected) else {
            return Ok(expected.len());
        };
        if Instant::now() > deadline {
            let missing = |from: &Pairs, other: &Pairs| -> Vec<String> {
                from.iter().filter(|pair| !other.contains(pair)).cloned().collect()
            };
            bail!(
                "auth buckets differ: only {first} has {:#?}, only {name} has {:#?}",
                missing(expected, pairs),
                missing(pairs, expected)
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn read_pairs(api: &Api) -> Result<Pairs> {
    let mut file = tempfile::NamedTempFile::new()?;
    let mut pieces = api.maintenance().snapshot(SnapshotRequest {}).await?.into_inner();
    while let Some(piece) = pieces.message().await? {
        file.write_all(&piece.blob)?;
    }
    let database = Bolt::open(&OsDisk, file.path())?;
    let mut pairs = Vec::new();
    for bucket in database.buckets() {
        let (name, bucket) = bucket?;
        if !name.starts_with(PREFIX) {
            continue;
        }
        let name = name.escape_ascii();
        for pair in bucket.pairs() {
            let (key, value) = pair?;
            pairs.push(format!("{name}/{} = {}", key.escape_ascii(), value.escape_ascii()));
        }
    }
    Ok(pairs)
}
