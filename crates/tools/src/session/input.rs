//! Reads standard input within a limit, because a pipe or a device may be endless.

use std::io::{self, BufRead, Read};

/// Far above what a member accepts: `--max-request-bytes` is 1.5 MiB, and seldom more than 10.
pub const INPUT_BYTES_MAX: u64 = 256 << 20;

/// Fails once [`INPUT_BYTES_MAX`] were read.
struct Limited<R>(io::Take<R>);

impl<R: Read> Read for Limited<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.0.limit() == 0 { Err(too_long()) } else { self.0.read(buf) }
    }
}

/// Returns the rest of standard input.
pub fn stdin() -> impl BufRead {
    Limited(io::stdin().lock().take(INPUT_BYTES_MAX))
}

impl<R: BufRead> BufRead for Limited<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.0.limit() == 0 { Err(too_long()) } else { self.0.fill_buf() }
    }

    fn consume(&mut self, amount: usize) {
        self.0.consume(amount);
    }
}

pub fn too_long() -> io::Error {
    let mebibytes = INPUT_BYTES_MAX >> 20;
    io::Error::other(format!(
        "standard input has more than {mebibytes} MiB; check what is piped in"
    ))
}
