//! Tells systemd how a start is going (`Type=notify`).

use std::fmt;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{error, info};

use crate::logging::DETAIL;

/// How often systemd is asked for more time, and for how much.
const INTERVAL: Duration = Duration::from_secs(2);
const EXTENSION: Duration = Duration::from_secs(90);

/// Says what the start is busy with.
type Activity = Box<dyn Fn() -> String + Send>;

/// Keeps systemd waiting until the process is ready.
///
/// etcd's units allow 90 s. A conversion of a large store may take longer, and systemd would kill
/// it at every attempt. The start blocks its own thread, so another thread asks for the time.
pub struct Readiness {
    socket: Option<String>,
    /// `None` once the process is ready.
    activity: Arc<Mutex<Option<Activity>>>,
}

impl Readiness {
    /// `socket` is the value of `NOTIFY_SOCKET`. Without it, nothing is sent.
    pub fn start(socket: Option<&str>) -> io::Result<Self> {
        let socket = socket.filter(|path| !path.is_empty()).map(str::to_owned);
        let first: Activity = Box::new(String::new);
        let activity = Arc::new(Mutex::new(Some(first)));
        if let Some(socket) = socket.clone() {
            let activity = Arc::clone(&activity);
            let thread = thread::Builder::new().name("readiness".to_owned());
            thread.spawn(move || keep_waiting(&socket, &activity))?;
        }
        Ok(Self { socket, activity })
    }

    /// Sets what `systemctl status` shows, unless the process is ready.
    pub fn show(&self, activity: impl Fn() -> String + Send + 'static) {
        if let Some(shown) = &mut *self.activity.lock() {
            *shown = Box::new(activity);
        }
    }

    /// Ends the wait.
    pub fn ready(&self) {
        *self.activity.lock() = None;
        notify_ready(self.socket.as_deref());
    }
}

impl fmt::Debug for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Readiness").field("socket", &self.socket).finish_non_exhaustive()
    }
}

fn keep_waiting(socket: &str, activity: &Mutex<Option<Activity>>) {
    loop {
        thread::sleep(INTERVAL);
        // The lock is held, so that no status follows `READY=1`.
        let Some(activity) = &*activity.lock() else { return };
        let status = activity().replace('\n', " ");
        let message = format!("STATUS={status}\nEXTEND_TIMEOUT_USEC={}", EXTENSION.as_micros());
        if let Err(error) = send(socket, message.as_bytes()) {
            tracing::debug!(%error, "failed to notify systemd");
        }
    }
}

/// Notifies systemd that the process is ready, if `socket`, the value of `NOTIFY_SOCKET`, is set.
pub fn notify_ready(socket: Option<&str>) {
    info!(target: DETAIL, "notifying init daemon");
    // systemd would show the last status of the start for as long as the process runs.
    let message = b"READY=1\nSTATUS=";
    match socket.filter(|path| !path.is_empty()).map_or(Ok(()), |path| send(path, message)) {
        Ok(()) => info!(target: DETAIL, "successfully notified init daemon"),
        Err(error) => error!(error = %error, "failed to notify systemd for readiness"),
    }
}

/// Sends one datagram. A path that begins with `@` is in the abstract namespace.
fn send(path: &str, message: &[u8]) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    match path.strip_prefix('@') {
        Some(name) => abstract_address(name).and_then(|address| socket.connect_addr(&address))?,
        None => socket.connect(Path::new(path))?,
    }
    socket.send(message).map(|_bytes| ())
}

#[cfg(target_os = "linux")]
fn abstract_address(name: &str) -> io::Result<std::os::unix::net::SocketAddr> {
    use std::os::linux::net::SocketAddrExt as _;
    std::os::unix::net::SocketAddr::from_abstract_name(name)
}

#[cfg(not(target_os = "linux"))]
fn abstract_address(_name: &str) -> io::Result<std::os::unix::net::SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_that_blocks_its_thread_gets_more_time() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        let readiness = Readiness::start(path.to_str()).unwrap();
        readiness.show(|| "one\nline".to_owned());
        let mut buffer = [0; 64];
        let length = socket.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"STATUS=one line\nEXTEND_TIMEOUT_USEC=90000000");
        readiness.ready();
    }

    #[test]
    fn readiness_arrives_at_the_socket_and_clears_the_status() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        notify_ready(path.to_str());
        let mut buffer = [0; 16];
        let length = socket.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], b"READY=1\nSTATUS=");
    }

    #[test]
    fn a_socket_that_is_not_there_is_an_error() {
        assert!(send("/nonexistent/notify", b"READY=1").is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn abstract_sockets_are_found() {
        let name = format!("quorate-notify-{}", std::process::id());
        let socket = UnixDatagram::bind_addr(&abstract_address(&name).unwrap()).unwrap();
        send(&format!("@{name}"), b"READY=1").unwrap();
        let mut buffer = [0; 16];
        assert_eq!(socket.recv(&mut buffer).unwrap(), 7);
    }
}
