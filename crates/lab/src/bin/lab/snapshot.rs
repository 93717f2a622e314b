//! `cargo xtask snapshot`: a snapshot of any size, for measurements of what is done with large ones.

use std::path::PathBuf;

use anyhow::Result;
use bytes::Bytes;
use lab::workspace;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use storage::bolt::{Planner, Writer, writer::PAGE_BYTES};
use storage::{Fault, OsDisk};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// A file that does not exist yet.
    #[arg(long)]
    file: PathBuf,
    #[arg(long, default_value_t = 1000)]
    keys: u64,
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let (keys, value) = (options.keys, Bytes::from(vec![b'v'; options.value_bytes]));
    let pairs = |bucket: &[u8]| {
        let (count, value) = (if bucket == b"key" { keys } else { 0 }, value.clone());
        (0..count).map(move |number| Ok::<_, Fault>(record(number, &value)))
    };
    let mut planner = Planner::new(PAGE_BYTES)?;
    for bucket in ["key", "meta"] {
        planner.bucket(bucket.as_bytes())?;
        for pair in pairs(bucket.as_bytes()) {
            let (key, value) = pair?;
            planner.pair(key.len(), value.len())?;
        }
    }
    let mut writer = Writer::new(planner.finish(), pairs);
    writer.write_to(&OsDisk, &options.file, &mut |_written, _total| {})?;
    workspace::say(&format!("{keys} keys, {} bytes", writer.image_len()));
    Ok(())
}

/// One key as etcd stores it: by its revision.
fn record(number: u64, value: &Bytes) -> (Bytes, Bytes) {
    let revision = number + 2;
    let name = [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
    // Revisions are positive.
    let revision = revision.cast_signed();
    let record = KeyValue {
        // In another order than revisions, as keys usually are.
        key: format!("/registry/pods/{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into(),
        create_revision: revision,
        mod_revision: revision,
        version: 1,
        value: value.clone(),
        lease: 0,
    };
    (name.into(), record.encode_to_vec().into())
}
