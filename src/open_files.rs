//! The process's limit of open files. Each connection takes one.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::{Once, OnceLock};

/// The number of files that are set aside for stores, outgoing connections and the runtime.
const RESERVE: u64 = 256;

static FIRST_LIMIT: OnceLock<Option<u64>> = OnceLock::new();

/// The soft limit before it was raised. Child processes are started with this limit, because programs that use `select`
/// fail on high descriptor numbers.
pub(crate) fn first_limit() -> Option<u64> {
    *FIRST_LIMIT.get()?
}

/// Raises the soft limit, often 1,024, to the hard one.
pub(crate) fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    FIRST_LIMIT.get_or_init(|| limit.current);
    // If this fails and it matters, `warn_if_too_few` says so once there is a log.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// How many forwarded connections the limit has room for. Each takes two files: the caller's and the application's.
///
/// A quarter of the limit, and at most 1,024 files, is left for the process's other ports and its database.
pub(crate) fn room_for_forwarded_connections() -> u64 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (limit - (limit / 4).min(1024)) / 2
}

/// Warns if the limit is too low for that many tunnels. It assumes one file for each tunnel, although an executor with
/// `executor.via` needs more.
pub(crate) fn warn_if_too_few_for_tunnels(tunnels: u32) {
    let needed = u64::from(tunnels) + RESERVE;
    if let Some(limit) = getrlimit(Resource::Nofile).current.filter(|limit| *limit < needed) {
        tracing::warn!(
            limit,
            needed,
            "tunnels.limit does not fit the limit of open files; lower it, or raise `ulimit -n`"
        );
    }
}

/// Warns, once for the process, if the gRPC and the HTTP listener cannot each have `connections` open.
pub(crate) fn warn_if_too_few(connections: usize) {
    static WARNED: Once = Once::new();
    let needed = 2 * connections as u64 + RESERVE;
    if let Some(limit) = getrlimit(Resource::Nofile).current.filter(|limit| *limit < needed) {
        WARNED.call_once(|| {
            tracing::warn!(
                limit,
                needed,
                "limits.connections does not fit the limit of open files; lower it, or raise `ulimit -n` (systemd: LimitNOFILE)"
            );
        });
    }
}
