//! Listens on the holder's socket, and *greets* each connection: checks its user, and reads its first line, the
//! `hello`.

use crate::connection::Connection;
use crate::protocol::{Hello, Request, VERSION};
use crate::{Error, Mode};
use rustix::process::{Pid, geteuid};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Connections that may be waiting for their first line. Further ones wait to be accepted.
const MAX_GREETING: usize = 16;
const HELLO_PATIENCE: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A connection that has said a valid `hello`.
pub(crate) struct Greeted {
    pub(crate) connection: Connection,
    pub(crate) hello: Hello,
    /// The application's PID, if the kernel confirms that this process is at the other end of the socket. Behind a
    /// proxy it is `None`: the kernel sees only the proxy, whose exit would not prove that the application has ended.
    pub(crate) process: Option<Pid>,
}

/// The holder's listening socket. Dropping this removes the socket's file.
pub(crate) struct Listener {
    socket: UnixListener,
    pub(crate) path: PathBuf,
    pub(crate) mode: Mode,
    greeting: JoinSet<Option<Greeted>>,
}

impl Listener {
    pub(crate) async fn bind(path: &Path, mode: Mode) -> Result<Self, Error> {
        let socket = listen(path).await;
        let socket = socket.map_err(|error| Error::InvalidOption(format!("--socket {}: {error}", path.display())))?;
        Ok(Self { socket, path: path.to_owned(), mode, greeting: JoinSet::new() })
    }

    /// The fallback path of the identity file, beside the socket. It is used if the application has configured no path
    /// and has no identity folder.
    pub(crate) fn identity_file(&self) -> PathBuf {
        self.path.with_added_extension("identity")
    }

    /// The path of the file into which the application writes what it runs.
    pub(crate) fn running_file(&self) -> PathBuf {
        self.path.with_added_extension("running")
    }

    /// Waits for the next greeted connection. Cancel safe.
    pub(crate) async fn next(&mut self) -> Greeted {
        loop {
            tokio::select! {
                accepted = self.socket.accept(), if self.greeting.len() < MAX_GREETING => match accepted {
                    Ok((stream, _)) => {
                        self.greeting.spawn(greet(stream));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
                Some(greeted) = self.greeting.join_next() => {
                    if let Ok(Some(greeted)) = greeted {
                        return greeted;
                    }
                }
            }
        }
    }

    /// In `Mode::Child`, removes the holder's files as soon as it has left the cluster. Waiting for the exit could be
    /// too late, because a supervisor may kill the holder first.
    pub(crate) fn membership_ended(&self) {
        if self.mode == Mode::Child {
            self.remove_files();
        }
    }

    fn remove_files(&self) {
        // What cannot be removed does no harm: the next holder takes it over.
        drop(fs::remove_file(&self.path));
        drop(fs::remove_file(self.running_file()));
        if self.mode == Mode::Child
            && let Some(folder) = self.path.parent()
        {
            drop(fs::remove_file(self.identity_file()));
            drop(fs::remove_file(crate::predecessor::path(&self.identity_file())));
            drop(fs::remove_dir(folder));
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.remove_files();
    }
}

/// Binds the socket, for this user alone. It replaces a socket on which nobody listens.
async fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Ok(existing) = fs::symlink_metadata(path) {
        if !existing.file_type().is_socket() {
            return Err(io::Error::other("it exists and is not a socket; choose another path"));
        }
        match UnixStream::connect(path).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)?,
            Err(error) => return Err(error),
            Ok(_) => return Err(io::Error::other("another holder listens there; give each application its own")),
        }
    }

    let socket = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(socket)
}

async fn greet(stream: UnixStream) -> Option<Greeted> {
    let peer = stream.peer_cred().ok().filter(|peer| peer.uid() == geteuid().as_raw());
    let mut connection = Connection::new(stream);
    let (code, why) = match peer {
        None => ("REJECTED", format!("this holder serves only user {}", geteuid().as_raw())),
        Some(peer) => match timeout(HELLO_PATIENCE, connection.receive()).await.ok()?? {
            Ok(Request::Hello(hello)) if hello.version != VERSION => {
                ("UNSUPPORTED_VERSION", format!("version: this holder speaks {VERSION}, not {}", hello.version))
            }
            Ok(Request::Hello(hello)) if !(1..=128).contains(&hello.application.len()) => {
                ("BAD_LINE", "application: expected an id of 1 to 128 bytes".to_owned())
            }
            Ok(Request::Hello(hello)) => {
                let process = hello.pid.filter(|pid| *pid > 0 && Some(*pid) == peer.pid()).and_then(Pid::from_raw);
                return Some(Greeted { connection, hello, process });
            }
            Ok(_) => ("BAD_LINE", "type: the first line must be a hello".to_owned()),
            Err(why) => ("BAD_LINE", why),
        },
    };

    tracing::warn!(code, why, "a connection is refused");
    connection.refuse(code, why).await;
    None
}
