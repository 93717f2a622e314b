//! The directory of a demo, and the ports of its members. A demo deletes data, so it takes no directory that it has not made.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tools::exit::{ERROR, Failure};

use super::Options;

/// Marks the directory, has the ports, and is locked while a demo runs.
const MARKER: &str = "quorate-demo.json";

pub(super) struct Directory {
    pub(super) path: PathBuf,
    pub(super) ports: Vec<Ports>,
    pub(super) is_new: bool,
    _marker: File,
    /// Sockets that are bound and do not listen. They keep other programs from getting the port of a member that is down.
    _reserved: Vec<TcpSocket>,
    _temporary: Option<TempDir>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Ports {
    pub(super) client: u16,
    pub(super) peer: u16,
}

impl Directory {
    pub(super) fn open(options: &Options) -> Result<Self, Failure> {
        Self::try_open(options).map_err(|error| {
            let path = options.dir.clone().unwrap_or_else(std::env::temp_dir);
            Failure::new(ERROR, format!("cannot run a demo in {}: {error}", path.display()))
        })
    }

    fn try_open(options: &Options) -> io::Result<Self> {
        let mut temporary = None;
        let path = match &options.dir {
            Some(path) => path.as_path(),
            None => temporary.insert(TempDir::with_prefix("quorate-demo-")?).path(),
        };
        fs::create_dir_all(path)?;
        let path = path.canonicalize()?;
        if !path.join(MARKER).exists() && fs::read_dir(&path)?.next().is_some() {
            return Err(io::Error::other("it has other files; name a new or empty directory"));
        }
        let mut marker =
            File::options().read(true).append(true).create(true).open(path.join(MARKER))?;
        if matches!(marker.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(io::Error::other("another demo runs there"));
        }
        let is_new = marker.metadata()?.len() == 0;
        let wanted = |number| match number {
            _ if !options.fixed_ports => Ports { client: 0, peer: 0 },
            1 => Ports { client: 2379, peer: 12380 },
            _ => Ports { client: 10_000 * number + 2379, peer: 10_000 * number + 2380 },
        };
        let mut ports: Vec<Ports> = if is_new {
            (1..=options.members.unwrap_or(3)).map(wanted).collect()
        } else {
            serde_json::from_reader(&marker)?
        };
        if options.members.is_some_and(|count| usize::from(count) != ports.len())
            || (options.fixed_ports && ports.first() != Some(&wanted(1)))
        {
            return Err(io::Error::other(
                "its cluster has other members or ports; name a new directory",
            ));
        }
        let numbers = ports.iter_mut().flat_map(|ports| [&mut ports.client, &mut ports.peer]);
        let mut reserved = numbers.map(reserve).collect::<io::Result<Vec<_>>>()?;
        if !sys::is_linux() {
            // Only Linux lets a member listen beside such a socket.
            reserved.clear();
        }
        if is_new {
            marker.write_all(&serde_json::to_vec(&ports)?)?;
        }
        Ok(Self {
            path,
            ports,
            is_new,
            _marker: marker,
            _reserved: reserved,
            _temporary: temporary,
        })
    }
}

/// Replaces port 0 by a free one. Fails if a server listens on the port: the demo must not write to that.
fn reserve(port: &mut u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    let bound = socket.bind((Ipv4Addr::LOCALHOST, *port).into());
    bound.map_err(|error| io::Error::other(format!("port {port}: {error}")))?;
    *port = socket.local_addr()?.port();
    Ok(socket)
}
