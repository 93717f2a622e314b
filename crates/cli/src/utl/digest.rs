//! Checks the SHA-256 at the end of a snapshot, on a thread beside the work that reads the file.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{self, JoinHandle};

use client::{Checksum, Verdict};
use tools::exit::{ERROR, Failure};
use tools::go;
use tools::progress::progress;

const PIECE_BYTES: usize = 256 << 10;
/// A snapshot is a multiple of this length, followed by its digest.
const SECTOR_BYTES: u64 = 512;
const DIGEST_BYTES: u64 = 32;

/// A check in progress.
#[derive(Debug)]
pub(super) struct DigestCheck {
    thread: JoinHandle<io::Result<Verdict>>,
    /// The number of bytes that are checked, from time to time.
    checked: Receiver<u64>,
    total: u64,
    shown: PathBuf,
}

impl DigestCheck {
    /// Begins to check the file at `path`, which messages call `shown`. Fails at once if the file
    /// has no digest.
    pub(super) fn begin(path: &Path, shown: &Path) -> Result<Self, Failure> {
        let failed = |error| unreadable(shown, &error);
        let mut file = File::open(path).map_err(failed)?;
        let total = file.metadata().map_err(failed)?.len();
        if total % SECTOR_BYTES != DIGEST_BYTES {
            // A directory has a length, too, but the better error is that of reading it.
            let _bytes = file.read(&mut [0]).map_err(failed)?;
            return Err(missing());
        }
        let (report, checked) = sync_channel(1);
        let check = move || {
            let (mut checksum, mut piece) = (Checksum::default(), vec![0; PIECE_BYTES]);
            loop {
                match file.read(&mut piece) {
                    Ok(0) => return Ok(checksum.finish()),
                    Ok(length) => checksum.update(&piece[..length]),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
                let _nobody_waits = report.try_send(checksum.size());
            }
        };
        let thread = thread::Builder::new().name("digest".to_owned()).spawn(check)?;
        Ok(Self { thread, checked, total, shown: shown.to_owned() })
    }

    /// Waits for the end, and fails unless the digest is right.
    pub(super) fn finish(self) -> Result<(), Failure> {
        let Self { thread, checked, total, shown } = self;
        let mut progress = progress("checking");
        for bytes in checked {
            progress(bytes, total);
        }
        let verdict = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        match verdict.map_err(|error| unreadable(&shown, &error))? {
            Verdict::Whole => Ok(()),
            Verdict::Missing => Err(missing()),
            Verdict::Wrong => Err(Failure::new(
                ERROR,
                format!(
                    "expected sha256 sums to match, but the sha256 of {} is not the one at its \
                     end: it is damaged or incomplete; use another snapshot",
                    shown.display()
                ),
            )),
        }
    }
}

fn missing() -> Failure {
    Failure::new(ERROR, "snapshot missing hash but --skip-hash-check=false")
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(ERROR, go::system_text("read", path, error))
}
