//! Adds keys up to a tree of prefixes. Keys come in order, so only the folders of the current key are open, and every sum
//! is exact although only the largest rows are kept.

use std::cmp::Reverse;

use machine::KeyUsage;
use proto::quoratepb::{Space, UsageResponse};

use crate::activity::beginning;
use crate::admission::reserved::RESERVED;

const DEPTH_MAX: usize = 4;
const CHILDREN_MAX: usize = 50;
pub(super) const ROWS_MAX: usize = 10_000;
const TOP_KEYS: usize = 20;
const NAME_BYTES_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Tree {
    depth: usize,
    /// The requested prefix and the folders below it, each with the number of rows that it holds.
    open: Vec<(Space, usize)>,
    largest: Vec<Space>,
    most_rewritten: Vec<Space>,
    pub(super) keys_read: u64,
}

impl Tree {
    pub(super) fn new(prefix: &[u8], depth: u32) -> Self {
        let depth = (depth as usize).clamp(1, DEPTH_MAX);
        Self {
            depth,
            open: vec![folder(prefix)],
            largest: Vec::new(),
            most_rewritten: Vec::new(),
            keys_read: 0,
        }
    }

    pub(super) fn add(
        &mut self,
        key: &[u8],
        KeyUsage { live_bytes, old_revisions, old_bytes }: KeyUsage,
    ) {
        self.keys_read += 1;
        while self.open.len() > 1 && !key.starts_with(&self.innermost().0.name) {
            self.close();
        }
        // The nodes of v2 have zeros for slashes.
        let slash = if key.starts_with(RESERVED) { 0 } else { b'/' };
        while self.open.len() <= self.depth {
            // A leading slash belongs to the first folder.
            let start = self.innermost().0.name.len().max(1);
            let Some(end) = (start..key.len().min(NAME_BYTES_MAX)).find(|at| key[*at] == slash)
            else {
                break;
            };
            self.open.push(folder(&key[..=end]));
        }
        let (name, is_cut) = (beginning(key, NAME_BYTES_MAX), key.len() > NAME_BYTES_MAX);
        let keys = u64::from(live_bytes > 0);
        let row = Space {
            name,
            is_key: true,
            is_cut,
            keys,
            live_bytes,
            old_revisions,
            old_bytes,
            children: Vec::new(),
        };
        rank(&mut self.largest, &row, |row| row.live_bytes);
        rank(&mut self.most_rewritten, &row, |row| row.old_revisions);
        self.attach(row, 0);
    }

    pub(super) fn finish(mut self) -> UsageResponse {
        while self.open.len() > 1 {
            self.close();
        }
        let Self { mut open, largest, most_rewritten, keys_read, .. } = self;
        let mut total = open.remove(0).0;
        cut(&mut total);
        UsageResponse {
            keys_read,
            total: Some(total),
            largest,
            most_rewritten,
            ..UsageResponse::default()
        }
    }

    fn innermost(&mut self) -> &mut (Space, usize) {
        self.open.last_mut().expect("the requested prefix stays open")
    }

    fn close(&mut self) {
        let (mut folder, _) = self.open.pop().expect("the caller has looked");
        let rows = cut(&mut folder);
        self.attach(folder, rows);
    }

    fn attach(&mut self, child: Space, below: usize) {
        let has_children = self.open.len() <= self.depth;
        let (parent, rows) = self.innermost();
        parent.keys += child.keys;
        parent.live_bytes += child.live_bytes;
        parent.old_revisions += child.old_revisions;
        parent.old_bytes += child.old_bytes;
        let is_too_small = parent
            .children
            .get(..CHILDREN_MAX)
            .is_some_and(|kept| kept.iter().all(|kept| bytes(kept) >= bytes(&child)));
        if has_children && !is_too_small {
            parent.children.push(child);
            *rows += 1 + below;
        }
        if parent.children.len() > 2 * CHILDREN_MAX || *rows > 2 * ROWS_MAX {
            *rows = cut(parent);
        }
    }
}

fn folder(name: &[u8]) -> (Space, usize) {
    (Space { name: name.to_vec().into(), ..Space::default() }, 0)
}

fn bytes(row: &Space) -> u64 {
    row.live_bytes + row.old_bytes
}

fn rank(top: &mut Vec<Space>, row: &Space, size: fn(&Space) -> u64) {
    let place = top.partition_point(|other| size(other) >= size(row));
    if place < TOP_KEYS && size(row) > 0 {
        top.truncate(TOP_KEYS - 1);
        top.insert(place, row.clone());
    }
}

/// Sorts the children of `folder`, and drops the smallest rows below it. Returns how many are left.
fn cut(folder: &mut Space) -> usize {
    folder.children.sort_by_key(|child| Reverse(bytes(child)));
    folder.children.truncate(CHILDREN_MAX);
    folder.children.shrink_to_fit();
    let mut sizes = Vec::new();
    sizes_below(folder, &mut sizes);
    if sizes.len() <= ROWS_MAX {
        return sizes.len();
    }
    let (_, &mut first_dropped, _) =
        sizes.select_nth_unstable_by_key(ROWS_MAX, |size| Reverse(*size));
    keep_above(folder, first_dropped)
}

pub(super) fn sizes_below(folder: &Space, sizes: &mut Vec<u64>) {
    for child in &folder.children {
        sizes.push(bytes(child));
        sizes_below(child, sizes);
    }
}

fn keep_above(folder: &mut Space, size: u64) -> usize {
    folder.children.retain(|child| bytes(child) > size);
    folder.children.shrink_to_fit();
    folder.children.iter_mut().map(|child| 1 + keep_above(child, size)).sum()
}
