//! Reads nodes at one revision.

use std::rc::Rc;

use bytes::Bytes;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

use super::error::{Error, ErrorCode};
use super::node::{Node, missing_directory};
use super::path::{Area, Path};
use crate::api::status::Status;
use crate::context::Context;
use crate::kv::large_range::PageReader;
use crate::records::{self, record_of};

/// The nodes as of one revision.
#[derive(Debug, Clone)]
pub(super) struct Tree {
    pub(super) context: Rc<Context>,
    /// The store's index.
    pub(super) revision: i64,
}

impl Tree {
    /// The tree as it is applied here.
    pub(super) fn current(context: &Rc<Context>) -> Self {
        Self::at(context, context.reader().revision())
    }

    pub(super) fn at(context: &Rc<Context>, revision: i64) -> Self {
        Self { context: Rc::clone(context), revision }
    }

    /// Returns the node at `path`, or why there is none.
    pub(super) async fn get(&self, path: &Path) -> Result<Node, Error> {
        match self.find(path).await? {
            Some(node) => Ok(node),
            None => Err(self.why_missing(path).await?),
        }
    }

    /// Returns the node at `path`.
    pub(super) async fn find(&self, path: &Path) -> Result<Option<Node>, Status> {
        if path.is_root() {
            return Ok(Some(Node::root()));
        }
        // The two keys follow each other, and one of them exists at most.
        let (start, end) = Area::Nodes.node_range(path);
        let found = self.range(start, end, 1).await?;
        found.first().map(Node::decode).transpose()
    }

    /// Returns the highest directory on the way to `path` that does not exist, and an error if a file is in its place.
    pub(super) async fn first_missing(&self, path: &Path) -> Result<Option<Path>, Error> {
        for directory in path.directories() {
            match self.find(&directory).await? {
                Some(node) if node.is_directory => {}
                Some(_) => return Err(self.error(ErrorCode::NotADirectory, directory.as_str())),
                None => return Ok(Some(directory)),
            }
        }
        Ok(None)
    }

    async fn why_missing(&self, path: &Path) -> Result<Error, Status> {
        Ok(match self.first_missing(path).await {
            Ok(missing) => {
                let missing = missing.unwrap_or_else(|| path.clone());
                self.error(ErrorCode::KeyNotFound, missing.as_str())
            }
            Err(error) => error,
        })
    }

    /// Returns whether a directory has nodes, hidden ones included.
    pub(super) async fn has_nodes(&self, directory: &Path) -> Result<bool, Status> {
        let (start, end) = below(directory);
        Ok(!self.range(start, end, 1).await?.is_empty())
    }

    /// Lists what a directory contains, without what it hides.
    pub(super) fn list(&self, directory: &Path, is_recursive: bool) -> Result<List, Status> {
        let (next, end) = below(directory);
        let pages = Some(self.pages(next.clone(), end.clone())?);
        let (tree, directory) = (self.clone(), directory.clone());
        Ok(List { tree, innermost: directory.clone(), directory, is_recursive, next, end, pages })
    }

    pub(super) fn pages(&self, key: Bytes, range_end: Bytes) -> Result<PageReader, Status> {
        let revision = self.revision;
        let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
        Ok(PageReader::new(self.context.reader().pager(&request)?, &self.context))
    }

    /// Returns up to `limit` records of a range.
    pub(super) async fn range(
        &self,
        key: Bytes,
        range_end: Bytes,
        limit: i64,
    ) -> Result<Vec<KeyValue>, Status> {
        let request = RangeRequest {
            key,
            range_end,
            limit,
            revision: self.revision,
            ..RangeRequest::default()
        };
        records::read(&self.context, request).await
    }

    /// An error as of this revision.
    pub(super) fn error(&self, code: ErrorCode, cause: impl Into<String>) -> Error {
        Error { code, cause: cause.into(), index: self.revision }
    }
}

/// The range of all nodes below a directory.
pub(super) fn below(directory: &Path) -> (Bytes, Bytes) {
    let first = [&Area::Nodes.directory_key(directory)[..], b"\x01"].concat();
    (first.into(), Area::Nodes.subtree(directory).1)
}

/// The nodes below a directory, each after its own directory, otherwise in the order of their names.
#[derive(Debug)]
pub struct List {
    tree: Tree,
    directory: Path,
    /// The directory that was listed last. The next node is in it, or in one above it.
    innermost: Path,
    is_recursive: bool,
    /// The first key that is of interest.
    next: Bytes,
    end: Bytes,
    /// `None` when all is read.
    pages: Option<PageReader>,
}

impl List {
    /// Reads the next nodes; none are left if it returns nothing.
    pub async fn next(&mut self) -> Result<Vec<Node>, Error> {
        let mut nodes = Vec::new();
        while let Some(pages) = &mut self.pages
            && nodes.is_empty()
        {
            let page = pages.next().await?;
            let mut is_within = true;
            for record in &page.kvs {
                let record = record_of(record)?;
                is_within = record.key >= self.next;
                if !is_within {
                    continue;
                }
                let node = Node::decode(&record)?;
                let parent = node.path.parent().unwrap_or_default();
                if parent != self.innermost && !parent.contains(&self.innermost) {
                    return Err(missing_directory(&parent).into());
                }
                if node.is_directory {
                    self.innermost.clone_from(&node.path);
                }
                let is_hidden = self.directory.hides(&node.path);
                if is_hidden || !self.is_recursive {
                    self.next = Area::Nodes.subtree(&node.path).1;
                }
                if !is_hidden {
                    nodes.push(node);
                }
            }
            if page.end.is_some() {
                self.pages = None;
            } else if !is_within {
                // The page has ended in a directory of which nothing is listed.
                self.pages = Some(self.tree.pages(self.next.clone(), self.end.clone())?);
            }
        }
        Ok(nodes)
    }
}
