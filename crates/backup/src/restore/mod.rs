//! Reads a backup. The result is exactly what was asked for, or an error.
//!
//! A file that turns out to be damaged is treated as missing, and the choice is made again. That finds an older snapshot
//! or another member's chain, or else the last revision that can still be restored.

pub(crate) mod choice;
mod files;
pub(crate) mod log;
mod newest;
mod state;
pub(crate) mod verify;

use std::fmt::Write as _;
use std::io::BufWriter;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use bytes::Bytes;

use crate::catalog::total_bytes;
use crate::format::names::{FileName, Kind};
use crate::{Catalog, Chain, ChainName, Error, Keys, Store, Time};
use choice::{Plan, Scope, Target};
use files::Files;
use state::{Merge, State};

/// Memory for a listing: about ten million files.
const LISTING_BYTES_MAX: usize = 512 << 20;
const PROBLEMS_SHOWN_MAX: usize = 5;
const OUTPUT_BUFFER_BYTES: usize = 1 << 20;

/// Is called with the current step, and how much of how much is done.
pub type Progress<'a> = dyn FnMut(&'static str, u64, u64) + 'a;

/// The chains of a location, opened for reading.
#[derive(Debug)]
pub struct Backup {
    store: Store,
    keys: Keys,
    scope: Scope,
    catalog: Catalog,
}

/// The state of a cluster at one revision, in temporary files.
#[derive(Debug)]
pub struct Rebuilt {
    /// Where it comes from.
    pub chain: ChainName,
    /// It has all writes that were acknowledged before this time, and may have later ones.
    pub confirmed: Time,
    state: State,
}

impl Backup {
    /// Lists the chains of `scope`. Only [`Scope::All`] may have none.
    pub async fn open(store: Store, keys: Keys, scope: Scope) -> Result<Self, Error> {
        let catalog = store.list(scope, LISTING_BYTES_MAX).await?;
        let wanted = match scope {
            Scope::Cluster(id) if catalog.chains.is_empty() => format!("of cluster {id:x}"),
            Scope::Chain(name) if catalog.chains.is_empty() => name.to_string(),
            _ => return Ok(Self { store, keys, scope, catalog }),
        };
        let location = store.name();
        Err(Error::Unreachable(format!(
            "{location} has no chain {wanted}; `quorate utl backup list` shows the names for --chain"
        )))
    }

    /// Returns the chains.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns the chain and the revision of the latest state, if by the names of the files it can be restored.
    pub fn latest(&self) -> Option<(ChainName, i64)> {
        let chains = choice::newest_chains(&self.catalog)
            .ok()
            .filter(|_| self.catalog.misplaced.is_none())?;
        let revision = choice::latest_revision(&chains);
        let plan = choice::choose(
            chains.into_iter().filter(|chain| chain.unknown.is_empty()),
            Target::Latest,
            revision,
        )
        .ok()??;
        Some((plan.chain, revision))
    }

    /// Fails if there is no chain.
    pub fn check_exists(&self) -> Result<(), Error> {
        if self.catalog.chains.is_empty() {
            self.catalog.check_places()?;
            let location = self.store.name();
            return Err(Error::Unreachable(format!(
                "{location} has no backup; the URL has to be the members' --backup-url"
            )));
        }
        Ok(())
    }

    /// Rebuilds the state at `target`, with the keys that `is_wanted`. Temporary files go to `scratch`.
    pub async fn rebuild(
        &mut self,
        target: Target,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        scratch: &Path,
        progress: &mut Progress<'_>,
    ) -> Result<Rebuilt, Error> {
        self.check_exists()?;
        let (mut chains, mut revision_min) = (self.catalog.chains.iter().collect(), 0);
        if target == Target::Latest {
            self.catalog
                .check_places()
                .map_err(|error| self.unreachable(target, [&error].into_iter()))?;
            chains = choice::newest_chains(&self.catalog)?;
            revision_min = choice::latest_revision(&chains);
        }
        let problems: Vec<Error> = chains.iter().copied().flat_map(Chain::problems).collect();
        // An unknown file may be the newest one under another name.
        let is_usable = |chain: &&Chain| target != Target::Latest || chain.unknown.is_empty();
        let names: Vec<ChainName> =
            chains.into_iter().filter(is_usable).map(|chain| chain.name).collect();
        let mut damage = Vec::new();
        loop {
            let chains = self.catalog.chains.iter().filter(|chain| names.contains(&chain.name));
            let Some(plan) = choice::choose(chains, target, revision_min)? else {
                return Err(self.unreachable(target, damage.iter().chain(&problems)));
            };
            match self.merge(&plan, target, is_wanted, scratch, progress).await {
                Err(Error::File { file, what }) if self.catalog.forget(&file) => {
                    damage.push(Error::File { file, what })
                }
                merged => {
                    let rebuilt = merged?;
                    self.warn(target, &rebuilt, &damage);
                    return Ok(rebuilt);
                }
            }
        }
    }

    async fn merge(
        &self,
        plan: &Plan,
        target: Target,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        scratch: &Path,
        progress: &mut Progress<'_>,
    ) -> Result<Rebuilt, Error> {
        let revision_max =
            if let Target::Revision(revision) = target { revision } else { i64::MAX };
        let mut merge = Merge::new(scratch, plan.files[0].name.batch.revision)?;
        let (mut read, total) = (0, total_bytes(&plan.files));
        let mut files = Files::new(self, plan.chain, &plan.files);
        let mut confirmed = plan.confirmed;
        'files: while let Some(mut content) = files.next().await? {
            while let Some(operation) = content.next()? {
                if matches!(target, Target::Time(time) if operation.time > time) {
                    break 'files;
                }
                if operation.revision <= revision_max {
                    merge.add(&content, &operation.change, is_wanted)?;
                }
            }
            merge.check_end(&content, revision_max)?;
            let FileName { batch, is_last, .. } = content.file.name;
            if is_last && batch.kind == Kind::Changes && batch.revision <= revision_max {
                confirmed = batch.time;
            }
            read += content.file.bytes;
            progress("reading", read, total);
        }
        Ok(Rebuilt { chain: plan.chain, confirmed, state: merge.finish()? })
    }

    fn unreachable<'a>(&self, target: Target, problems: impl Iterator<Item = &'a Error>) -> Error {
        let mut lines: Vec<String> =
            problems.take(PROBLEMS_SHOWN_MAX).map(Error::to_string).collect();
        if lines.is_empty() {
            let has_target =
                |chain: &&Chain| match (target, chain.files.first().zip(chain.newest())) {
                    (Target::Revision(revision), Some((first, last))) => {
                        (first.name.batch.revision..=last.revision).contains(&revision)
                    }
                    (Target::Time(time), Some((_, last))) => {
                        (chain.name.started..=last.time).contains(&time)
                    }
                    _ => target == Target::Latest,
                };
            let chain = self
                .catalog
                .chains
                .iter()
                .filter(has_target)
                .rfind(|chain| chain.first_sequence().is_none());
            lines.push(chain.map_or_else(
                || "no chain has it".to_owned(),
                |chain| chain.lacks_snapshot().to_string(),
            ));
        }
        let (location, instead) = (self.store.name(), choice::alternatives(&self.catalog, target));
        Error::Unreachable(format!(
            "cannot restore {target} from {location}:\n  {}{instead}",
            lines.join("\n  ")
        ))
    }

    fn warn(&self, target: Target, rebuilt: &Rebuilt, damage: &[Error]) {
        for error in damage {
            tracing::warn!(%error, "restored without a file; changes of leases and users after the last change of a key may be missing");
        }
        let chains = &self.catalog.chains;
        let has_gone_back = |chain: &Chain, revision: i64| {
            let mut later = chains
                .iter()
                .filter(|later| later.name.member == chain.name.member && later.name > chain.name);
            revision > rebuilt.revision()
                || later.any(|later| {
                    later.files.first().is_some_and(|file| file.name.batch.revision < revision)
                })
        };
        let mut ends = chains.iter().filter_map(|chain| Some((chain, chain.newest()?.revision)));
        if target == Target::Latest
            && let Some((chain, revision)) =
                ends.rfind(|(chain, revision)| has_gone_back(chain, *revision))
        {
            tracing::warn!(chain = %chain.name, revision, "an unfinished chain is ahead, or the cluster's revision has gone back; if the cluster has lost its data, name the older chain with --chain");
        }
    }

    /// Deletes all chains that were listed.
    pub async fn delete(&self, progress: &mut Progress<'_>) -> Result<(), Error> {
        let total: usize = self.catalog.chains.iter().map(|chain| chain.files.len()).sum();
        let mut deleted = 0;
        let mut count = |files: usize| {
            deleted += files;
            progress("deleting", deleted as u64, total as u64);
        };
        for chain in &self.catalog.chains {
            chain.delete(&self.store, |_| true, &mut count).await?;
            self.store.delete(chain.unknown.iter().cloned(), &mut |_| ()).await?;
        }
        Ok(())
    }
}

impl Rebuilt {
    /// Returns its revision.
    pub fn revision(&self) -> i64 {
        self.state.revision
    }

    /// Reads the keys that exist, as encoded `mvccpb.KeyValue`s, in the order of their last changes.
    pub fn records(&self) -> impl Iterator<Item = Result<Bytes, Error>> + '_ {
        self.state.records().filter_map(|record| match record {
            // A revision bump leaves an empty record.
            Ok(record) if record.is_tombstone || record.bytes.is_empty() => None,
            record => Some(record.map(|record| record.bytes).map_err(Error::from)),
        })
    }

    /// Writes an etcd snapshot to the new file `path`, and syncs it. Returns its SHA-256 in hexadecimal.
    pub fn write_snapshot(
        &self,
        path: &Path,
        progress: &mut Progress<'_>,
    ) -> Result<String, Error> {
        let file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(path);
        let file = file.map_err(Error::local(path))?;
        let digest = self.state.write(
            &mut BufWriter::with_capacity(OUTPUT_BUFFER_BYTES, &file),
            path,
            progress,
        )?;
        file.sync_all().map_err(Error::local(path))?;
        Ok(digest.as_ref().iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").expect("a string grows");
            text
        }))
    }
}
