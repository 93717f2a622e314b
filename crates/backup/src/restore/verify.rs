//! Checks a whole backup: every file that a restore could need, and that each snapshot is the result of the one before and
//! the changes in between. Intact files are not enough, so it also checks the window of the current history.
//! It only reads, and members may write and delete meanwhile.

use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256, digest};
use bytes::Bytes;

use super::files::Files;
use super::state::Merge;
use super::{Backup, LISTING_BYTES_MAX, Progress};
use crate::catalog::{Batch, File, Span, total_bytes};
use crate::format::NOT_ENCRYPTED;
use crate::format::operation::{CLIENT_TABLES, Change};
use crate::{
    Catalog, Chain, ChainName, Error, Expectation, Finding, Keys, Point, Restorable, Scope, Time,
    Window,
};

/// The result for a location.
#[derive(Debug)]
pub struct Verdict {
    /// What reading each chain has shown.
    pub chains: Vec<Verified>,
    /// What the intact files of the current history can restore, or why there is no such history.
    pub window: Result<Window, Error>,
}

impl Verdict {
    /// Returns whether nothing is damaged, and the whole window can be restored.
    pub fn is_good(&self) -> bool {
        self.chains.iter().all(|chain| chain.problems.is_empty())
            && self.window.as_ref().is_ok_and(|window| window.findings.is_empty())
    }
}

/// The result for one chain.
#[derive(Debug)]
pub struct Verified {
    /// The chain.
    pub chain: ChainName,
    /// The newest point that was rebuilt; none if the chain has no good snapshot.
    pub last_good: Option<Point>,
    /// The number of files that were read.
    pub files: usize,
    /// The number of snapshots that equal what the snapshot before and its changes give.
    pub snapshots_compared: usize,
    /// What is damaged or missing.
    pub problems: Vec<Error>,
}

struct Verifier<'a, 'b> {
    backup: &'a Backup,
    scratch: &'a Path,
    read: &'a mut (dyn FnMut(u64) + 'b),
    result: Verified,
}

impl Backup {
    /// Verifies all chains, which were listed at the time `listed`. Temporary files go to `scratch`.
    pub async fn verify(
        mut self,
        (listed, expected): (Time, Expectation),
        scratch: &Path,
        progress: &mut Progress<'_>,
    ) -> Result<Verdict, Error> {
        self.check_exists()?;
        let (mut done, total) =
            (0, total_bytes(self.catalog.chains.iter().flat_map(|chain| &chain.files)));
        let read = &mut |bytes: u64| {
            done += bytes;
            progress("verifying", done, total);
        };
        let mut results = Vec::new();
        let current = self
            .catalog
            .current()
            .into_iter()
            .filter_map(|history| Some(history.end?.0))
            .collect::<Vec<_>>();
        let without_key = Self {
            store: self.store.clone(),
            keys: Keys::default(),
            scope: self.scope,
            catalog: Catalog::default(),
        };
        for chain in self.catalog.chains() {
            let mut result = self.verify_chain(chain, scratch, read).await?;
            let is_plain = matches!(result.problems.last(), Some(Error::File { what, .. }) if what == NOT_ENCRYPTED);
            // Chains from before encryption was turned on stay for the retention.
            if is_plain && result.files == 0 && !current.contains(&chain.name) {
                result = without_key.verify_chain(chain, scratch, read).await?;
            }
            results.push(result);
        }
        if results.iter().any(|result| !result.problems.is_empty()) {
            drop_outdated(&mut results, &self.store.list(LISTING_BYTES_MAX).await?);
        }
        for problem in results.iter().flat_map(|result| &result.problems) {
            if let Error::File { file, .. } = problem {
                self.catalog.forget(file);
            }
        }
        Ok(Verdict { chains: results, window: self.window(listed, expected) })
    }

    /// Checks the current history by the names of its files. One chain is checked only by what the caller expects.
    pub fn window(&self, now: Time, expected: Expectation) -> Result<Window, Error> {
        self.check_exists()?;
        self.catalog.check_places()?;
        let mut window = self.catalog.window(self.catalog.head()?.id, now, expected);
        if matches!(self.scope, Scope::Chain(_)) {
            window.findings.retain(|finding| match finding {
                Finding::Stale(newest) => newest.is_none() || expected.age_max.is_some(),
                Finding::Lost(..) => expected.since.is_some(),
                other => matches!(other, Finding::Gap(..)),
            });
        }
        Ok(window)
    }

    async fn verify_chain(
        &self,
        chain: &Chain,
        scratch: &Path,
        read: &mut dyn FnMut(u64),
    ) -> Result<Verified, Error> {
        let result = Verified {
            chain: chain.name,
            last_good: None,
            files: 0,
            snapshots_compared: 0,
            problems: chain.problems(),
        };
        let mut verifier = Verifier { backup: self, scratch, read, result };
        for part in chain.restorable() {
            verifier.part(&part).await?;
        }
        Ok(verifier.result)
    }
}

/// Drops the problems of files that retention has deleted, or that were written during the first listing.
fn drop_outdated(results: &mut [Verified], now: &Catalog) {
    for result in results {
        let chain = now.chains.iter().find(|chain| chain.name == result.chain);
        if chain.map_or_default(Chain::problems).is_empty() {
            result.problems.retain(|problem| matches!(problem, Error::File { file, .. } if now.position(file).is_some()));
        }
    }
}

impl Verifier<'_, '_> {
    async fn part(&mut self, part: &Restorable<'_>) -> Result<(), Error> {
        let mut expected = None;
        for span in &part.spans {
            match self.span(span, expected.take()).await {
                Ok(end) => expected = Some(end),
                Err(problem @ Error::File { .. }) => self.result.problems.push(problem),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the fingerprint of the state at the end of `span`. Its snapshot has to have the `expected` one.
    async fn span(&mut self, span: &Span<'_>, expected: Option<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let begin = || Merge::new(self.scratch, span.snapshot.name.revision);
        let (mut whole, mut alone) = (begin()?, begin()?);
        self.add(&[span.snapshot], &mut [&mut whole, &mut alone]).await?;
        match expected {
            None => {}
            Some(expected) if expected == fingerprint(alone)? => self.result.snapshots_compared += 1,
            Some(_) => self.result.problems.push(Error::file(
                self.result.chain.path(&span.snapshot.files[0].name),
                "differs from the snapshot before it with its changes: the member's database may be damaged",
            )),
        }
        self.add(&span.changes, &mut [&mut whole]).await?;
        fingerprint(whole)
    }

    async fn add(&mut self, batches: &[Batch<'_>], merges: &mut [&mut Merge]) -> Result<(), Error> {
        let files: Vec<File> = batches.iter().flat_map(|batch| batch.files).copied().collect();
        let mut files = Files::new(self.backup, self.result.chain, &files);
        while let Some(mut content) = files.next().await? {
            while let Some(mut operation) = content.next()? {
                // Digests need far less temporary space than values.
                if let Change::Record { record, .. } = &mut operation.change {
                    record.bytes = Bytes::copy_from_slice(digest(&SHA256, &record.bytes).as_ref());
                }
                for merge in &mut *merges {
                    // The empty record of a revision bump is no key.
                    merge.add(&content, &operation.change, &|key| !key.is_empty())?;
                }
            }
            merges[0].check_end(&content, i64::MAX)?;
            let File { name, bytes, .. } = content.file;
            if name.is_last {
                self.result.last_good =
                    Some(Point { revision: name.batch.revision, time: name.batch.time });
            }
            self.result.files += 1;
            (self.read)(bytes);
        }
        Ok(())
    }
}

/// Hashes the revision, the keys that exist, leases, users and roles.
fn fingerprint(merge: Merge) -> Result<Vec<u8>, Error> {
    let (state, mut hash) = (merge.finish()?, Context::new(&SHA256));
    hash.update(&state.revision.to_be_bytes());
    for record in state.records() {
        let record = record?;
        if !record.is_tombstone {
            hash.update(&record.bytes);
        }
    }
    for table in CLIENT_TABLES {
        for bytes in state.bucket(table).flat_map(<[_; 2]>::from) {
            hash.update(&bytes.len().to_be_bytes());
            hash.update(bytes);
        }
    }
    Ok(hash.finish().as_ref().to_vec())
}
