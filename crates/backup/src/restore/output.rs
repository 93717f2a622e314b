//! Writes a large file on a thread of its own, while the caller makes the next pieces.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};

use crate::Error;

const PIECES: usize = 4;
const WRITEBACK_BYTES: u64 = 16 << 20;

/// Writes the pieces that `fill` makes until it returns false, and syncs `file`, which is at `path`.
pub(super) fn write(
    file: &File,
    path: &Path,
    mut fill: impl FnMut(&mut Vec<u8>) -> Result<bool, Error>,
) -> Result<(), Error> {
    std::thread::scope(|scope| {
        // Bounded by the number of pieces, which go back and forth.
        let ((send_full, full), (send_empty, empty)) = (channel(), channel());
        let writer = scope.spawn(move || write_pieces(file, &full, &send_empty));
        for mut piece in std::iter::repeat_n(Vec::new(), PIECES).chain(empty) {
            if !fill(&mut piece)? || send_full.send(piece).is_err() {
                break;
            }
        }
        drop(send_full);
        writer
            .join()
            .expect("it does not panic")
            .and_then(|()| file.sync_all())
            .map_err(Error::local(path))
    })
}

fn write_pieces(
    mut file: &File,
    full: &Receiver<Vec<u8>>,
    empty: &Sender<Vec<u8>>,
) -> io::Result<()> {
    let (mut started, mut written) = (0, 0);
    for piece in full {
        file.write_all(&piece)?;
        written += piece.len() as u64;
        // Fails only after the last piece was made.
        drop(empty.send(piece));
        // The disk would otherwise get all pages only at the sync.
        if written - started >= WRITEBACK_BYTES {
            sys::file::start_writeback(file);
            started = written;
        }
    }
    Ok(())
}
