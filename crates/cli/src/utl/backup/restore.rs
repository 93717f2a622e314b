//! `backup restore`.

use std::fs;
use std::path::{Path, PathBuf};

use backup::Time;
use serde_json::json;
use tools::backup_flags::{TO_REVISION, TO_TIME, target};
use tools::command::{Command, Flag, Invocation, run};
use tools::exit::{ERROR, Failure};
use tools::go::system_text;
use tools::printer::si_bytes;
use tools::program::localized;
use tools::progress::steps;
use tools::session::{complain, print};
use tools::wording::shell_word;

use super::{is_json, open};

const OUTPUT: Flag =
    Flag::text("output", "The snapshot file to write; its directory also holds temporary files")
        .short('o');

pub(super) const RESTORE: Command = Command {
    required: &[OUTPUT.name],
    ..Command::leaf(
        "restore <url> --output <file>",
        "Writes the latest state, or an earlier one, as an etcd snapshot",
        run!(run),
    )
    .flags(&[OUTPUT, TO_REVISION, TO_TIME])
};

async fn run(invocation: Invocation) -> Result<(), Failure> {
    let (is_json, target) = (is_json(&invocation)?, target(&invocation.values)?);
    let name = invocation.values.text(&OUTPUT);
    let (output, partial) = (Path::new(name), PathBuf::from(format!("{name}.part")));
    if output.exists() || name.is_empty() || name.ends_with('/') {
        return Err(Failure::new(
            ERROR,
            format!("--output {name:?} exists, or is no file name; name a new file"),
        ));
    }
    let directory = output
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or_else(|| Path::new("."));
    let mut backup = open(&invocation).await?;
    let mut rebuilt = backup.rebuild(target, &|_| true, directory, &mut steps()).await?;
    let (histories, bump) =
        (&backup.catalog().histories, backup.catalog().revision_bump(rebuilt.revision()));
    if let Some(history) =
        histories.iter().find(|it| it.id == rebuilt.history && histories.len() > 1)
    {
        let role = if history.is_replaced { "replaced" } else { "current" };
        complain(&format!(
            "the state is from one of {} histories; the {role} {history}\n",
            histories.len()
        ))?;
    }
    let (chain, history, confirmed, revision) =
        (rebuilt.chain, rebuilt.history, rebuilt.confirmed, rebuilt.revision());
    rebuilt.set_revision_bump(bump);
    // If it cannot be removed, it cannot be created either, and that is reported.
    let remove_partial = || drop(fs::remove_file(&partial));
    remove_partial();
    let sha256 =
        rebuilt.write_snapshot(&partial, &mut steps()).inspect_err(|_error| remove_partial())?;
    let renamed = fs::rename(&partial, output).and_then(|()| fs::File::open(directory)?.sync_all());
    renamed.map_err(|error| Failure::new(ERROR, system_text("rename", &partial, &error)))?;
    let bytes = output.metadata()?.len();
    if is_json {
        let result = json!({ "output": name, "bytes": bytes, "sha256": sha256, "revision": revision, "confirmed": confirmed.to_string(), "chain": chain.to_string(), "history": history.to_string(), "bumpRevision": bump });
        return print(&format!("{result}\n"));
    }
    let (tool, file) = (
        localized("etcdutl".to_owned()),
        shell_word(&if name.starts_with('-') { format!("./{name}") } else { name.to_owned() }),
    );
    let complete = if confirmed.0 > 0 {
        format!("It has at least all writes before {confirmed}. ")
    } else {
        String::new()
    };
    print(&format!(
        "wrote revision {revision} to {file} ({}), from chain {chain}\n\
         {complete}To make a cluster of it, run this for each member,\n\
         with its --name, --data-dir, --initial-cluster and --initial-advertise-peer-urls:\n\n  \
         {tool} snapshot restore {file} --initial-cluster-token restored-{}\n",
        si_bytes(bytes),
        Time::now().0 / 1000
    ))
}
