//! The relay's two sockets: one to the server, and one that only this process can use.

use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use uuid::Uuid;

/// libpq's `keepalives*` and `tcp_user_timeout`. `None` keeps the system's default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Keepalives {
    pub enabled: bool,
    pub idle: Option<Duration>,
    pub interval: Option<Duration>,
    pub count: Option<u32>,
    pub user_timeout: Option<Duration>,
}

pub(super) async fn connect(host: &str, port: u16, keepalives: Keepalives) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    let socket = SockRef::from(&stream);
    if keepalives.enabled {
        let mut probes = TcpKeepalive::new();
        if let Some(idle) = keepalives.idle {
            probes = probes.with_time(idle);
        }
        if let Some(interval) = keepalives.interval {
            probes = probes.with_interval(interval);
        }
        if let Some(count) = keepalives.count {
            probes = probes.with_retries(count);
        }
        socket.set_tcp_keepalive(&probes)?;
    }
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(keepalives.user_timeout)?;
    Ok(stream)
}

/// Whether sockets can have names outside the file system. Those are preferred, because the file system may be
/// read-only.
const HAS_ABSTRACT_NAMES: bool = cfg!(target_os = "linux");

/// The local socket to which the driver makes one connection.
pub(super) struct Listener {
    socket: UnixListener,
    folder: Folder,
}

struct Folder(PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        if !HAS_ABSTRACT_NAMES && let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "a temporary folder was not removed");
        }
    }
}

impl Listener {
    pub fn bind(port: u16) -> io::Result<Self> {
        let root = if HAS_ABSTRACT_NAMES { "\0" } else { "/tmp/" };
        let folder = Folder(format!("{root}leasehold-{}", Uuid::new_v4().simple()).into());
        if !HAS_ABSTRACT_NAMES {
            std::fs::create_dir(&folder.0)?;
        }
        Ok(Self { socket: UnixListener::bind(folder.0.join(format!(".s.PGSQL.{port}")))?, folder })
    }

    /// What the driver takes as the folder of the server's socket.
    pub fn folder(&self) -> &Path {
        &self.folder.0
    }

    /// Accepts the driver's connection. It refuses any other process, because the relay would give that process a
    /// session that is logged in with our credentials.
    pub async fn accept(&self) -> io::Result<UnixStream> {
        let (stream, _) = self.socket.accept().await?;
        if stream.peer_cred()?.pid().map(i32::cast_unsigned) != Some(std::process::id()) {
            return Err(io::Error::other("another process connected to this process's private socket"));
        }
        Ok(stream)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::postgres::address::Address;

    #[tokio::test]
    async fn the_keepalives_of_a_url_are_set_on_its_socket() {
        let url = "postgres://me@db/x?keepalives_idle=31&keepalives_interval=7&keepalives_count=4&tcp_user_timeout=900";
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = async |url: &str| {
            let keepalives = Address::parse(url).unwrap().hosts.remove(0).relay.keepalives;
            connect("127.0.0.1", server.local_addr().unwrap().port(), keepalives).await.unwrap()
        };
        let stream = open(url).await;
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap().as_secs(), 31);
        assert_eq!(socket.tcp_keepalive_interval().unwrap().as_secs(), 7);
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 4);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_millis(900)));
        assert!(!SockRef::from(&open(&format!("{url}&keepalives=0")).await).keepalive().unwrap());
    }

    #[tokio::test]
    async fn the_private_socket_refuses_another_process() {
        let listener = Listener::bind(1).unwrap();
        let mut other = tokio::process::Command::new("pg_isready");
        other.args(["-q", "-p", "1", "-h", &listener.folder().to_str().unwrap().replace('\0', "@")]);
        let _other = other.kill_on_drop(true).spawn().unwrap();
        let accepted = tokio::time::timeout(Duration::from_secs(60), listener.accept()).await.unwrap();
        assert!(accepted.unwrap_err().to_string().contains("another process"));
    }
}
