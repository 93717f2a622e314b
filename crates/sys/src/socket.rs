//! Passes bytes from one socket to another.

use std::io;
use std::os::fd::BorrowedFd;

const PASSED_BYTES_MAX: usize = 256 << 10;

/// Takes what has arrived at `from`, and gives `to` as much as that takes at once. Both must be
/// non-blocking. Returns the rest, or `None` at the end of the input.
///
/// Only `from` makes this fail with [`io::ErrorKind::WouldBlock`].
pub fn pass(from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> io::Result<Option<Vec<u8>>> {
    on_linux!({ linux::splice(from, to) });
    let mut bytes = Vec::with_capacity(PASSED_BYTES_MAX);
    let count = rustix::io::read(from, rustix::buffer::spare_capacity(&mut bytes))?;
    Ok((count > 0).then_some(bytes))
}

#[cfg(target_os = "linux")]
mod linux {
    use std::cell::Cell;
    use std::io::{self, PipeReader, PipeWriter, Read as _};
    use std::os::fd::BorrowedFd;

    use rustix::io::Errno;
    use rustix::pipe::SpliceFlags;

    thread_local! {
        /// All connections of a thread share it, so that they need no further descriptors. It is
        /// put back only when it is empty: no connection gets the bytes of one that has failed.
        static PIPE: Cell<Option<(PipeReader, PipeWriter)>> = const { Cell::new(None) };
    }

    /// Moves the kernel's pages through a pipe, without a copy.
    pub(super) fn splice(from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> io::Result<Option<Vec<u8>>> {
        let (mut reader, writer) = PIPE.take().map_or_else(io::pipe, Ok)?;
        let (bytes_max, flags) = (super::PASSED_BYTES_MAX, SpliceFlags::NONBLOCK);
        let taken = match rustix::pipe::splice(from, None, &writer, None, bytes_max, flags) {
            Ok(taken @ 1..) => taken,
            nothing => {
                PIPE.set(Some((reader, writer)));
                return Ok(nothing.map(|_ended| None)?);
            }
        };
        let given = match rustix::pipe::splice(&reader, None, to, None, taken, flags) {
            Err(Errno::AGAIN) => 0,
            given => given?,
        };
        let mut rest = vec![0; taken - given];
        reader.read_exact(&mut rest)?;
        PIPE.set(Some((reader, writer)));
        Ok(Some(rest))
    }
}
