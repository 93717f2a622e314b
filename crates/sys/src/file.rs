//! Locks of files, and hints to the file system. A hint that the file system refuses is no error.

use std::fs::File;
use std::io;
use std::ops::Range;
#[cfg(target_os = "linux")]
use std::os::fd::AsRawFd as _;

use rustix::io::Errno;

/// Keeps reads from updating the time of access, if the caller owns the file.
pub fn keep_access_time(file: &File) {
    on_linux!({
        let _refused = rustix::fs::fcntl_setfl(file, rustix::fs::OFlags::NOATIME);
    });
}

/// Fills `out` if that needs no access to the disk, and returns whether it did.
pub fn read_resident(file: &File, offset: u64, out: &mut [u8]) -> bool {
    on_linux!({
        let (len, flags) = (out.len(), rustix::io::ReadWriteFlags::NOWAIT);
        // A file system without this flag returns an error.
        rustix::io::preadv2(file, &mut [io::IoSliceMut::new(out)], offset, flags) == Ok(len)
    });
    false
}

/// Reserves space for the first `len` bytes.
pub fn allocate(file: &File, len: u64) -> Result<(), Errno> {
    on_linux!({ rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, len) });
    Err(Errno::OPNOTSUPP)
}

/// Frees the space of bytes that will not be read again.
pub fn discard(file: &File, bytes: Range<u64>) {
    on_linux!({
        use rustix::fs::FallocateFlags;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let _refused = rustix::fs::fallocate(file, flags, bytes.start, bytes.end - bytes.start);
    });
}

/// Begins to write changed pages to the disk. The next sync reports errors.
pub fn start_writeback(file: &File) {
    on_linux!({
        #[expect(unsafe_code, reason = "rustix lacks this call")]
        // SAFETY: the descriptor is open, and no memory is passed.
        unsafe {
            libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE)
        };
    });
}

/// Takes a lock that belongs to this handle. Fails with `INVAL` where there are no such locks.
///
/// A lock of the process, the only kind in rustix, would end as soon as any other handle of the file is closed.
pub fn lock_handle(file: &File, is_exclusive: bool) -> Result<(), Errno> {
    on_linux!({
        let kind = if is_exclusive { libc::F_WRLCK } else { libc::F_RDLCK };
        #[expect(clippy::cast_possible_truncation, reason = "the constants are 0, 1 and 2")]
        let whole_file = libc::flock {
            l_type: kind as libc::c_short,
            l_whence: libc::SEEK_SET as libc::c_short,
            l_start: 0,
            l_len: 0,
            l_pid: 0,
        };
        #[expect(unsafe_code, reason = "rustix has no locks of open file descriptions")]
        // SAFETY: the descriptor is open, and the kernel only reads the structure, during the call.
        let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &whole_file) };
        match result {
            0 => Ok(()),
            _ => Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::INVAL)),
        }
    });
    Err(Errno::INVAL)
}

/// Returns true only if it is certain that no process has another handle of the file.
pub fn is_only_handle(file: &File) -> bool {
    on_linux!({
        /// Sets the signal that reports a broken lease. The crate `libc` lacks it for some targets.
        const F_SETSIG: libc::c_int = 10;
        #[expect(unsafe_code, reason = "rustix has no leases")]
        let control = |command, argument: libc::c_int| {
            // SAFETY: the descriptor is open, and no memory is passed.
            unsafe { libc::fcntl(file.as_raw_fd(), command, argument) == 0 }
        };
        // Linux grants a write lease only on the only handle. The default signal for a file that is opened during the lease
        // would end the process.
        control(F_SETSIG, libc::SIGURG)
            && control(libc::F_SETLEASE, libc::F_WRLCK)
            && control(libc::F_SETLEASE, libc::F_UNLCK)
    });
    false
}

/// Returns whether the file system has found its own structures damaged.
pub fn is_corruption(error: &io::Error) -> bool {
    on_linux!({ error.raw_os_error() == Some(libc::EUCLEAN) });
    false
}
