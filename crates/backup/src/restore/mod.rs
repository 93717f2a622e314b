//! Reads a backup. The result is exactly what was asked for, or an error.
//!
//! A file that turns out to be damaged is treated as missing, and the choice is made again. That finds an older snapshot
//! or another member's chain, or else the last revision that can still be restored.

pub(crate) mod choice;
mod files;
pub(crate) mod log;
mod maintenance;
mod newest;
mod output;
mod state;
pub(crate) mod times;
pub(crate) mod verify;

use std::fmt::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use bytes::Bytes;

use crate::catalog::total_bytes;
use crate::format::names::FileName;
use crate::format::operation::Operation;
use crate::{Catalog, Chain, ChainName, Error, HistoryId, Keys, Parent, Store, Time};
use choice::{End, Goal, Plan, Scope, Target};
use files::Files;
use state::{Merge, State};
use times::Coverage;

/// Memory for a listing: about ten million files.
const LISTING_BYTES_MAX: usize = 512 << 20;
const PROBLEMS_SHOWN_MAX: usize = 5;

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
    /// The history of that chain.
    pub history: HistoryId,
    /// It has all writes that were acknowledged before this time, and may have later ones; 0 if the chain names none.
    pub confirmed: Time,
    pub(crate) state: State,
}

impl Backup {
    /// Lists all chains.
    pub async fn open(store: Store, keys: Keys) -> Result<Self, Error> {
        let catalog = store.list(LISTING_BYTES_MAX).await?;
        Ok(Self { store, keys, scope: Scope::All, catalog })
    }

    /// Uses only the chains of `scope` from now on.
    pub fn narrow(&mut self, scope: Scope) -> Result<(), Error> {
        self.check_has(scope)?;
        self.catalog.narrow(scope);
        self.scope = scope;
        Ok(())
    }

    /// Fails if `scope` names chains that do not exist.
    pub fn check_has(&self, scope: Scope) -> Result<(), Error> {
        let wanted = match scope {
            _ if self.catalog.chains().any(|chain| scope.includes(chain)) => return Ok(()),
            Scope::All => return Ok(()),
            Scope::Cluster(id) => format!("of cluster {id:x}"),
            Scope::History(id) => format!("of history {id}"),
            Scope::Chain(name) => name.to_string(),
        };
        let location = self.store.name();
        Err(Error::Unreachable(format!(
            "{location} has no chain {wanted}; `quorate utl backup list` shows the names for --history and --chain"
        )))
    }

    /// Returns the chains.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns the chain and the revision of the latest state, if by the names of the files it can be restored.
    pub fn latest(&self) -> Result<(ChainName, i64), Error> {
        let goal = self.goal(Target::Latest)?;
        let plan = goal.plan(&self.catalog).map(|plan| (plan.chain.name, plan.revision));
        plan.ok_or_else(|| {
            self.unreachable(Target::Latest, &goal, self.causes(Target::Latest, &goal))
        })
    }

    /// Fails if there is no chain.
    pub fn check_exists(&self) -> Result<(), Error> {
        if self.catalog.chains().next().is_none() {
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
        let mut goal = self.goal(target)?;
        let (causes, mut failures) = (self.causes(target, &goal), Vec::new());
        loop {
            let Some(plan) = goal.plan(&self.catalog) else {
                return Err(self.unreachable(target, &goal, [failures, causes].concat()));
            };
            let chain = plan.chain.name;
            match self.merge(&plan, is_wanted, scratch, progress).await {
                Err(Error::File { file, what }) if self.catalog.forget(&file) => {
                    failures.push(Error::File { file, what }.to_string())
                }
                Err(Error::Unreachable(reason)) => {
                    goal.excluded.push(chain);
                    failures.push(reason);
                }
                merged => return merged.inspect(|rebuilt| Self::warn(target, rebuilt, &failures)),
            }
        }
    }

    fn goal(&self, target: Target) -> Result<Goal, Error> {
        self.check_exists()?;
        let goal = Goal::new(&self.catalog, self.scope, target)?;
        match self.catalog.check_places() {
            Err(error) if target == Target::Latest => {
                Err(self.unreachable(target, &goal, vec![error.to_string()]))
            }
            _ => Ok(goal),
        }
    }

    /// Fails with [`Error::Unreachable`] if the chain does not cover the time of `plan`.
    async fn merge(
        &self,
        plan: &Plan<'_>,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        scratch: &Path,
        progress: &mut Progress<'_>,
    ) -> Result<Rebuilt, Error> {
        let (chain, snapshot) = (plan.chain, plan.files[0].name.batch);
        let (revision_max, moment_max, mut coverage) = match plan.end {
            End::Revision(revision) => (revision, (u32::MAX, Time(i64::MAX)), None),
            End::Moment(moment) => {
                (i64::MAX, moment, Some(Coverage::new(chain, &snapshot, moment)))
            }
        };
        let mut merge = Merge::new(scratch, snapshot.revision)?;
        let (mut read, total) = (0, total_bytes(&plan.files));
        let mut files = Files::new(self, chain.name, &plan.files);
        // The last confirmation so far, and the last one before the first change that is left out.
        let (mut confirmed, mut complete) = (plan.confirmed, None);
        'files: while let Some(mut content) = files.next().await? {
            let FileName { batch, is_last, .. } = content.file.name;
            while let Some(Operation { change, revision, stamp }) = content.next()? {
                if stamp.after.0 > 0 {
                    confirmed = (batch.era, stamp.after);
                }
                if revision <= revision_max && (batch.era, stamp.time) <= moment_max {
                    merge.add(&content, &change, is_wanted)?;
                } else if change.is_visible() {
                    complete.get_or_insert(confirmed);
                }
                let Some(coverage) = coverage.as_mut().filter(|_| change.is_visible()) else {
                    continue;
                };
                coverage.commit(batch.era, stamp, confirmed);
                if coverage.is_decided() {
                    break 'files;
                }
            }
            if coverage.is_none() || complete.is_none() {
                merge.check_end(&content, revision_max)?;
            }
            if is_last && chain.confirms(&batch) {
                confirmed = batch.moment();
            }
            read += content.file.bytes;
            progress("reading", read, total);
        }
        coverage
            .map_or(Ok(()), |it| it.finish(chain.name, confirmed))
            .map_err(Error::Unreachable)?;
        merge.set_parent(chain.history);
        let confirmed = complete.unwrap_or(confirmed);
        // By the clock that claims less.
        let skew_ms = chain.skew_ms(confirmed.0).map_or(i64::MAX, |skew| skew.max(0));
        let confirmed = Time(confirmed.1.0.saturating_sub(skew_ms).max(0));
        Ok(Rebuilt { chain: chain.name, history: chain.history, confirmed, state: merge.finish()? })
    }

    /// Returns what the names say about why `target` might be out of reach.
    fn causes(&self, target: Target, goal: &Goal) -> Vec<String> {
        let chains =
            self.catalog.chains().filter(|chain| goal.history.is_none_or(|id| chain.history == id));
        let mut causes = Vec::new();
        if let (Target::Time(time), false) = (target, matches!(self.scope, Scope::Chain(_))) {
            causes.extend(chains.clone().filter_map(|chain| times::distrust(chain, time)));
        }
        causes.extend(chains.clone().flat_map(Chain::problems).map(|problem| problem.to_string()));
        let has_target = |chain: &&Chain| match (target, chain.first_revision().zip(chain.newest()))
        {
            (Target::Revision(revision), Some((first, last))) => {
                (first..=last.revision).contains(&revision)
            }
            (Target::Time(time), Some((_, last))) => {
                (chain.name.started..=last.time).contains(&time)
            }
            _ => target == Target::Latest,
        };
        let unfinished = chains.filter(has_target).rfind(|chain| chain.first_sequence().is_none());
        causes.extend(
            unfinished
                .filter(|_| causes.is_empty())
                .map(|chain| chain.lacks_snapshot().to_string()),
        );
        causes
    }

    fn unreachable(&self, target: Target, goal: &Goal, mut lines: Vec<String>) -> Error {
        lines.truncate(PROBLEMS_SHOWN_MAX);
        if lines.is_empty() {
            lines.push("no chain has it".to_owned());
        }
        // Such a chain has named nearer times.
        if goal.excluded.is_empty() {
            lines.extend(goal.alternatives(&self.catalog));
        }
        Error::Unreachable(format!(
            "cannot restore {target} from {}:
  {}",
            self.store.name(),
            lines.join(
                "
  "
            )
        ))
    }

    fn warn(target: Target, rebuilt: &Rebuilt, failures: &[String]) {
        for error in failures {
            tracing::warn!(
                error,
                "restored from other files; changes of leases and users after the last change of a key may be missing"
            );
        }
        if matches!(target, Target::Time(time) if rebuilt.confirmed < time.before(times::SHORTFALL_MAX))
        {
            tracing::warn!(after = %rebuilt.confirmed, "the chain does not prove that the result has the last writes before the time");
        }
    }
}

impl Rebuilt {
    /// Returns its revision.
    pub fn revision(&self) -> i64 {
        self.state.revision
    }

    /// Returns its place in the backup.
    pub fn origin(&self) -> Parent {
        Parent { history: self.history, revision: self.revision() }
    }

    /// Reads the keys that exist, as encoded `mvccpb.KeyValue`s, in the order of their last changes.
    pub fn records(&self) -> impl Iterator<Item = Result<Bytes, Error>> + '_ {
        self.state.records().filter_map(|record| match record {
            // A revision bump leaves an empty record.
            Ok(record) if record.is_tombstone || record.bytes.is_empty() => None,
            record => Some(record.map(|record| record.bytes).map_err(Error::from)),
        })
    }

    /// Makes `snapshot restore` raise the revision of the file by at least `bump`.
    pub fn set_revision_bump(&mut self, bump: i64) {
        self.state.set_restored_revision_min(self.revision().saturating_add(bump));
    }

    /// Writes an etcd snapshot to the new file `path`, and syncs it. Returns its SHA-256 in hexadecimal.
    pub fn write_snapshot(self, path: &Path, progress: &mut Progress<'_>) -> Result<String, Error> {
        let file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(path);
        let file = file.map_err(Error::local(path))?;
        let digest = self.state.write(&file, path, progress)?;
        Ok(digest.as_ref().iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").expect("a string grows");
            text
        }))
    }
}
