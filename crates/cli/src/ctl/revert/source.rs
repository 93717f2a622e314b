//! Reads the old versions of keys: from the cluster's history, and from the backup where that is compacted,
//! or from a snapshot file.

use backup::{Backup, Rebuilt, Scope, Target};
use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::{RangeRequest, ResponseHeader};
use proto::mvccpb::KeyValue;
use tools::backup_flags;
use tools::command::Values;
use tools::exit::{ERROR, Failure};
use tools::progress::{showing, steps};
use tools::session::pages::Pages;
use tools::wording::counted;
use tracing::instrument::WithSubscriber as _;
use tracing::subscriber::NoSubscriber;

use super::writer::Writer;
use super::{BACKUP_URL, SNAPSHOT};
use crate::utl::snapshot_keys::SnapshotKeys;

pub(super) struct Source<'a> {
    values: &'a Values,
    keys: RangeRequest,
    target: Target,
    /// Is kept for a second pass.
    rebuilt: Option<Rebuilt>,
    snapshot: Option<SnapshotKeys>,
}

impl<'a> Source<'a> {
    pub(super) fn new(
        values: &'a Values,
        keys: RangeRequest,
        target: Target,
    ) -> Result<Self, Failure> {
        let revision = if let Target::Revision(revision) = target { revision } else { 0 };
        let open = |path: &str| {
            SnapshotKeys::open(path.as_ref(), &RangeRequest { revision, ..keys.clone() })
        };
        let snapshot = values.given(SNAPSHOT.name).map(open).transpose()?;
        Ok(Self { values, keys, target, rebuilt: None, snapshot })
    }

    /// Passes all old versions to `writer`.
    pub(super) async fn read(&mut self, writer: &mut Writer<'_>) -> Result<(), Failure> {
        let (done, mut left) = (writer.done, self.keys.clone());
        let status = || format!("compared {}", counted(done.get(), "key"));
        if let Some(snapshot) = &self.snapshot {
            writer.report.revision = snapshot.revision;
            writer.report.snapshot = Some(self.values.text(&SNAPSHOT).to_owned());
            let written = async {
                for old in snapshot.records() {
                    writer.add(old?).await?;
                }
                Ok(writer.flush().await?)
            };
            return showing(status, Box::pin(written)).await;
        }
        // What the user has chosen may be another history, whose revisions mean other data.
        if let (Target::Revision(revision), None) = (self.target, backup_flags::scope(self.values)?)
        {
            writer.report.revision = revision;
            // A compacted revision is expected here, and the client's warning looks like a failure.
            let read =
                from_history(writer, &mut left, revision).with_subscriber(NoSubscriber::new());
            match showing(status, Box::pin(read)).await {
                Err(error) if error.is_compacted() && self.values.text(&BACKUP_URL).is_empty() => {
                    return Err(Failure::new(
                        ERROR,
                        format!(
                            "revision {revision} is compacted; name the backup with --backup-url"
                        ),
                    ));
                }
                Err(error) if error.is_compacted() => {}
                ended => return Ok(ended?),
            }
        }
        let rebuilt = match self.rebuilt.take() {
            Some(rebuilt) => rebuilt,
            None => Box::pin(self.rebuild(writer)).await?,
        };
        let rebuilt = self.rebuilt.insert(rebuilt);
        (writer.report.revision, writer.report.chain) =
            (rebuilt.revision(), Some((rebuilt.chain, rebuilt.confirmed)));
        let written = async {
            for record in rebuilt.records() {
                let old = KeyValue::decode(record?).map_err(|error| Failure::new(ERROR, error))?;
                if old.key >= left.key {
                    writer.add(old).await?;
                }
            }
            Ok(writer.flush().await?)
        };
        showing(status, Box::pin(written)).await
    }

    async fn rebuild(&self, writer: &Writer<'_>) -> Result<Rebuilt, Failure> {
        let (keys, chosen) = (&self.keys, backup_flags::scope(self.values)?);
        let mut backup = backup_flags::open(self.values.text(&BACKUP_URL), self.values).await?;
        // After the listing, so that the cluster is not behind its own backup.
        let cluster = header(writer, &keys.key).await?;
        let has_others =
            backup.catalog().histories.iter().any(|it| it.id.cluster != cluster.cluster_id);
        backup.narrow(chosen.unwrap_or(Scope::Cluster(cluster.cluster_id)))?;
        let is_wanted = |key: &[u8]| match &keys.range_end[..] {
            [] => key == keys.key,
            end => *key >= keys.key && (end == [0] || key < end),
        };
        let rebuilt =
            backup.rebuild(self.target, &is_wanted, &std::env::temp_dir(), &mut steps()).await;
        let rebuilt = match rebuilt {
            Err(backup::Error::Unreachable(text)) if has_others && chosen.is_none() => {
                let hint = "For data from before a restore, add --history; `quorate utl backup list` shows the names.";
                return Err(Failure::new(ERROR, format!("{text}\n{hint}")));
            }
            rebuilt => rebuilt?,
        };
        if chosen.is_none() {
            check_is_own_past(&backup, &rebuilt, cluster.revision)?;
        }
        Ok(rebuilt)
    }
}

/// Fails unless a cluster that is at `revision` has gone through the `rebuilt` state.
fn check_is_own_past(backup: &Backup, rebuilt: &Rebuilt, revision: i64) -> Result<(), Failure> {
    let head = backup.catalog().head()?;
    let is_behind = head.end.is_some_and(|(_, end)| end.revision > revision);
    if !is_behind && backup.catalog().descends(head.id, rebuilt.origin()) {
        return Ok(());
    }
    Err(Failure::new(
        ERROR,
        format!(
            "the backup has revision {} only in a timeline that the cluster has left; to take the \
             keys from there, add --history {}",
            rebuilt.revision(),
            rebuilt.history
        ),
    ))
}

/// Reverts `keys` page by page. After an error, `keys` are those that are left.
async fn from_history(
    writer: &mut Writer<'_>,
    keys: &mut RangeRequest,
    revision: i64,
) -> Result<(), client::Error> {
    let mut pages = Pages::new(RangeRequest { revision, ..keys.clone() });
    while let Some(page) = pages.next(&writer.client()).await? {
        for old in page {
            writer.add(old).await?;
        }
        writer.flush().await?;
        keys.key = pages.rest.key.clone();
    }
    Ok(())
}

/// Asks with a read that the user needs the permission for anyway.
async fn header(writer: &Writer<'_>, key: &Bytes) -> Result<ResponseHeader, client::Error> {
    let request = RangeRequest { key: key.clone(), count_only: true, ..RangeRequest::default() };
    Ok(writer.client().range(request).await?.header.unwrap_or_default())
}
