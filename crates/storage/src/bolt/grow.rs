//! Builds a tree of pages from ascending pairs. The result is the same with the pairs themselves
//! and with their lengths only.
//!
//! A leaf is closed when it has two pairs and the next one would fill more than nine tenths of it.
//! A branch is written as soon as it is known to be full, so pages are written in the order of
//! their ids, and only the unfinished nodes, one per level, are in memory.

use bytes::Bytes;

use super::page::{ELEMENT_BYTES, HEADER_BYTES};

/// Every node but the last ones of a level has at least this many elements.
const ELEMENTS_MIN: usize = 2;

/// A key or a value, or its length.
pub(super) trait Part: Clone {
    fn len(&self) -> usize;

    /// Returns a copy to keep for long. A key may share its allocation with a large value.
    fn detached(&self) -> Self {
        self.clone()
    }
}

impl Part for Bytes {
    fn len(&self) -> usize {
        self.len()
    }

    fn detached(&self) -> Self {
        Self::copy_from_slice(self)
    }
}

/// The length of a key or value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Length(pub(super) usize);

impl Part for Length {
    fn len(&self) -> usize {
        self.0
    }
}

/// Receives the nodes in the order of their pages.
pub(super) trait NodeSink<P> {
    fn leaf(&mut self, page: u64, pairs: &[(P, P)]);
    fn branch(&mut self, page: u64, children: &[(P, u64)]);
}

/// Discards the nodes when only lengths are known.
#[derive(Debug, Clone, Copy)]
pub(super) struct Nowhere;

impl<P> NodeSink<P> for Nowhere {
    fn leaf(&mut self, _page: u64, _pairs: &[(P, P)]) {}
    fn branch(&mut self, _page: u64, _children: &[(P, u64)]) {}
}

/// A tree under construction.
#[derive(Debug)]
pub(super) struct Tree<P> {
    page_size: u64,
    next_page: u64,
    leaf: Vec<(P, P)>,
    leaf_bytes: usize,
    /// A shorter leaf takes further pairs, whatever the size of a page.
    pub(super) leaf_bytes_min: usize,
    /// First keys and pages of the nodes whose parent is not closed, by level, leaves first.
    levels: Vec<Vec<(P, u64)>>,
}

impl<P: Part> Tree<P> {
    /// Begins a tree whose first page is `next_page`.
    pub(super) fn new(page_size: u32, next_page: u64) -> Self {
        let page_size = u64::from(page_size);
        Self {
            page_size,
            next_page,
            leaf: Vec::new(),
            leaf_bytes: HEADER_BYTES,
            leaf_bytes_min: 0,
            levels: Vec::new(),
        }
    }

    /// Returns the first unused page.
    pub(super) fn next_page(&self) -> u64 {
        self.next_page
    }

    pub(super) fn push(&mut self, key: P, value: P, sink: &mut impl NodeSink<P>) {
        let bytes = pair_bytes(key.len(), value.len());
        if self.leaf.len() >= ELEMENTS_MIN
            && self.leaf_bytes >= self.leaf_bytes_min
            && self.leaf_bytes + bytes > self.filled()
        {
            self.close_leaf(sink);
        }
        self.leaf.push((key, value));
        self.leaf_bytes += bytes;
    }

    /// Closes all nodes; returns the root's page and the first page after the tree. There must be a
    /// pair.
    pub(super) fn finish(mut self, sink: &mut impl NodeSink<P>) -> (u64, u64) {
        assert!(!self.leaf.is_empty(), "a bucket without pairs is stored inline");
        self.close_leaf(sink);
        let mut level = 0;
        loop {
            if let ([(_, root)], true) = (&self.levels[level][..], level + 1 == self.levels.len()) {
                return (*root, self.next_page);
            }
            while !self.levels[level].is_empty() {
                let children = &self.levels[level];
                let count = match fitting(children, self.filled()) {
                    fitting if fitting == children.len() => fitting,
                    // Three children in one branch are better than a branch with one child.
                    _ if children.len() == ELEMENTS_MIN + 1 => children.len(),
                    fitting if fitting + 1 == children.len() => fitting - 1,
                    fitting => fitting,
                };
                self.close_branch(level, count, sink);
            }
            level += 1;
        }
    }

    /// Returns how full a node may be before the next element goes to a new one.
    fn filled(&self) -> usize {
        crate::length(self.page_size / 10 * 9)
    }

    fn close_leaf(&mut self, sink: &mut impl NodeSink<P>) {
        let page = self.allocate(self.leaf_bytes);
        sink.leaf(page, &self.leaf);
        if let Some((key, _)) = self.leaf.first() {
            self.add_child(0, key.detached(), page, sink);
        }
        self.leaf.clear();
        self.leaf_bytes = HEADER_BYTES;
    }

    fn add_child(&mut self, level: usize, key: P, page: u64, sink: &mut impl NodeSink<P>) {
        if self.levels.len() == level {
            self.levels.push(Vec::new());
        }
        self.levels[level].push((key, page));
        let fitting = fitting(&self.levels[level], self.filled());
        // The rest is enough for another branch, whatever follows.
        if fitting + ELEMENTS_MIN <= self.levels[level].len() {
            self.close_branch(level, fitting, sink);
        }
    }

    /// Writes a branch with the first `count` nodes of `level`.
    fn close_branch(&mut self, level: usize, count: usize, sink: &mut impl NodeSink<P>) {
        let children: Vec<_> = self.levels[level].drain(..count).collect();
        let bytes: usize = children.iter().map(|(key, _)| ELEMENT_BYTES + key.len()).sum();
        let page = self.allocate(HEADER_BYTES + bytes);
        sink.branch(page, &children);
        if let Some((key, _)) = children.into_iter().next() {
            self.add_child(level + 1, key, page, sink);
        }
    }

    fn allocate(&mut self, bytes: usize) -> u64 {
        let page = self.next_page;
        self.next_page += (bytes as u64).div_ceil(self.page_size);
        page
    }
}

/// Returns the size of a pair in a leaf.
pub(super) fn pair_bytes(key: usize, value: usize) -> usize {
    ELEMENT_BYTES + key + value
}

/// Counts the children that fit into one branch; at least [`ELEMENTS_MIN`] if there are that many.
fn fitting<P: Part>(children: &[(P, u64)], filled: usize) -> usize {
    let mut bytes = HEADER_BYTES;
    for (index, (key, _)) in children.iter().enumerate() {
        bytes += ELEMENT_BYTES + key.len();
        if bytes > filled && index >= ELEMENTS_MIN {
            return index;
        }
    }
    children.len()
}
