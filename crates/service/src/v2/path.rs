//! Paths of nodes, and the keys under which nodes are stored.

use std::fmt;

use bytes::Bytes;

use super::error::{Error, ErrorCode};
use crate::requests::prefix_end;

/// The last deletion. Like all keys of the v2 API it begins with [`crate::admission::reserved::RESERVED`].
pub(super) const DELETION: &[u8] = b"\0v2d";
/// The last name that a POST has given.
pub(super) const LAST_NAME: &[u8] = b"\0v2l";

/// What the keys of a path's directories may take together.
const DIRECTORIES_BYTES_MAX: usize = 1 << 20;

/// A cleaned path: empty for the root, otherwise a slash and a name for each level.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Path(String);

/// What is stored for a path. In keys, a zero byte stands for each slash, so that a directory's key and those of all nodes below
/// it follow each other, in the order of the names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Area {
    /// Files and directories.
    Nodes,
    /// Keys that expire with a directory.
    Timers,
    /// The directories that have timers.
    Expiring,
}

impl Area {
    const fn prefix(self) -> &'static [u8] {
        match self {
            Self::Nodes => b"\0v2n",
            Self::Timers => b"\0v2t",
            Self::Expiring => b"\0v2e",
        }
    }

    /// The key of a file, or of a directory's timer.
    pub(super) fn key(self, path: &Path) -> Bytes {
        self.key_with(path, b"")
    }

    fn key_with(self, path: &Path, suffix: &[u8]) -> Bytes {
        let mut key = [self.prefix(), path.0.as_bytes(), suffix].concat();
        for byte in key.iter_mut().filter(|byte| **byte == b'/') {
            *byte = 0;
        }
        key.into()
    }

    /// The range of the two keys that a node may have, as a file and as a directory.
    pub(super) fn node_range(self, path: &Path) -> (Bytes, Bytes) {
        let end = self.key_with(path, b"\0\0");
        (end.slice(..end.len() - 2), end)
    }

    /// The range of all keys of the area at and below `path`.
    pub(super) fn subtree(self, path: &Path) -> (Bytes, Bytes) {
        let end = prefix_end(&self.directory_key(path));
        (self.key(path), end)
    }

    /// The key of a directory.
    pub(super) fn directory_key(self, path: &Path) -> Bytes {
        self.key_with(path, b"\0")
    }

    /// The path of a key of this area, and whether it is a directory's.
    pub(super) fn path_of(self, key: &[u8]) -> Option<(Path, bool)> {
        let path = key.strip_prefix(self.prefix())?;
        let is_directory = is_directory_key(path);
        let path = &path[..path.len() - usize::from(is_directory)];
        let path = path.iter().map(|&byte| if byte == 0 { b'/' } else { byte }).collect();
        Some((Path(String::from_utf8(path).ok()?), is_directory))
    }
}

/// Returns whether the key of a node is that of a directory.
pub(super) fn is_directory_key(key: &[u8]) -> bool {
    key.ends_with(b"\0")
}

/// Returns whether the key of a node is that of a directory whose name begins with an underscore.
pub(super) fn is_hidden_directory_key(key: &[u8]) -> bool {
    let name = key.strip_suffix(b"\0").and_then(|key| key.rsplit(|byte| *byte == 0).next());
    name.is_some_and(|name| name.starts_with(b"_"))
}

impl Path {
    /// Cleans a path: without empty names, `.` and `..`. Refuses zero bytes, which cannot be stored, and a path so deep that the
    /// keys of its directories would take much memory.
    pub fn new(text: &str) -> Result<Self, Error> {
        if text.contains('\0') {
            return Err(Error::of_request(
                ErrorCode::InvalidForm,
                "a key cannot contain a zero byte",
            ));
        }
        let mut path = String::with_capacity(text.len() + 1);
        for name in text.split('/') {
            match name {
                "" | "." => {}
                ".." => path.truncate(path.rfind('/').unwrap_or(0)),
                name => path.extend(["/", name]),
            }
        }
        let depth = path.bytes().filter(|byte| *byte == b'/').count();
        if depth * path.len() > DIRECTORIES_BYTES_MAX {
            return Err(Error::of_request(ErrorCode::InvalidForm, "too many directories"));
        }
        Ok(Self(path))
    }

    /// The path of a deleted node, as it was stored.
    pub(super) fn from_stored(text: &[u8]) -> Self {
        Self(String::from_utf8_lossy(text).into_owned())
    }

    /// Whether it is the root.
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// The path as text; empty for the root.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The directory that contains the node; `None` for the root.
    pub fn parent(&self) -> Option<Self> {
        self.0.rsplit_once('/').map(|(parent, _)| Self(parent.to_owned()))
    }

    /// The directories between the root and the node, from the top.
    pub(super) fn directories(&self) -> impl Iterator<Item = Self> {
        let ends = self.0.match_indices('/').skip(1);
        ends.map(|(end, _)| Self(self.0[..end].to_owned()))
    }

    /// The node `name` in this directory.
    pub fn join(&self, name: &str) -> Self {
        Self(format!("{}/{name}", self.0))
    }

    /// Whether the node is in this directory or further below.
    pub fn contains(&self, other: &Self) -> bool {
        other.0.strip_prefix(&self.0).is_some_and(|rest| rest.starts_with('/'))
    }

    /// Whether the node is directly in `directory`, or directly in a directory above that one.
    pub(super) fn is_in_or_above(&self, directory: &Self) -> bool {
        let parent = self.0.rsplit_once('/').map_or("", |(parent, _)| parent);
        directory
            .0
            .strip_prefix(parent)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Whether a node below this directory is hidden from those who ask for the whole directory: its name, or that of a directory
    /// between the two, begins with an underscore.
    pub(super) fn hides(&self, below: &Self) -> bool {
        below.0.strip_prefix(&self.0).is_some_and(|rest| rest.contains("/_"))
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_root() { "/" } else { &self.0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> Path {
        Path::new(text).expect("a valid path")
    }

    #[test]
    fn paths_are_cleaned() {
        for (given, clean) in [
            ("", ""),
            ("/", ""),
            ("/..//", ""),
            ("a", "/a"),
            ("//a/./b/", "/a/b"),
            ("/a/b/../c", "/a/c"),
            ("/a/...", "/a/..."),
        ] {
            assert_eq!(path(given).as_str(), clean, "{given}");
        }
        assert!(Path::new("/a\0b").is_err());
    }

    #[test]
    fn a_directory_is_followed_by_its_nodes_in_order_of_their_names() {
        let keys = [
            Area::Nodes.directory_key(&path("/")),
            Area::Nodes.directory_key(&path("/a")),
            Area::Nodes.directory_key(&path("/a/b")),
            Area::Nodes.key(&path("/a/b/c")),
            Area::Nodes.key(&path("/a/b-c")),
            Area::Nodes.key(&path("/a b")),
        ];
        assert!(keys.is_sorted());
        let (start, end) = Area::Nodes.subtree(&path("/a"));
        let inside: Vec<bool> = keys.iter().map(|key| start <= *key && *key < end).collect();
        assert_eq!(inside, [false, true, true, true, true, false]);
        assert_eq!(Area::Nodes.path_of(&keys[2]), Some((path("/a/b"), true)));
        assert_eq!(Area::Nodes.path_of(&keys[3]), Some((path("/a/b/c"), false)));
    }

    #[test]
    fn relations_between_paths() {
        let deep = path("/a/b/c");
        assert_eq!(deep.directories().collect::<Vec<_>>(), [path("/a"), path("/a/b")]);
        assert_eq!((deep.parent(), path("/").parent()), (Some(path("/a/b")), None));
        assert!(path("/a").contains(&deep) && path("/").contains(&deep));
        assert!(!path("/a/b/c").contains(&deep) && !path("/a/b").contains(&path("/a/bc")));
        assert!(path("/a").hides(&path("/a/_b/c")) && !path("/a/_b").hides(&path("/a/_b/c")));
    }
}
