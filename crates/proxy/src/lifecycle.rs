//! What the gateway and the proxy have in common as processes: log, signals and listening.

use process::descriptors;
use process::logging::{Format, Level, Logger, Options, Output, io_text};
use process::shutdown::{self, Signal, StopSignals};
use proto::url::Url;
use tokio::net::TcpListener;
use tokio::task::LocalSet;

/// Runs `serve` with a log, and ends the process by the signal that it returns.
pub(crate) async fn run(
    level: Level,
    serve: impl AsyncFnOnce(StopSignals) -> Result<Option<Signal>, String>,
) -> Result<(), String> {
    let options = Options {
        level,
        format: Format::Json,
        is_format_given: false,
        outputs: vec![Output::Stderr],
    };
    let logger = Logger::start(&options).map_err(|error| error.to_string())?;
    logger.install(|| false);
    descriptors::raise_limit();
    let signals =
        StopSignals::install().map_err(|error| format!("cannot handle signals: {error}"))?;
    let ended = LocalSet::new().run_until(Box::pin(serve(signals))).await;
    logger.flush();
    ended?.map_or(Ok(()), |signal| shutdown::end_by(signal))
}

/// Reports the start to systemd, and waits for the signal to stop.
pub(crate) async fn until_stopped(signals: StopSignals) -> Option<Signal> {
    let first = signals.first();
    process::readiness::notify_ready(std::env::var("NOTIFY_SOCKET").ok().as_deref());
    first.await.ok()
}

pub(crate) fn bind(url: &Url) -> Result<TcpListener, String> {
    port::listen::bind::bind_tcp(url, false)
        .map_err(|error| format!("listen tcp {}: bind: {}", url.address(), io_text(&error)))
}
