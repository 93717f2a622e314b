//! Reads nodes at one revision.

use std::rc::Rc;

use bytes::Bytes;
use machine::Pin;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use rpc::api::status::Status;

use super::error::{Error, ErrorCode};
use super::node::{Node, missing_directory};
use super::path::{Area, Path, is_directory_key, is_hidden_directory_key};
use crate::admission::Permit;
use crate::admission::counted::{Counted, counted};
use crate::context::Context;
use crate::into_status::IntoStatus;
use crate::records::{self, record_of};
use crate::requests::prefix_end;
use crate::response::pages::PageReader;

/// The nodes as of one revision.
#[derive(Debug, Clone)]
pub(super) struct Tree {
    pub(super) context: Rc<Context>,
    /// The store's index.
    pub(super) revision: i64,
    _pin: Rc<Pin>,
}

impl Tree {
    /// The tree as it is applied here.
    pub(super) fn current(context: &Rc<Context>) -> Self {
        let pin = Rc::new(context.reader().pin(0));
        Self { context: Rc::clone(context), revision: context.reader().revision(), _pin: pin }
    }

    pub(super) fn at(context: &Rc<Context>, revision: i64) -> Self {
        let pin = Rc::new(context.reader().pin(revision));
        Self { context: Rc::clone(context), revision, _pin: pin }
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
    pub(super) fn list(
        &self,
        permit: &Rc<Permit<'static>>,
        directory: &Path,
        is_recursive: bool,
    ) -> List {
        let (next, end) = below(directory);
        let position = Position { innermost: directory.clone(), next, is_complete: false };
        let (tree, permit, directory) = (self.clone(), Rc::clone(permit), directory.clone());
        List { tree, permit, directory, is_recursive, end, position, pages: None }
    }

    pub(super) fn pages(
        &self,
        permit: Option<&Permit<'_>>,
        key: Bytes,
        range_end: Bytes,
    ) -> Result<PageReader, Status> {
        let revision = self.revision;
        let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
        Ok(PageReader::new(
            self.context.reader().continuing().pager(&request).map_err(IntoStatus::into_status)?,
            &self.context,
            permit,
        ))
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
    permit: Rc<Permit<'static>>,
    directory: Path,
    is_recursive: bool,
    end: Bytes,
    position: Position,
    /// `None` if they have to be opened at the position.
    pages: Option<PageReader>,
}

/// How far a list is read.
#[derive(Debug, Clone)]
struct Position {
    /// The directory that was listed last. The next node is in it, or in one above it.
    innermost: Path,
    /// The first key that is of interest.
    next: Bytes,
    is_complete: bool,
}

impl List {
    /// Returns whether all nodes are read.
    pub fn is_complete(&self) -> bool {
        self.position.is_complete
    }

    /// Reads the next nodes, about a mebibyte at most. There are none only at the end.
    pub async fn next(&mut self) -> Result<Counted<Vec<Node>>, Error> {
        let permit = Rc::clone(&self.permit);
        let (start, mut is_again) = (self.position.clone(), false);
        counted(&permit, async || {
            if std::mem::replace(&mut is_again, true) {
                (self.position, self.pages) = (start.clone(), None);
            }
            let mut nodes = Vec::new();
            while nodes.is_empty() && !self.is_complete() {
                nodes = self.read_page().await?;
            }
            let bytes = nodes.iter().map(Node::room).sum();
            Ok((nodes, bytes))
        })
        .await
    }

    async fn read_page(&mut self) -> Result<Vec<Node>, Status> {
        let Position { innermost, next, is_complete } = &mut self.position;
        let prunes = if self.is_recursive { is_hidden_directory_key } else { is_directory_key };
        let mut pages = match self.pages.take() {
            Some(pages) => pages,
            None => self.tree.pages(Some(&self.permit), next.clone(), self.end.clone())?,
        };
        pages.prune(prunes);
        let page = pages.next().await?;
        let mut nodes = Vec::with_capacity(page.kvs.len());
        for record in &page.kvs {
            let node = Node::of_record(record)?;
            if !node.path.is_in_or_above(innermost) {
                return Err(missing_directory(&node.path.parent().unwrap_or_default()));
            }
            if node.is_directory {
                innermost.clone_from(&node.path);
            }
            if !self.directory.hides(&node.path) {
                nodes.push(node);
            }
        }
        if let Some(last) = page.kvs.last() {
            let last = record_of(last)?.key;
            *next =
                if prunes(&last) { prefix_end(&last) } else { [&last[..], b"\0"].concat().into() };
        }
        *is_complete = page.end.is_some();
        self.pages = Some(pages);
        Ok(nodes)
    }
}
