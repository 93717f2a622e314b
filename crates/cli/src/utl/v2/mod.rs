//! `convert --from v2`: makes a data directory of the keys of an etcd 2, or of those that an etcd 3 keeps for the v2 API beside its own.

mod nodes;
mod source;
mod store;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use node::Bootstrap;
use storage::datadir::DataDir;
use storage::{Disk, OsDisk};
use tools::command::{Flag, Invocation, Kind};
use tools::exit::{ERROR, Failure};

use super::new_directory::NewDirectory;
use super::owner::Owner;
use super::restore::{self, ADVERTISED, CLUSTER, NAME, check_new};

pub(super) use source::{Source, lock};

pub(super) const OUTPUT_DIR: Flag =
    Flag::with("output-dir", Kind::String, "", "With --from v2: path to the new data directory");

/// Any of several libraries' errors, which are only shown.
pub(super) type Error = Box<dyn std::error::Error>;

/// Converts the directory or snapshot file at `from`. The new cluster has one member.
pub(super) fn convert(
    mut invocation: Invocation,
    from: &Path,
    wal_dir: Option<&Path>,
) -> Result<(), Failure> {
    let values = &invocation.values;
    let to = PathBuf::from(values.text(&OUTPUT_DIR));
    if to.as_os_str().is_empty() {
        return Err(Failure::bad_arguments(
            "--from v2 needs --output-dir for the new data directory",
        ));
    }
    check_new(&to, None)?;
    let name = values.text(&NAME).to_owned();
    let urls = values.text(&ADVERTISED).split(',').map(|url| format!("{name}={url}"));
    let cluster = urls.collect::<Vec<_>>().join(",");
    invocation.values.set(&CLUSTER, &cluster);
    let cluster = restore::cluster(&invocation)?;
    let new = NewDirectory::at(&to.join("member"));
    let _owner = Owner::of(&to, &[&to.join("member")]);
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let source = Source::open(&disk, from, wal_dir);
    source.and_then(|source| write(&disk, source, &to, None, (&name, &cluster))).map_err(|error| {
        if let Some(dir) = &new {
            dir.remove();
        }
        Failure::new(ERROR, error)
    })
}

/// Makes the data directory `to`, whose log is in `wal_dir` if given.
pub(super) fn write(
    disk: &Arc<dyn Disk>,
    source: Source,
    to: &Path,
    wal_dir: Option<&Path>,
    member: (&str, &Bootstrap),
) -> Result<(), Error> {
    let data_dir = DataDir::open(&**disk, to, wal_dir)?;
    let (store, backend, revision) = source.read(&data_dir)?;
    let (nodes, index) = nodes::write(store, &backend, revision)?;
    // The log comes last: a server refuses a directory without one.
    backend.install_file()?;
    node::create_member(disk, &data_dir, &backend, member)?;
    let to = to.display();
    tracing::info!(
        %to, nodes, index,
        "converted the keys of the v2 API; start the server with --enable-v2"
    );
    Ok(())
}
