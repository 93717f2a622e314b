//! Reads snapshots that a backup tool has packed: k3s, RKE and RKE2 use zip, Gardener gzip. Also those from a pipe,
//! which is the only way into a container without a shell.

use std::fs::File;
use std::io::ErrorKind::{
    NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull,
};
use std::io::{self, BufReader, Read, Seek as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use tools::exit::{ERROR, Failure};
use tools::progress::progress;

#[derive(Debug, Clone, Copy)]
enum Packing {
    Gzip,
    Zip,
    Zstd,
}

/// The first bytes of files, with the name of their format. Without a packing, the user has to unpack them.
const FORMATS: [(&[u8], &str, Option<Packing>); 7] = [
    (b"\x1f\x8b", "gzip", Some(Packing::Gzip)),
    (b"PK\x03\x04", "zip", Some(Packing::Zip)),
    (b"\x28\xb5\x2f\xfd", "zstd", Some(Packing::Zstd)),
    // pzstd begins with a frame that readers skip.
    (b"\x50\x2a\x4d\x18", "zstd", Some(Packing::Zstd)),
    (b"\xfd7zXZ", "xz", None),
    (b"BZh", "bzip2", None),
    (b"\x04\x22\x4d\x18", "lz4", None),
];
/// Where an archive of `tar` says what it is.
const TAR_MAGIC_OFFSET: usize = 257;
const HEAD_BYTES: u64 = 512;
/// The largest that `zstd --long` writes.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;

/// Calls `read` with the path of the snapshot in `path`: that itself, or a temporary file. The temporary file has no name, so
/// no secrets are left behind if the process is killed.
pub(super) fn with_unpacked<T>(
    path: &Path,
    read: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    if !path.metadata().is_ok_and(|found| found.file_type().is_fifo()) {
        return with_unpacked_file(path, read);
    }
    let shown = path.display().to_string();
    let received = receive(path).map_err(|error| {
        Failure::new(ERROR, format!("cannot copy {shown}: {error}{}", remedy(&error)))
    })?;
    with_path(&received, &shown, |temporary| with_unpacked_file(temporary, read))
}

fn with_unpacked_file<T>(
    path: &Path,
    read: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let shown = path.display().to_string();
    let refuse = |format: &str| {
        Failure::new(
            ERROR,
            format!("{shown} is packed with {format}; unpack it, and name the snapshot in it"),
        )
    };
    // `read` reports a file that cannot be read.
    let (format, packing) = match format_of(path) {
        None => return read(path),
        Some((format, None)) => return Err(refuse(format)),
        Some((format, Some(packing))) => (format, packing),
    };
    let unpacked = unpack(path, packing).map_err(|error| {
        Failure::new(ERROR, format!("cannot unpack {shown} ({format}): {error}{}", remedy(&error)))
    })?;
    with_path(&unpacked, &shown, |temporary| match format_of(temporary) {
        Some((inner, _)) => Err(refuse(&format!("{inner} and {format}"))),
        None => read(temporary),
    })
}

/// Calls `read` with a path of a file that has no name. Errors call it `shown`.
fn with_path<T>(
    mut file: &File,
    shown: &str,
    read: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut copy;
    let temporary = if sys::is_linux() {
        format!("/proc/self/fd/{}", file.as_raw_fd())
    } else {
        // Other systems cannot open such a file a second time.
        copy = tempfile::NamedTempFile::new()?;
        file.rewind()?;
        io::copy(&mut file, &mut copy)?;
        copy.path().display().to_string()
    };
    read(Path::new(&temporary)).map_err(|failure| Failure {
        message: failure.message.map(|text| text.replace(&temporary, shown)),
        ..failure
    })
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        NotFound | PermissionDenied | QuotaExceeded | ReadOnlyFilesystem | StorageFull => {
            "; set TMPDIR to a folder with space for the snapshot"
        }
        _ => "",
    }
}

fn receive(pipe: &Path) -> io::Result<File> {
    let mut received = tempfile::tempfile()?;
    if pipe == Path::new("/dev/stdin") {
        // The pipe may belong to another user, so that it cannot be opened again.
        io::copy(&mut io::stdin().lock(), &mut received)?;
    } else {
        io::copy(&mut File::open(pipe)?, &mut received)?;
    }
    Ok(received)
}

fn format_of(path: &Path) -> Option<(&'static str, Option<Packing>)> {
    let mut head = Vec::new();
    // Bytes that are read from a terminal would be missing afterwards.
    File::open(path.is_file().then_some(path)?)
        .ok()?
        .take(HEAD_BYTES)
        .read_to_end(&mut head)
        .ok()?;
    if head.get(TAR_MAGIC_OFFSET..).is_some_and(|rest| rest.starts_with(b"ustar")) {
        return Some(("tar", None));
    }
    let (_, format, packing) = FORMATS.iter().find(|(magic, ..)| head.starts_with(magic))?;
    Some((format, *packing))
}

fn unpack(path: &Path, packing: Packing) -> io::Result<File> {
    let file = File::open(path)?;
    let packed = BufReader::new(file.try_clone()?);
    match packing {
        Packing::Gzip => copy(flate2::bufread::MultiGzDecoder::new(packed), &file),
        Packing::Zstd => {
            let mut content = zstd::Decoder::with_buffer(packed)?;
            content.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
            copy(content, &file)
        }
        Packing::Zip => {
            let mut archive = zip::ZipArchive::new(packed)?;
            let snapshot = only_database(&mut archive)?;
            copy(archive.by_index(snapshot)?, &file)
        }
    }
}

/// Returns the index of the snapshot. RKE puts a file with the cluster's settings beside it.
fn only_database(archive: &mut zip::ZipArchive<BufReader<File>>) -> io::Result<usize> {
    let mut found = Vec::new();
    for index in 0..archive.len() {
        let mut head = Vec::new();
        archive.by_index(index)?.take(HEAD_BYTES).read_to_end(&mut head)?;
        if archive.len() == 1 || storage::bolt::is_head(&head) {
            found.push(index);
        }
    }
    match found[..] {
        [index] => Ok(index),
        _ => Err(io::Error::other(format!("it holds {} snapshots, not one", found.len()))),
    }
}

/// `packed` is the file that `content` reads; its position shows the progress.
fn copy(mut content: impl Read, mut packed: &File) -> io::Result<File> {
    let (total, mut progress) = (packed.metadata()?.len(), progress("unpacking"));
    let mut unpacked = tempfile::tempfile()?;
    while io::copy(&mut content.by_ref().take(1 << 20), &mut unpacked)? > 0 {
        progress(packed.stream_position()?, total);
    }
    Ok(unpacked)
}
