//! A FUSE file system whose root is one file: the image of a device.

use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, WriteFlags,
};

use super::medium::{Condition, DEVICE_BYTES, Medium};

const HUNG_POLL: Duration = Duration::from_millis(10);

const ATTRIBUTES: FileAttr = FileAttr {
    ino: INodeNo::ROOT,
    size: DEVICE_BYTES as u64,
    blocks: 0,
    atime: UNIX_EPOCH,
    mtime: UNIX_EPOCH,
    ctime: UNIX_EPOCH,
    crtime: UNIX_EPOCH,
    kind: FileType::RegularFile,
    perm: 0o600,
    nlink: 1,
    uid: 0,
    gid: 0,
    rdev: 0,
    flags: 0,
    blksize: 4096,
};

pub(super) struct Image(pub(super) Arc<Mutex<Medium>>);

impl Image {
    /// Waits while the device hangs. Returns `None` if it has failed.
    fn medium(&self) -> Option<MutexGuard<'_, Medium>> {
        loop {
            let medium = self.0.lock().expect("no panic");
            match medium.condition {
                Condition::Healthy | Condition::Slow(_) => return Some(medium),
                Condition::Failed => return None,
                Condition::Hung => drop(medium),
            }
            thread::sleep(HUNG_POLL);
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "offsets and lengths are within the device")]
impl Filesystem for Image {
    fn getattr(&self, _: &Request, _: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&Duration::from_hours(1), &ATTRIBUTES);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // A page cache of the image would hide the faults.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Some(mut medium) = self.medium() else { return reply.error(Errno::EIO) };
        match medium.read(offset as usize, size as usize) {
            Some(data) => reply.data(data),
            None => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let Some(mut medium) = self.medium() else { return reply.error(Errno::EIO) };
        medium.write(offset as usize, data);
        reply.written(data.len() as u32);
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let condition = self.medium().map(|medium| medium.condition);
        if let Some(Condition::Slow(delay)) = condition {
            thread::sleep(delay);
        }
        let Some(mut medium) = self.medium() else { return reply.error(Errno::EIO) };
        medium.flush();
        reply.ok();
    }
}
