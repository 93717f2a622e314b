//! Gives a log file the access of the file that it replaces, so that a log shipper keeps reading.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use sys::filter::Optional;

use super::io_text;

/// Where Linux stores what `setfacl` grants.
const ACL: &str = "system.posix_acl_access";
/// The limit of Linux for an extended attribute.
const ACL_BYTES_MAX: usize = 64 << 10;

/// Copies the group, ACL, mode and owner of `former` to the private file `new`, which is at `path`.
pub(super) fn keep(former: &File, new: &File, path: &Path) {
    if let Err(error) = copy(former, new) {
        tracing::warn!(
            path = %path.display(),
            error = io_text(&error),
            "a new log file lacks the access of the former one; \
             give the directory the readers' group and the setgid bit"
        );
    }
}

/// Calls `fchown` only for a difference, because common system call filters forbid it.
fn copy(former: &File, new: &File) -> io::Result<()> {
    let wanted = former.metadata()?;
    let found = new.metadata()?;
    if !wanted.is_file() {
        return Ok(());
    }
    // The group comes first: without it, the mode would open the file to another group.
    if wanted.gid() != found.gid() {
        Optional::Owner.check()?;
        fchown(new, None, Some(wanted.gid()))?;
    }
    let mut acl = vec![0_u8; ACL_BYTES_MAX];
    if let Ok(length) = fgetxattr(former, ACL, &mut acl[..]) {
        fsetxattr(new, ACL, &acl[..length], XattrFlags::empty())?;
    }
    new.set_permissions(Permissions::from_mode(wanted.mode() & 0o777))?;
    // Only root can give a file away.
    if wanted.uid() != found.uid() && found.uid() == 0 {
        Optional::Owner.check()?;
        fchown(new, Some(wanted.uid()), None)?;
    }
    Ok(())
}
