//! ext4 on a block device that hangs, slows down, has bad sectors or loses power. It needs root, FUSE and loop devices.
//!
//! The device is a loop device on a file that this process serves from memory. Faults therefore reach a member through the
//! page cache and the journal, as real ones do.

mod fuse;
mod medium;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

pub use self::medium::Condition;
use self::medium::{BLOCK_BYTES, Medium};
use crate::random::Random;
use crate::workspace;

/// A mounted file system. Its content is gone when it is dropped.
pub struct Device {
    medium: Arc<Mutex<Medium>>,
    image: PathBuf,
    mount_point: PathBuf,
    _session: fuser::BackgroundSession,
}

/// Another program's writes to a device. Drop it after the device works again.
#[derive(Debug)]
pub struct Flood {
    writer: Child,
    limits: PathBuf,
}

impl Drop for Flood {
    fn drop(&mut self) {
        // The limits would stay with the loop device.
        drop(fs::write(self.limits.join("strict_limit"), "0"));
        drop(fs::write(self.limits.join("max_ratio"), "100"));
        drop(self.writer.kill());
        drop(self.writer.wait());
    }
}

impl Device {
    /// Creates the directory `mount_point`, with an empty file system on it.
    pub fn new(mount_point: &Path) -> Result<Self> {
        let image = mount_point.with_extension("image");
        fs::write(&image, "")?;
        fs::create_dir(mount_point)?;
        let medium = Arc::<Mutex<Medium>>::default();
        let session =
            fuser::spawn_mount(fuse::Image(Arc::clone(&medium)), &image, &fuser::Config::default())
                .context("a faulty device needs root and FUSE")?;
        let device = Self { medium, image, mount_point: mount_point.to_owned(), _session: session };
        let options =
            ["-q", "-b4096", "-N1024", "-Enodiscard,lazy_itable_init=0,lazy_journal_init=1"];
        workspace::output(Command::new("mkfs.ext4").args(options).arg(&device.image))?;
        device.mount()?;
        Ok(device)
    }

    pub fn set(&self, condition: Condition) {
        self.medium().condition = condition;
    }

    /// Hangs the device while the returned process fills the page cache. The kernel then holds all writers in `write`, and
    /// wakes them several times a second. It needs Linux 6.2, which can lower the limit on dirty pages for one device.
    pub async fn hang_while_busy(&self) -> Result<Flood> {
        let file = self.mount_point.join("download");
        // Otherwise writers would stop earlier, in the journal.
        workspace::output(Command::new("mount").arg("-oremount,lazytime").arg(&self.mount_point))?;
        workspace::output(Command::new("fallocate").arg("-l30M").arg(&file))?;
        let device = fs::metadata(&file)?.dev();
        let limits = PathBuf::from(format!(
            "/sys/class/bdi/{}:{}",
            rustix::fs::major(device),
            rustix::fs::minor(device)
        ));
        fs::write(limits.join("max_bytes"), "8000000").context("this fault needs Linux 6.2")?;
        fs::write(limits.join("strict_limit"), "1")?;
        self.set(Condition::Hung);
        let options = ["if=/dev/zero", "bs=64k", "count=400", "conv=notrunc", "status=none"];
        let writer =
            Command::new("dd").args(options).arg(format!("of={}", file.display())).spawn()?;
        let flood = Flood { writer, limits };
        tokio::time::sleep(Duration::from_millis(1500)).await;
        // Now the device is well beyond its limit.
        fs::write(flood.limits.join("max_bytes"), "4000000")?;
        Ok(flood)
    }

    /// Does what a restart of the machine does: empties the page cache, and replays the journal. If the device has failed,
    /// a random half of the blocks that were not flushed is lost. No process may use the file system.
    pub fn reboot(&self, random: &mut Random) -> Result<()> {
        workspace::output(Command::new("umount").arg(&self.mount_point))?;
        let loops =
            workspace::output(Command::new("losetup").arg("--associated").arg(&self.image))?;
        ensure!(loops.is_empty(), "another mount namespace keeps the page cache of {loops}");
        self.medium().power_cycle(random);
        self.mount()
    }

    /// Makes the blocks of `file` that contain `text` unreadable until they are written again.
    pub fn spoil(&self, file: &Path, text: &str) -> Result<()> {
        let mut spoiled = 0;
        for block in fs::read(file)?.chunks(BLOCK_BYTES) {
            if String::from_utf8_lossy(block).contains(text) {
                spoiled += self.medium().spoil(block);
            }
        }
        ensure!(spoiled > 0, "no block of {} on the device contains {text}", file.display());
        Ok(())
    }

    /// Returns how many reads have met a bad sector.
    pub fn bad_reads(&self) -> usize {
        self.medium().bad_reads
    }

    fn mount(&self) -> Result<()> {
        let paths = [&self.image, &self.mount_point];
        workspace::output(Command::new("mount").args(["-text4", "-oloop"]).args(paths)).map(drop)
    }

    fn medium(&self) -> MutexGuard<'_, Medium> {
        self.medium.lock().expect("no panic")
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // A process that waits for a hung device cannot be killed.
        self.set(Condition::Healthy);
        let paths = [&self.mount_point, &self.image];
        if let Err(error) = workspace::output(Command::new("umount").arg("--lazy").args(paths)) {
            workspace::warn(&format!("{error:#}"));
        }
    }
}
