//! What an operator can change in a location: delete chains, delete expired files, and settle a fork.

use bytes::Bytes;

use super::{Backup, LISTING_BYTES_MAX, Progress};
use crate::format::notes::Note;
use crate::{Catalog, Error, Expired, HistoryId, Scope};

impl Backup {
    /// Deletes the chains of `scope`. The current history stays current, even if they have replaced others.
    pub async fn delete(&self, scope: Scope, progress: &mut Progress<'_>) -> Result<(), Error> {
        let chains = self.catalog.chains.iter().filter(|chain| scope.includes(chain));
        self.store
            .delete(chains.clone().flat_map(|chain| &chain.unknown).cloned(), &mut |_| ())
            .await?;
        self.prune(&chains.map(Expired::whole).collect::<Vec<_>>(), progress).await?;
        let Ok(head) = self.catalog.head() else { return Ok(()) };
        let left = self.store.list(LISTING_BYTES_MAX).await?;
        // By a chain, because deletions can renumber the histories of format 1.
        let was_current = |name| self.catalog.chains_of(head.id).any(|chain| chain.name == name);
        let current =
            left.chains().filter(|chain| was_current(chain.name)).max_by_key(|chain| chain.end());
        match current {
            Some(chain) => self.replace_others(&left, chain.history).await,
            None => Ok(()),
        }
    }

    /// Deletes `expired`. It goes on after a chain that cannot be deleted, and returns the first error.
    pub async fn prune(
        &self,
        expired: &[Expired<'_>],
        progress: &mut Progress<'_>,
    ) -> Result<(), Error> {
        let total: usize = expired.iter().map(|it| it.size().0).sum();
        let (mut deleted, mut result) = (0, Ok(()));
        let mut count = |files: usize| {
            deleted += files;
            progress("deleting", deleted as u64, total as u64);
        };
        for part in expired {
            result = result.and(part.delete(&self.store, &mut count).await);
        }
        result
    }

    /// Makes `history` the current one, until a member of another history writes again.
    pub async fn choose(&self, history: HistoryId) -> Result<(), Error> {
        self.check_has(Scope::History(history))?;
        self.replace_others(&self.catalog, history).await?;
        let replaces_it = |note: &&Note| matches!(note, Note::Replaces { chain, .. } if self.catalog.chains_of(history).any(|own| own.name.random == *chain));
        for chain in self.catalog.chains.iter().filter(|chain| chain.history != history) {
            let notes = chain.notes.iter().map(|(note, _)| note).filter(replaces_it);
            self.store.delete(notes.map(|note| chain.name.path(note)), &mut |_| ()).await?;
        }
        Ok(())
    }

    async fn replace_others(&self, catalog: &Catalog, history: HistoryId) -> Result<(), Error> {
        let Some(chain) = catalog.chains_of(history).next_back() else { return Ok(()) };
        for note in catalog.replacements(history) {
            self.store.put(&chain.name.path(&note), Bytes::new()).await?;
        }
        Ok(())
    }
}
