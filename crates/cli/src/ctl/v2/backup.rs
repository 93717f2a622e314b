//! `backup`: Kubespray calls it beside a running member, and etcd-mesos after it has killed one.

use std::path::Path;

use tools::command::Flag;
use tools::exit::Failure;
use tools::program::localized;
use tools::session::complain;

use super::{Call, Command, FAILED, error, text};
use crate::utl::duplicate::{Content, Directories, content, duplicate};

const DATA_DIR: Flag = text("data-dir", "Path to the etcd data dir");
const WAL_DIR: Flag = text("wal-dir", "Path to the etcd wal dir");
const BACKUP_DIR: Flag = text("backup-dir", "Path to the backup dir");
const BACKUP_WAL_DIR: Flag = text("backup-wal-dir", "Path to the backup wal dir");
const WITH_V3: Flag = Flag::switch("with-v3", "Backup v3 backend data");

pub(super) const BACKUP: Command = Command::new(
    "backup",
    "backup an etcd directory",
    &[DATA_DIR, WAL_DIR, BACKUP_DIR, BACKUP_WAL_DIR, WITH_V3],
    |call| Box::pin(async move { run(&call) }),
);

fn run(call: &Call) -> Result<(), Failure> {
    let (Some(data_dir), Some(backup_dir)) = (path(call, &DATA_DIR), path(call, &BACKUP_DIR))
    else {
        return Err(error(FAILED, "backup needs --data-dir and --backup-dir"));
    };
    let from = Directories { data: data_dir, wal: path(call, &WAL_DIR) };
    let to = Directories { data: backup_dir, wal: path(call, &BACKUP_WAL_DIR) };
    let content = content(from).map_err(|cause| error(FAILED, cause))?;
    if content == Content::RunningEtcd {
        let text = "an etcd uses the directory, so only the keys of the v2 API can be copied; \
                    save any others with 'ETCDCTL_API=3 etcdctl snapshot save FILE'";
        let text = localized(text.to_owned());
        if call.values.bool(&WITH_V3) {
            return Err(error(FAILED, text));
        }
        complain(&format!("Note: {text}\n"))?;
    }
    duplicate(from, content, to).map_err(|cause| error(FAILED, cause))
}

fn path<'a>(call: &'a Call, flag: &'static Flag) -> Option<&'a Path> {
    Some(call.values.text(flag)).filter(|path| !path.is_empty()).map(Path::new)
}
