//! Keys below a prefix as a file or a folder (`docs/reference/export.md`).
//! It needs only etcd's API.

pub mod apply;
mod assignments;
mod checks;
mod documents;
pub mod entries;
mod exclusion;
mod folder;
mod input;
mod json;
mod notes;
pub mod output;
pub mod plan;
#[cfg(test)]
mod tests;
mod yaml;

use std::io;
use std::path::Path;

use entries::{Collector, Entries};
use json::Origin;

/// The path that stands for standard input or output.
pub const STANDARD: &str = "-";
/// Levels of mappings and lists.
const DEPTH_MAX: usize = 64;
const LOOKS_LIKE_DUMP: &str = "this looks like a dump of keys; give --format etcd for the JSON of \
    `etcdctl get -w json`, with or without its header, or --format consul for that of \
    `consul kv export`, with or without flags";
const TOO_DEEP: &str = "the mappings are nested too deeply";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Json,
    Yaml,
    Folder,
    /// The others are only read.
    Env,
    Properties,
    /// The JSON of `etcdctl get -w json`.
    Etcd,
    /// The JSON of `consul kv export`.
    Consul,
}

impl Format {
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "json" | "jsonc" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "folder" => Some(Self::Folder),
            "env" => Some(Self::Env),
            "properties" => Some(Self::Properties),
            "etcd" => Some(Self::Etcd),
            "consul" => Some(Self::Consul),
            _ => None,
        }
    }

    pub fn of(path: &Path) -> Option<Self> {
        if path == Path::new(STANDARD) {
            Some(Self::Json)
        } else if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
            Some(Self::Folder)
        } else {
            // `.env` has no extension, and that of `.env.local` is no format.
            let name = path.file_name()?.to_string_lossy();
            let by_end = Self::named(name.rsplit_once('.')?.1)
                .filter(|it| !matches!(it, Self::Etcd | Self::Consul));
            by_end.or_else(|| name.starts_with(".env.").then_some(Self::Env))
        }
    }
}

/// How to read a file or a folder.
#[derive(Debug)]
pub struct Options {
    pub format: Format,
    /// Whether the user has named the format, which then also holds for what looks like a dump.
    pub is_format_given: bool,
    /// For a name and its value together.
    pub bytes_max: usize,
    /// Joins nested names.
    pub separator: u8,
    /// Names in each note; 0 is all.
    pub names_max: u64,
    pub excluded: Vec<String>,
    pub takes_all_files: bool,
}

impl Options {
    pub fn new(format: Format, bytes_max: usize) -> Self {
        Self {
            format,
            is_format_given: false,
            bytes_max,
            separator: b'/',
            names_max: 1,
            excluded: Vec::new(),
            takes_all_files: false,
        }
    }
}

/// Reads and checks all entries at `path`.
pub fn read(path: &Path, options: &Options) -> io::Result<Entries> {
    let mut entries = Collector::new(options);
    match options.format {
        Format::Json => json::read(input::open(path)?, &mut entries)?,
        Format::Etcd => json::read_dump(input::open(path)?, Origin::Etcd, &mut entries)?,
        Format::Consul => json::read_dump(input::open(path)?, Origin::Consul, &mut entries)?,
        Format::Yaml => yaml::read(input::open(path)?, &mut entries)?,
        Format::Folder => entries = folder::read(path, options)?,
        Format::Env => assignments::read_env(&mut input::open(path)?, &mut entries)?,
        Format::Properties => assignments::read_properties(&mut input::open(path)?, &mut entries)?,
    }
    entries.finish(options)
}

/// The entries of a folder have line 0.
pub fn at_line(line: usize, cause: impl std::fmt::Display) -> io::Error {
    io::Error::other(if line == 0 { cause.to_string() } else { format!("line {line}: {cause}") })
}
