//! File descriptors: the process's limit, and how it is divided between the member's own files, other members and clients.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors for files of the log, the store and snapshots, for listeners, and for connections to other members: a quarter of
/// the limit, within these bounds. The upper one is etcd's.
const RESERVED_MIN: u64 = 64;
const RESERVED_MAX: u64 = 150;

/// Connections that a serving thread may have to other members, if all threads together stay within an eighth of the limit.
const MEMBER_CONNECTIONS_MAX: u64 = 16;

/// Descriptors of a serving thread's runtime.
const PER_RUNTIME: u64 = 4;

/// By default there is at most one serving thread for so many descriptors.
const PER_DEFAULT_THREAD: u64 = 128;

/// Connections that the peer port accepts at most: a member needs two for its streams and a few for everything else.
const PEER_CONNECTIONS_MAX: usize = 512;

/// The peer port may use one in this many descriptors, if that is less than [`PEER_CONNECTIONS_MAX`].
const DESCRIPTORS_PER_PEER_CONNECTION: u64 = 8;

/// Client connections that are accepted however low the limit is: without any, the member would be useless.
const CLIENT_CONNECTIONS_MIN: u64 = 16;

/// Returns how many file descriptors the process may have open.
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the soft limit on open file descriptors to the hard limit, as every Go program does when it starts.
///
/// The soft limit is meant for programs that use `select`; service managers leave it at 1024.
pub fn raise_limit() {
    let hard = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(
        Resource::Nofile,
        Rlimit { current: Some(sys::process::descriptors_max()), maximum: hard },
    ) {
        tracing::warn!(%error, limit = limit(), "could not raise the limit on open files");
    }
}

/// Returns how many connections the peer port may have when the process may open `limit` descriptors.
pub fn peer_connections_max(limit: u64) -> usize {
    let part = usize::try_from(limit / DESCRIPTORS_PER_PEER_CONNECTION).unwrap_or(usize::MAX);
    part.min(PEER_CONNECTIONS_MAX)
}

/// Returns how many serving threads the limit allows by default, once it is raised.
pub fn threads_max() -> usize {
    let hard = sys::process::descriptors_max();
    usize::try_from(hard / PER_DEFAULT_THREAD).unwrap_or(usize::MAX).max(1)
}

/// Returns how many connections each of `threads` serving threads may have to other members.
pub fn member_connections_max(limit: u64, threads: usize) -> usize {
    usize::try_from((limit / 8 / threads as u64).clamp(1, MEMBER_CONNECTIONS_MAX)).unwrap_or(1)
}

/// Returns how many client connections fit when the process may open `limit` descriptors and has `threads` serving threads.
pub fn client_connections_max(limit: u64, threads: usize) -> usize {
    let per_thread = PER_RUNTIME + member_connections_max(limit, threads) as u64;
    let reserved = (limit / 4).clamp(RESERVED_MIN, RESERVED_MAX)
        + per_thread * threads as u64
        + peer_connections_max(limit) as u64;
    let connections = limit.saturating_sub(reserved).max(CLIENT_CONNECTIONS_MIN);
    usize::try_from(connections).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_limit_is_left_to_the_member_and_a_high_one_to_its_clients() {
        assert_eq!(client_connections_max(64, 2), 16);
        assert_eq!(client_connections_max(256, 2), 256 - 64 - 40 - 32);
        assert_eq!(client_connections_max(1024, 64), 1024 - 150 - 64 * 6 - 128);
        assert_eq!(client_connections_max(1 << 20, 64), (1 << 20) - 150 - 1280 - 512);
    }
}
