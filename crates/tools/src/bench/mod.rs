//! `quorate bench`: a load generator for any server of etcd's API.
//!
//! A run has keys of its own below a random prefix, and removes them at its end.

pub mod command;
mod driver;
mod housekeeping;
mod keys;
mod kubernetes;
mod lanes;
mod objects;
mod operations;
mod process;
mod quota;
mod report;
mod tally;
mod watchers;
mod workloads;

use std::ffi::OsString;
use std::hash::{BuildHasher as _, RandomState};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use self::command::{Options, Workload};
use self::driver::Run;
use crate::command::Invocation;
use crate::exit::{BAD_FEATURE, ERROR, Failure, INTERRUPTED};
use crate::printer::Format;
use crate::session::global::Context;
use crate::session::signal::Interruption;
use crate::session::{complain, print, run_line};

/// A second signal within this time does not end the clean-up: `timeout` sends its signal twice.
const REPEATED_SIGNAL_TIME: Duration = Duration::from_secs(1);

/// Runs a command line that begins with `bench`.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    run_line(&command::ROOT, arguments)
}

async fn bench(workload: Workload, invocation: Invocation) -> Result<(), Failure> {
    let options = Options::new(workload, &invocation)?;
    let context = Context::new(&invocation)?;
    let format = context.printer.format;
    if matches!(format, Format::Fields | Format::Protobuf) {
        return Err(Failure::new(BAD_FEATURE, "the formats of bench are table and json"));
    }
    let client = context.client().await?;
    let timeout = context.command_timeout;
    let prefix = if let Some(prefix) = &options.reused {
        prefix.clone()
    } else {
        let prefix = format!("{}{:016x}/", options.prefix, RandomState::new().hash_one(0));
        housekeeping::check_access(&client.with_timeout(timeout), &prefix).await?;
        prefix
    };
    let run = Arc::new(Run::new(options, client, prefix, timeout).await?);
    let (mut interruption, mut hangup) = (Interruption::catch()?, signal(SignalKind::hangup())?);
    let measured = tokio::select! {
        biased;
        full = quota::guard(&run, context.config.tls.as_ref()) => Err(full),
        () = interruption.wait() => Err(Failure::new(INTERRUPTED, "interrupted")),
        _ = hangup.recv() => Err(Failure::silent(INTERRUPTED)),
        measured = workloads::measure(&run) => measured,
    };
    // A closed pipe must not keep the keys from being removed.
    let shown = measured.and_then(|report| {
        print(&if format == Format::Json { report.json() } else { report.text() })?;
        report.failure().map_or(Ok(()), |text| Err(Failure::new(ERROR, text)))
    });
    let cleaned = clean_up(&run, interruption).await;
    if shown.is_err()
        && cleaned.is_ok()
        && let Ok(status) = run.client.with_timeout(timeout).status().await
        && let Some(alarm) = quota::alarm(&status)
    {
        return Err(alarm);
    }
    shown.and(cleaned)
}

/// Removes the keys and leases, and says what may be left.
async fn clean_up(run: &Arc<Run>, mut interruption: Interruption) -> Result<(), Failure> {
    // The keys are not this run's, so it must not advise to remove them either.
    if run.options.reused.is_some() {
        run.stop().await;
        if !run.options.keeps_keys {
            housekeeping::revoke(Arc::clone(run), Arc::default()).await?;
        }
        return Ok(());
    }
    let interrupted = async {
        let repeated = async {
            loop {
                interruption.wait().await;
            }
        };
        let _elapsed = tokio::time::timeout(REPEATED_SIGNAL_TIME, repeated).await;
        interruption.wait().await;
    };
    let cleaned = tokio::select! {
        cleaned = housekeeping::clean_up(run) => cleaned.map_err(|error| error.to_string()),
        () = interrupted => Err("interrupted".to_owned()),
    };
    let remedy = format!(
        "'quorate ctl del --prefix' removes {:?}, and leases expire within an hour",
        run.prefix
    );
    match cleaned {
        Err(error) => {
            complain(&format!("The clean-up failed ({error}): {remedy}.\n"))?;
            Err(Failure::silent(ERROR))
        }
        Ok(()) if run.has_failures.load(Relaxed) => complain(&format!(
            "Requests have failed, and a failed write may still take effect: {remedy}.\n"
        )),
        Ok(()) => Ok(()),
    }
}
