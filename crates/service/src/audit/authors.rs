//! Who has made the last revisions at this member.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use proto::quoratepb as pb;

/// Together about 8 MiB, or half a million revisions of a few authors. The oldest block is dropped as a whole.
const BLOCKS_MAX: usize = 16;
const BLOCK_BYTES: usize = 512 << 10;
/// What an author takes beside its texts.
const AUTHOR_BYTES: usize = 256;

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Author {
    pub(crate) address: Option<IpAddr>,
    pub(crate) method: &'static str,
    pub(crate) user: Bytes,
    pub(crate) certificate: Option<Arc<str>>,
    pub(crate) claimed_address: Option<Arc<str>>,
    pub(crate) is_automatic: bool,
}

#[derive(Default)]
pub(crate) struct Authors(VecDeque<Block>);

#[derive(Default)]
struct Block {
    /// Invariant: the revisions ascend.
    revisions: Vec<(i64, Arc<Author>)>,
    authors: BTreeSet<Arc<Author>>,
    bytes: usize,
}

impl Authors {
    pub(crate) fn add(&mut self, revision: i64, author: &Author) {
        if self.0.front().is_none_or(|block| block.bytes >= BLOCK_BYTES) {
            self.0.truncate(BLOCKS_MAX - 1);
            self.0.push_front(Block::default());
        }
        let block = &mut self.0[0];
        let shared = block.authors.get(author).cloned().unwrap_or_else(|| {
            let texts = [&author.certificate, &author.claimed_address].into_iter().flatten();
            block.bytes +=
                AUTHOR_BYTES + author.user.len() + texts.map(|text| text.len()).sum::<usize>();
            // The name may be a part of a long request.
            let new =
                Arc::new(Author { user: Bytes::copy_from_slice(&author.user), ..author.clone() });
            block.authors.insert(Arc::clone(&new));
            new
        });
        // Threads report their revisions almost in order.
        let place = block
            .revisions
            .iter()
            .rposition(|(other, _)| *other < revision)
            .map_or(0, |before| before + 1);
        block.revisions.insert(place, (revision, shared));
        block.bytes += size_of::<(i64, Arc<Author>)>();
    }

    pub(crate) fn of(&self, revision: i64) -> Option<pb::Author> {
        let author = self.0.iter().find_map(|block| {
            let place =
                block.revisions.binary_search_by_key(&revision, |(other, _)| *other).ok()?;
            Some(&block.revisions[place].1)
        })?;
        Some(pb::Author {
            revision,
            user: author.user.clone(),
            certificate: author.certificate.as_deref().unwrap_or_default().to_owned(),
            address: author.address.map_or_default(|address| address.to_string()),
            claimed_address: author.claimed_address.as_deref().unwrap_or_default().to_owned(),
            method: author.method.to_owned(),
            is_automatic: author.is_automatic,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_authors_are_kept_within_the_bound() {
        let mut authors = Authors::default();
        for revision in (0..20_000).map(|number| number ^ 1) {
            authors.add(
                revision,
                &Author { user: format!("{revision:1000}").into(), ..Author::default() },
            );
        }
        let known: Vec<_> = (0..20_001).filter_map(|revision| authors.of(revision)).collect();
        assert!(
            (6000..7000).contains(&known.len()) && known[0].revision > 13_000,
            "{}",
            known.len()
        );
        assert!(known.iter().all(|author| author.user == format!("{:1000}", author.revision)));
    }
}
