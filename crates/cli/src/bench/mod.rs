//! `quorate bench`: a load generator for any server of etcd's API.
//!
//! A run has keys of its own below a random prefix, and removes them at its end.

mod command;
mod driver;
mod housekeeping;
mod keys;
mod kubernetes;
mod lanes;
mod process;
mod report;
mod tally;
mod watchers;
mod workloads;

use std::ffi::OsString;
use std::hash::{BuildHasher as _, RandomState};
use std::process::ExitCode;
use std::sync::Arc;

use self::command::{Options, Workload};
use self::driver::Run;
use crate::command::Invocation;
use crate::ctl::global::Context;
use crate::ctl::signal::Interruption;
use crate::ctl::{complain, print, run_line};
use crate::exit::{BAD_FEATURE, ERROR, Failure, INTERRUPTED};
use crate::printer::Format;

/// Runs a command line that begins with `bench`.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    run_line(&command::ROOT, arguments)
}

async fn bench(workload: Workload, invocation: Invocation) -> Result<(), Failure> {
    let mut options = Options::new(workload, &invocation)?;
    let context = Context::new(&invocation)?;
    let format = context.printer.format;
    if matches!(format, Format::Fields | Format::Protobuf) {
        return Err(Failure::new(BAD_FEATURE, "the formats of bench are table and json"));
    }
    let client = context.client().await?;
    let prefix = format!("{}{:016x}/", options.prefix, RandomState::new().hash_one(0));
    let timeout = context.command_timeout;
    housekeeping::check_access(&client.with_timeout(timeout), &prefix).await?;
    if workload == Workload::Kubernetes && !options.compacts {
        options.compacts = housekeeping::is_empty(&client.with_timeout(timeout)).await;
        if !options.compacts {
            complain(
                "The cluster has other keys, so its history is not compacted. --compact does it.\n",
            )?;
        }
    }
    let run = Arc::new(Run::new(options, client, prefix, timeout).await?);
    let mut interruption = Interruption::catch()?;
    let measured = tokio::select! {
        biased;
        full = housekeeping::guard_quota(&run) => Err(full),
        () = interruption.wait() => Err(Failure::new(INTERRUPTED, "interrupted")),
        measured = workloads::measure(&run) => measured,
    };
    // A closed pipe must not keep the keys from being removed.
    let shown = measured.and_then(|report| {
        print(&if format == Format::Json { report.json() } else { report.text() })?;
        report.failure().map_or(Ok(()), |text| Err(Failure::new(ERROR, text)))
    });
    let cleaned = tokio::select! {
        cleaned = housekeeping::clean_up(&run) => cleaned.map_err(|error| error.to_string()),
        () = interruption.wait() => Err("interrupted".to_owned()),
    };
    if let Err(error) = cleaned {
        let remedy = format!("'quorate ctl del --prefix' removes {:?}", run.prefix);
        complain(&format!("The keys of this run are left ({error}); {remedy}.\n"))?;
        return shown.and_then(|()| Err(Failure::silent(ERROR)));
    }
    shown
}
