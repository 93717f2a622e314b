//! The levels above the leaves: a B+tree whose nodes know their number of existing keys, their newest
//! change, and the first compaction that concerns them.
//!
//! Full branches are split. Keys are removed only by compaction, which merges small nodes as it
//! passes.

use std::ops::ControlFlow;

use super::history::Histories;
use super::leaf::{Leaf, Place, Write, Written};
use super::sweep::Sweep;
use super::{Count, Found, Revision, Visit};

/// Called with the low of a leaf, its newest main revision, and the leaf.
type LeafVisitor<'a> = dyn FnMut(&[u8], i64, &Leaf) -> ControlFlow<()> + 'a;

const CHILDREN_MAX: usize = 64;
/// How many keys of a walk's limit a visit to a branch counts as.
const BRANCH_KEYS: usize = 4;
/// Adjacent branches are merged if they have at most this many children together.
const CHILDREN_MERGE: usize = 48;

/// A node, and what its parent knows about it.
#[derive(Debug, Default)]
pub(super) struct Child {
    /// Not above any key of this node, and above all keys of the node before. Unused in the first
    /// child of a branch, where the branch's own low counts.
    low: Box<[u8]>,
    live: usize,
    /// No key of the node has changed after this main revision.
    newest: i64,
    /// No compaction below this main revision changes the node.
    due: i64,
    node: Node,
}

#[derive(Debug)]
enum Node {
    Leaf(Leaf),
    Branch(Box<Branch>),
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::default())
    }
}

/// Invariant: not empty; `prefix` and `heads` agree with `children` (see [`Branch::index`]).
#[derive(Debug)]
struct Branch {
    children: Vec<Child>,
    /// Length of the prefix that the lows of all children but the first share.
    prefix: usize,
    /// The next eight bytes of each of these lows, so that most searches use only this array.
    heads: Vec<u64>,
}

/// A range of keys; `None` where it covers the rest of the node.
pub(super) type Bounds<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

impl Child {
    /// Returns the number of existing keys.
    pub(super) fn live(&self) -> usize {
        self.live
    }

    /// Returns what a reader at `at` sees of `key`.
    pub(super) fn get(&self, key: &[u8], at: Revision, histories: &Histories) -> Option<Found> {
        let mut child = self;
        loop {
            match &child.node {
                Node::Leaf(leaf) => return leaf.get(key, at, histories),
                Node::Branch(branch) => child = &branch.children[branch.find(key)],
            }
        }
    }

    /// Changes `key`. The second result is a new next sibling, if the node was split.
    pub(super) fn write(
        &mut self,
        key: &[u8],
        revision: Revision,
        write: Write<'_>,
        histories: &mut Histories,
    ) -> (Written, Option<Self>) {
        let (written, split) = match &mut self.node {
            Node::Leaf(leaf) => {
                let written = leaf.write(key, revision, write, histories);
                let place = written.inserted.unwrap_or(Place::Between);
                // It is unknown which half of the leaf has changed last.
                let newest = self.newest.max(revision.main);
                let split = leaf.is_overfull().then(|| {
                    let (low, right) = leaf.split(place);
                    Self {
                        due: right.due(histories),
                        ..Self::of_leaf(low, right.live(), newest, right)
                    }
                });
                (written, split)
            }
            Node::Branch(branch) => {
                let index = branch.find(key);
                let (written, split) =
                    branch.children[index].write(key, revision, write, histories);
                (written, split.and_then(|child| branch.insert(index + 1, child)))
            }
        };
        if let Some(after) = written.after {
            let was_alive = written.before.is_some_and(|before| !before.is_tombstone());
            self.live = self.live + usize::from(!after.is_tombstone()) - usize::from(was_alive);
            self.newest = self.newest.max(after.revision.main);
            if written.before.is_some() || after.is_tombstone() {
                self.due = self.due.min(revision.main);
            }
        }
        self.live -= split.as_ref().map_or(0, Self::live);
        (written, split)
    }

    /// Puts a new branch above `self`, the root, and `sibling`.
    pub(super) fn grow(&mut self, sibling: Self) {
        let left = std::mem::take(self);
        self.live = left.live + sibling.live;
        self.newest = left.newest.max(sibling.newest);
        self.due = left.due.min(sibling.due);
        self.node = Node::Branch(Box::new(Branch::new(vec![left, sibling])));
    }

    /// Visits the keys within `bounds` that exist at `visit.at`, until the visitor breaks.
    pub(super) fn visit(&self, bounds: Bounds<'_>, visit: &mut Visit<'_>) -> ControlFlow<()> {
        if self.is_dead_at(visit.at) {
            return ControlFlow::Continue(());
        }
        match &self.node {
            Node::Leaf(leaf) => leaf.visit(bounds, visit),
            Node::Branch(branch) => {
                for (place, (child, bounds)) in branch.within(bounds).enumerate() {
                    visit.walk.enter(place, &child.low)?;
                    child.visit(bounds, visit)?;
                }
                ControlFlow::Continue(())
            }
        }
    }

    /// Counts the keys within `bounds` that exist at `count.at`, until the walk is over. Enters
    /// only nodes that are partly in the range or have changed since.
    pub(super) fn count(&self, bounds: Bounds<'_>, count: &mut Count<'_>) -> ControlFlow<()> {
        if self.is_dead_at(count.at) || bounds == (None, None) && self.is_unchanged_since(count.at)
        {
            count.keys += self.live;
            return ControlFlow::Continue(());
        }
        match &self.node {
            Node::Leaf(leaf) => leaf.count(bounds, count),
            Node::Branch(branch) => {
                count.walk.look_at(BRANCH_KEYS);
                for (place, (child, bounds)) in branch.within(bounds).enumerate() {
                    count.walk.enter(place, &child.low)?;
                    child.count(bounds, count)?;
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Adds to `sweep` what a compaction keeps of the leaf at its position, and moves it on.
    /// `upper` is the end of this node. Returns the number of keys.
    pub(super) fn survey(
        &self,
        upper: Option<&[u8]>,
        sweep: &mut Sweep,
        histories: &Histories,
    ) -> usize {
        match &self.node {
            Node::Leaf(leaf) => {
                let from = sweep.from().to_vec();
                leaf.survey(&from, sweep, histories);
                sweep.advance(upper.map(<[u8]>::to_vec));
                leaf.keys()
            }
            Node::Branch(branch) => {
                let Some(index) = branch.next_to_compact(sweep) else {
                    sweep.advance(upper.map(<[u8]>::to_vec));
                    return BRANCH_KEYS;
                };
                let upper = branch.upper(index).or(upper);
                branch.children[index].survey(upper, sweep, histories)
            }
        }
    }

    /// Compacts the next leaf of `sweep`, and moves it on. Returns how many keys there
    /// were, and how many were removed.
    pub(super) fn compact(
        &mut self,
        upper: Option<&[u8]>,
        sweep: &mut Sweep,
        histories: &mut Histories,
    ) -> (usize, usize) {
        match &mut self.node {
            Node::Leaf(leaf) => {
                let from = sweep.from().to_vec();
                let keys = leaf.keys();
                let mut removed = 0;
                if leaf.survey(&from, sweep, histories) {
                    removed = leaf.compact(&from, sweep.at(), histories);
                }
                sweep.advance(upper.map(<[u8]>::to_vec));
                self.due = leaf.due(histories);
                (keys, removed)
            }
            Node::Branch(branch) => {
                let Some(index) = branch.next_to_compact(sweep) else {
                    sweep.advance(upper.map(<[u8]>::to_vec));
                    self.due = first_due(&branch.children);
                    return (BRANCH_KEYS, 0);
                };
                let inner = branch.upper(index).map(<[u8]>::to_vec);
                let upper = inner.as_deref().or(upper);
                let result = branch.children[index].compact(upper, sweep, histories);
                branch.tidy(index);
                self.due = first_due(&branch.children);
                result
            }
        }
    }

    /// Removes levels with only one node.
    pub(super) fn collapse(&mut self) {
        while let Node::Branch(branch) = &mut self.node
            && branch.children.len() == 1
            && let Some(only) = branch.children.pop()
        {
            self.node = only.node;
        }
    }

    /// Returns the memory used by this node and those below.
    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        self.low.len()
            + match &self.node {
                Node::Leaf(leaf) => leaf.memory_bytes(),
                Node::Branch(branch) => {
                    size_of::<Branch>()
                        + branch.children.capacity() * size_of::<Self>()
                        + branch.heads.capacity() * size_of::<u64>()
                        + branch.children.iter().map(Self::memory_bytes).sum::<usize>()
                }
            }
    }

    /// Visits the leaves from the one with `from` on, each with its low and its newest main
    /// revision, until the visitor breaks. `low` is that of this node.
    pub(super) fn leaves(
        &self,
        low: &[u8],
        from: &[u8],
        visitor: &mut LeafVisitor<'_>,
    ) -> ControlFlow<()> {
        let branch = match &self.node {
            Node::Leaf(leaf) => return visitor(low, self.newest, leaf),
            Node::Branch(branch) => branch,
        };
        let first = branch.find(from);
        for (index, child) in branch.children.iter().enumerate().skip(first) {
            let low = if index == 0 { low } else { &child.low };
            child.leaves(low, if index == first { from } else { b"" }, visitor)?;
        }
        ControlFlow::Continue(())
    }

    /// Builds branches above leaves.
    pub(super) fn of_leaves(leaves: Vec<Self>) -> Self {
        let mut level = leaves;
        while level.len() > 1 {
            let mut children = level.into_iter();
            let branch = || {
                let children: Vec<Self> = children.by_ref().take(CHILDREN_MAX).collect();
                (!children.is_empty()).then(|| Self::of_branch(children))
            };
            level = std::iter::from_fn(branch).collect();
        }
        level.pop().unwrap_or_default()
    }

    /// Makes the node of a leaf, which the next compaction will visit.
    pub(super) fn of_leaf(low: Box<[u8]>, live: usize, newest: i64, leaf: Leaf) -> Self {
        Self { low, live, newest, due: 0, node: Node::Leaf(leaf) }
    }

    fn of_branch(children: Vec<Self>) -> Self {
        Self {
            low: children[0].low.clone(),
            live: children.iter().map(|child| child.live).sum(),
            newest: children.iter().map(|child| child.newest).max().unwrap_or_default(),
            due: first_due(&children),
            node: Node::Branch(Box::new(Branch::new(children))),
        }
    }

    fn is_dead_at(&self, at: Revision) -> bool {
        self.live == 0 && self.is_unchanged_since(at)
    }

    fn is_unchanged_since(&self, at: Revision) -> bool {
        Revision::end_of(self.newest) <= at
    }

    fn is_empty(&self) -> bool {
        match &self.node {
            Node::Leaf(leaf) => leaf.keys() == 0,
            Node::Branch(branch) => matches!(branch.children.as_slice(), [only] if only.is_empty()),
        }
    }

    fn should_absorb(&self, right: &Self) -> bool {
        match (&self.node, &right.node) {
            (Node::Leaf(left), Node::Leaf(right)) => left.should_absorb(right),
            (Node::Branch(left), Node::Branch(right)) => {
                left.children.len() + right.children.len() <= CHILDREN_MERGE
            }
            (Node::Leaf(_), Node::Branch(_)) | (Node::Branch(_), Node::Leaf(_)) => false,
        }
    }

    /// Merges `right`, the next node, into this one; [`Self::should_absorb`] must have returned
    /// true.
    fn absorb(&mut self, mut right: Self) {
        self.live += right.live;
        self.newest = self.newest.max(right.newest);
        self.due = self.due.min(right.due);
        match (&mut self.node, &mut right.node) {
            (Node::Leaf(left), Node::Leaf(right)) => left.absorb(right),
            (Node::Branch(left), Node::Branch(branch)) => {
                // The first child's own low may have become too high; the branch's counts.
                branch.children[0].low = right.low;
                left.children.append(&mut branch.children);
                left.index();
            }
            (Node::Leaf(_), Node::Branch(_)) | (Node::Branch(_), Node::Leaf(_)) => {
                unreachable!("all leaves lie on one level")
            }
        }
    }
}

impl Branch {
    fn new(children: Vec<Child>) -> Self {
        let mut branch = Self { children, prefix: 0, heads: Vec::new() };
        branch.index();
        branch
    }

    /// Recomputes `prefix` and `heads`.
    fn index(&mut self) {
        let lows = &self.children[1..];
        self.prefix = match (lows.first(), lows.last()) {
            (Some(first), Some(last)) => {
                first.low.iter().zip(&last.low).take_while(|(a, b)| a == b).count()
            }
            _ => 0,
        };
        self.heads.clear();
        self.heads.extend(lows.iter().map(|child| head(&child.low[self.prefix..])));
    }

    /// Returns the child to which `key` belongs.
    #[inline]
    fn find(&self, key: &[u8]) -> usize {
        let lows = &self.children[1..];
        let Some(first) = lows.first() else { return 0 };
        let shared = self.prefix.min(key.len());
        match key[..shared].cmp(&first.low[..self.prefix]) {
            std::cmp::Ordering::Less => return 0,
            std::cmp::Ordering::Greater => return lows.len(),
            std::cmp::Ordering::Equal => {}
        }
        let wanted = head(&key[shared..]);
        let start = self.heads.partition_point(|head| *head < wanted);
        if self.heads.get(start) != Some(&wanted) {
            return start;
        }
        // Many heads are equal if the branch has keys of several long prefixes.
        let end = self.heads.partition_point(|head| *head <= wanted);
        start + lows[start..end].partition_point(|child| child.low[shared..] <= key[shared..])
    }

    /// Returns the first child that `sweep` has neither passed nor may skip.
    fn next_to_compact(&self, sweep: &Sweep) -> Option<usize> {
        let mut rest = self.find(sweep.from())..self.children.len();
        rest.find(|index| !sweep.is_for_removal() || self.children[*index].due <= sweep.at())
    }

    /// Returns the end of a child, unless it is the branch's own.
    fn upper(&self, index: usize) -> Option<&[u8]> {
        self.children.get(index + 1).map(|child| &*child.low)
    }

    /// Returns the children that `bounds` touch, each with its part of the bounds.
    fn within<'a>(
        &'a self,
        (start, end): Bounds<'a>,
    ) -> impl Iterator<Item = (&'a Child, Bounds<'a>)> {
        let first = start.map_or(0, |key| self.find(key));
        let last = end.map_or(self.children.len() - 1, |key| self.find(key));
        (first..=last).map(move |index| {
            let start = if index == first { start } else { None };
            let end = if index == last { end } else { None };
            (&self.children[index], (start, end))
        })
    }

    /// Adds a child; returns a new next sibling of this branch if it was full.
    fn insert(&mut self, index: usize, child: Child) -> Option<Child> {
        if self.children.len() < CHILDREN_MAX {
            self.children.insert(index, child);
            self.index();
            return None;
        }
        // As in leaves, ascending keys must not leave half empty nodes.
        let right = if index == self.children.len() {
            vec![child]
        } else {
            let middle = self.children.len() / 2;
            let mut right = self.children.split_off(middle);
            if index <= middle {
                self.children.insert(index, child);
            } else {
                right.insert(index - middle, child);
            }
            right
        };
        self.children.shrink_to_fit();
        self.index();
        Some(Child::of_branch(right))
    }

    /// Merges the child at `index`, which was just compacted, with an adjacent one if both are
    /// small.
    ///
    /// A leaf is merged into the one before, never the other way round, because later ones are
    /// still to be compacted.
    fn tidy(&mut self, index: usize) {
        let child = &self.children[index];
        if child.is_empty() && self.children.len() > 1 {
            self.children.remove(index);
            self.index();
        } else if index > 0 && self.children[index - 1].should_absorb(child) {
            let right = self.children.remove(index);
            self.children[index - 1].absorb(right);
            self.index();
        }
        if let [left, right, ..] = self.children.as_slice()
            && index == 0
            && matches!(left.node, Node::Branch(_))
            && left.should_absorb(right)
        {
            let right = self.children.remove(1);
            self.children[0].absorb(right);
            self.index();
        }
    }
}

fn first_due(children: &[Child]) -> i64 {
    children.iter().map(|child| child.due).min().unwrap_or(i64::MAX)
}

/// Returns the first eight bytes as a number with the same order; missing bytes count as zero.
fn head(bytes: &[u8]) -> u64 {
    let mut head = [0; 8];
    let len = bytes.len().min(8);
    head[..len].copy_from_slice(&bytes[..len]);
    u64::from_be_bytes(head)
}

#[cfg(test)]
impl Child {
    /// Checks the invariants of this file below this node. Returns height, number of keys and
    /// newest main revision.
    pub(super) fn assert_sound(
        &self,
        (low, upper): Bounds<'_>,
        histories: &Histories,
    ) -> (usize, usize, i64) {
        let (height, keys, live, newest) = match &self.node {
            Node::Leaf(leaf) => {
                assert!(self.due <= leaf.due(histories));
                (0, leaf.keys(), leaf.live(), leaf.assert_sound((low, upper), histories))
            }
            Node::Branch(branch) => {
                let (mut heights, mut keys, mut live, mut newest) = (Vec::new(), 0, 0, 0);
                assert!((1..=CHILDREN_MAX).contains(&branch.children.len()));
                assert_eq!(branch.heads.len() + 1, branch.children.len());
                for (index, child) in branch.children.iter().enumerate() {
                    let low = if index == 0 { low } else { Some(&*child.low) };
                    let upper = branch.upper(index).or(upper);
                    assert!(low < upper || upper.is_none(), "lows ascend");
                    let (height, below, changed) = child.assert_sound((low, upper), histories);
                    heights.push(height);
                    keys += below;
                    live += child.live;
                    newest = newest.max(changed);
                }
                assert!(self.due <= first_due(&branch.children));
                heights.dedup();
                assert_eq!(heights.len(), 1, "all leaves lie on one level");
                (heights[0] + 1, keys, live, newest)
            }
        };
        assert_eq!(live, self.live);
        assert!(newest <= self.newest);
        (height, keys, newest)
    }
}
