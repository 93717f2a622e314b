//! Two servers that run side by side and are measured in alternating bursts.
//!
//! The speed of a virtual machine changes by a third from one minute to the next, so whole runs one after the other cannot show
//! a difference of a few percent.

use std::path::Path;
use std::thread;

use anyhow::{Context as _, Result, anyhow};
use serde_json::Value;

use super::in_turn;
use super::server::Server;

const BURSTS: usize = 6;

/// What the load generator printed for the reference and for the subject.
#[derive(Default)]
pub(super) struct Runs([Vec<Value>; 2]);

impl Runs {
    /// Returns the mean of a field, for each server.
    pub(super) fn mean(&self, name: &str) -> Result<[f64; 2]> {
        both(&self.0, |lines| {
            let sum: Option<f64> = lines.iter().map(|line| line[name].as_f64()).sum();
            let sum = sum.with_context(|| format!("no {name} in {lines:?}"))?;
            Ok(sum / f64::from(u32::try_from(lines.len())?))
        })
    }
}

pub(super) fn both<T, U>(pair: &[T; 2], of: impl Fn(&T) -> Result<U>) -> Result<[U; 2]> {
    Ok([of(&pair[0])?, of(&pair[1])?])
}

/// Runs all bursts. Each has keys of its own, so that it does not find those of the last one in a cache.
pub(super) fn in_bursts(
    servers: &mut [Server; 2],
    arguments: &str,
    run: impl Fn(&mut Server, &str) -> Result<Value>,
) -> Result<Runs> {
    let mut runs = Runs::default();
    for burst in 0..BURSTS {
        let arguments = format!("{arguments} --prefix /registry/{burst:03}/");
        for (server, lines) in in_turn(burst, servers.iter_mut().zip(&mut runs.0)) {
            lines.push(run(server, &arguments)?);
        }
    }
    Ok(runs)
}

/// Loads both servers at the same time. Only their memory can be compared afterwards.
pub(super) fn at_once(servers: &[Server; 2], lab: &Path, arguments: &str) -> Result<Runs> {
    thread::scope(|scope| {
        let reference = scope.spawn(|| servers[0].run(lab, arguments));
        let subject = servers[1].run(lab, arguments)?;
        let reference = reference.join().map_err(|_panic| anyhow!("a load panicked"))??;
        Ok(Runs([vec![reference], vec![subject]]))
    })
}
