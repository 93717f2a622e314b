//! `defrag`: shrinks the database of a stopped member to the size of its content.

use std::path::{Path, PathBuf};

use machine::{Database, Rewrite};
use tools::command::{Command, Flag, Invocation};
use tools::exit::{ERROR, Failure};
use tools::progress::{progress, while_waiting};

use super::files::Offline;

const DATA_DIR: Flag =
    Flag::text("data-dir", "Required. Defragments a data directory not in use by etcd.");

pub(super) const DEFRAG: Command = Command {
    usage: "defrag",
    short: "Defragments the storage of the etcd",
    flags: &[DATA_DIR],
    required: &["data-dir"],
    run: Some(|invocation| Box::pin(run(invocation))),
    ..Command::NONE
};

pub(crate) async fn run(invocation: Invocation) -> Result<(), Failure> {
    let path = invocation.values.text(&DATA_DIR).to_owned();
    let database = PathBuf::from(&path);
    let work = tokio::task::spawn_blocking(move || {
        defragment(&database).map_err(|error| error.to_string())
    });
    let outcome = while_waiting("defragmenting", work).await;
    outcome.map_err(|error| error.to_string()).flatten().map_err(|error| {
        Failure::new(ERROR, format!("Failed to defragment etcd data[{path}] ({error})"))
    })?;
    tracing::info!(path, "finished defragmenting directory");
    Ok(())
}

fn defragment(path: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let offline = Offline::open(path, None)?;
    match &offline.database {
        Database::Ours(backend) => {
            // The old file is only read.
            offline.finish_install()?;
            backend.defragment()?;
            backend.finish();
        }
        Database::Etcd(_) => {
            let copy = Rewrite::new(offline.database.clone());
            offline.replace(|path| copy.write(&*offline.disk, path, &mut progress("writing")))?;
        }
    }
    Ok(())
}
