//! Keys below a prefix as a JSON file, a YAML file or a folder (`docs/formats/export.md`). It uses only etcd's API.

pub(crate) mod apply;
pub(crate) mod entries;
mod folder;
mod json;
pub(crate) mod output;
pub(crate) mod plan;
#[cfg(test)]
mod tests;
mod yaml;

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use entries::{Collector, Entries};

/// The path that stands for standard input or output.
pub(crate) const STANDARD: &str = "-";
/// YAML and UTF-16 are read into memory.
const TEXT_BYTES_MAX: u64 = 256 << 20;
/// Levels of mappings.
const DEPTH_MAX: usize = 64;
const LIST: &str = "a list cannot be stored; put it in quotes, or import the whole file as one value from its folder";
const TOO_DEEP: &str = "the mappings are nested too deeply";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Yaml,
    Folder,
}

impl Format {
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "json" | "jsonc" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "folder" => Some(Self::Folder),
            _ => None,
        }
    }

    pub(crate) fn of(path: &Path) -> Option<Self> {
        if path == Path::new(STANDARD) {
            Some(Self::Json)
        } else if path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
            Some(Self::Folder)
        } else {
            Self::named(path.extension()?.to_str()?)
        }
    }
}

/// Reads and checks all entries at `path`. A name and its value may have `bytes_max` together.
pub(crate) fn read(path: &Path, format: Format, bytes_max: usize) -> io::Result<Entries> {
    let mut entries = Collector::new(bytes_max);
    if format == Format::Folder {
        folder::read(path, &mut entries)?;
        return entries.finish();
    }
    let mut input: Box<dyn Read> = if path == Path::new(STANDARD) {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let mut head = Vec::new();
    input.by_ref().take(3).read_to_end(&mut head)?;
    let input = head.strip_prefix(crate::inspect::syntax::BOM).unwrap_or(&head).chain(input);
    if format == Format::Yaml {
        yaml::read(&read_text(input)?, &mut entries)?;
    } else if matches!(head[..], [0xfe | 0xff | 0, ..] | [_, 0, ..]) {
        json::read(read_text(input)?.as_bytes(), &mut entries)?;
    } else {
        json::read(BufReader::with_capacity(1 << 16, input), &mut entries)?;
    }
    entries.finish()
}

fn read_text(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    if input.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)? as u64 == TEXT_BYTES_MAX {
        return Err(io::Error::other("only JSON in UTF-8 can be longer than 256 MiB"));
    }
    // The YAML parser would take a zero byte for the end of the file.
    server::config::decode_text(&bytes).filter(|text| !text.contains('\0')).ok_or_else(|| {
        let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let line = valid.split('\0').next().unwrap_or_default().split('\n').count();
        at_line(
            line,
            "this is neither UTF-8, nor UTF-16 with a byte order mark; save the file as UTF-8",
        )
    })
}

fn at_line(line: usize, cause: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("line {line}: {cause}"))
}
