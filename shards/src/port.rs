//! Finds out which processes listen on a TCP port of this machine, for the check in `presence`.
//!
//! Linux lists the listening sockets with their inodes in `/proc/net/tcp`, and the sockets of each process in
//! `/proc/PID/fd`.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use tokio::net::TcpSocket;

/// The state `LISTEN` in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// The sockets that listen on one port, as the links in `/proc/PID/fd` name them.
pub(crate) struct Listeners(Vec<PathBuf>);

impl Listeners {
    pub(crate) fn on(port: u16) -> io::Result<Self> {
        let suffix = format!(":{port:04X}");
        // The second column is the local address, the fourth the state, and the tenth the inode.
        let socket = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, local, _, LISTENING, _, _, _, _, _, inode, ..] if local.ends_with(&suffix) => {
                Some(PathBuf::from(format!("socket:[{inode}]")))
            }
            _ => None,
        };
        // A kernel without IPv6 has no second table.
        let tables = fs::read_to_string("/proc/net/tcp")? + &fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
        Ok(Self(tables.lines().filter_map(socket).collect()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the process `pid` has one of these sockets open. `None` if its files cannot be seen from here.
    pub(crate) fn are_open_in(&self, pid: u32) -> Option<bool> {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
        let mut links = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok()).peekable();
        // If not a single link can be read, nothing is known.
        links.peek()?;
        Some(links.any(|link| self.0.contains(&link)))
    }

    /// Whether the process `pid` may get connections from these sockets. Its parent's sockets count too, because a
    /// worker of `node:cluster` gets its connections from its parent.
    pub(crate) fn may_serve(&self, pid: u32) -> bool {
        self.are_open_in(pid) != Some(false) || parent(pid).and_then(|pid| self.are_open_in(pid)) == Some(true)
    }
}

fn parent(pid: u32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
}

/// Whether a server for `address` would find its `port` in use, even with `SO_REUSEPORT`.
pub(crate) fn is_in_use(address: &str, port: u16) -> bool {
    let in_use = |result: io::Result<()>| result.is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    match address.parse().map(try_bind) {
        Ok(Ok(())) => false,
        // `address` is a host name, or it cannot be bound here, as behind NAT. The server's interface is then unknown,
        // so try the wildcard addresses.
        Ok(Err(_)) | Err(_) => {
            in_use(try_bind((Ipv4Addr::UNSPECIFIED, port).into()))
                || in_use(try_bind((Ipv6Addr::UNSPECIFIED, port).into()))
        }
    }
}

/// Binds a socket to `address`, and closes it again. The socket never listens, so it takes no connection.
fn try_bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(true)?;
    socket.bind(address)
}
