//! Keeps a process that was started twice by mistake from replacing the running one.
//!
//! A process that registers under a running member's name takes that member's place. If the old process still has the
//! port, then neither can serve: the old one has lost its shards, and the new one has no port. The new process
//! therefore checks before it registers.
//!
//! Each member binds an abstract Unix socket, whose name contains the member's identity and its [`Phase`]. Like a port,
//! such a name is visible in the whole network namespace, to all users, and disappears when its process ends. Only
//! Linux has abstract sockets.
//!
//! Safety does not depend on this check, so a process that cannot perform the check joins anyway.

use crate::Error;
use crate::member::Member;
use crate::port::{self, Listeners};
use leasehold_actors::succession::Wait;
use leasehold_model::holder::Identity;
use leasehold_rpc::platform::Platform;
use std::convert::Infallible;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

/// How long a member counts as starting after it has joined. Many servers open their port only after joining, and this
/// gives them time to do so.
const BIND_WITHIN: Duration = Duration::from_secs(2);
/// How often to check again while another process with this name is starting.
const STARTING_POLL: Duration = Duration::from_millis(100);

/// Whether a member is starting, running or leaving. If several members have the port, the phase that is listed last
/// here decides: a running member outranks a leaving one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Starting,
    Leaving,
    Running,
}

impl Phase {
    const ALL: [Self; 3] = [Self::Starting, Self::Leaving, Self::Running];

    const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Leaving => "leaving",
            Self::Running => "running",
        }
    }
}

/// This member's socket, named `leasehold/HASH/PID_NAMESPACE/PID/PHASE/RANDOM`.
pub(crate) struct Presence {
    /// `leasehold/HASH/`. It is the same for all members with this cluster, name and port.
    prefix: String,
    /// This process's PID namespace.
    namespace: String,
    /// The process that serves `address`.
    server: u32,
    address: String,
    port: u16,
    socket: Option<UnixDatagram>,
}

impl Presence {
    /// `None` on a platform without `/proc`.
    pub(crate) fn new(identity: &Identity, server: u32) -> Option<Self> {
        let address = identity.address.to_string();
        let port = address.rsplit_once(':')?.1.parse().ok()?;
        let hash = xxh3_64(format!("{} {} {port}", identity.cluster, identity.name).as_bytes());
        let namespace = Platform::current().pid_namespace()?;
        Some(Self { prefix: format!("leasehold/{hash:016x}/"), namespace, server, address, port, socket: None })
    }

    /// Waits until no other member with this name occupies the port that this process's server needs. Then binds this
    /// member's socket, so that later processes can see it.
    pub(crate) async fn take(&mut self, join_timeout: Duration) -> Result<(), Error> {
        let began = Instant::now();
        let mut wait = None;
        loop {
            match self.obstacle() {
                Ok(Some(Phase::Starting)) if began.elapsed() < join_timeout => sleep(STARTING_POLL).await,
                Ok(Some(Phase::Starting) | None) => break,
                Ok(Some(phase)) => {
                    let wait = wait.get_or_insert_with(|| Wait::new(&self.address, join_timeout));
                    wait.pause(phase == Phase::Leaving).await.map_err(|state| self.refusal(state))?;
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot look for a running copy with this name");
                    break;
                }
            }
        }

        self.announce(Phase::Starting);
        Ok(())
    }

    /// Keeps the phase in the socket's name current. The socket stays after the process has left the cluster, because
    /// its server keeps the port for a while to redirect callers.
    pub(crate) async fn follow(mut self, member: &Member) -> Infallible {
        let running = async {
            member.joined.wait().await;
            sleep(BIND_WITHIN).await;
            self.announce(Phase::Running);
            std::future::pending().await
        };
        tokio::select! {
            () = running => {}
            _ = member.leaving.wait() => {}
            _ = member.left.wait() => {}
        }
        self.announce(Phase::Leaving);
        std::future::pending().await
    }

    /// Looks for another member with this name that occupies the server's port, and returns that member's phase.
    ///
    /// `Starting` means that nothing listens on the port yet, but another member is starting and may open it soon.
    fn obstacle(&self) -> io::Result<Option<Phase>> {
        let sockets = std::fs::read("/proc/net/unix")?;
        let mut others: Vec<_> = String::from_utf8_lossy(&sockets).lines().filter_map(|it| self.parse(it)).collect();
        // Ignore this server's own sockets, because one process may join more than once.
        others.retain(|(pid, _)| *pid != Some(self.server));
        if others.is_empty() {
            return Ok(None);
        }

        let listeners = Listeners::on(self.port)?;
        if listeners.is_empty() {
            return Ok(others.into_iter().map(|(_, phase)| phase).find(|phase| *phase == Phase::Starting));
        }

        // The port is no obstacle if this server may have it open already, or can bind it as well. Then this process
        // can replace the other.
        if listeners.are_open_in(self.server) != Some(false) || !port::is_in_use(&self.address, self.port) {
            return Ok(None);
        }

        // Ignore members that do not listen on the port themselves, for example because a proxy has it. A member that
        // does listen counts as running, even if its socket's name still says that it is starting.
        others.retain(|(pid, _)| pid.is_none_or(|pid| listeners.may_serve(pid)));
        Ok(others.into_iter().map(|(_, phase)| if phase == Phase::Starting { Phase::Running } else { phase }).max())
    }

    /// The PID and phase in a line of `/proc/net/unix`, if that is the socket of a member with this name and port. The
    /// PID is `None` if it belongs to another PID namespace, since it means nothing in this one.
    fn parse(&self, line: &str) -> Option<(Option<u32>, Phase)> {
        let mut parts = line.split_once(" @")?.1.strip_prefix(&self.prefix)?.split('/');
        let namespace = parts.next()?;
        let pid = parts.next()?.parse().ok()?;
        let phase_name = parts.next()?;

        let phase = Phase::ALL.into_iter().find(|it| it.name() == phase_name)?;
        let local_pid = if namespace == self.namespace { Some(pid) } else { None };
        Some((local_pid, phase))
    }

    /// Replaces this member's socket by one whose name has `phase`.
    fn announce(&mut self, phase: Phase) {
        let Self { prefix, namespace, server, .. } = self;
        match bind(&format!("{prefix}{namespace}/{server}/{}/{:x}", phase.name(), rand::random::<u64>())) {
            Ok(socket) => self.socket = Some(socket),
            Err(error) => tracing::debug!(%error, "a second copy with this name would not notice this one"),
        }
    }

    fn refusal(&self, state: &str) -> Error {
        Error::Rejected(format!(
            "address: another process on this machine has this name and the port of {}, and {state}; \
             each copy needs a port and a name of its own",
            self.address
        ))
    }
}

#[cfg(target_os = "linux")]
fn bind(name: &str) -> io::Result<UnixDatagram> {
    use std::os::linux::net::SocketAddrExt;
    let socket = UnixDatagram::bind_addr(&std::os::unix::net::SocketAddr::from_abstract_name(name)?)?;
    socket.shutdown(std::net::Shutdown::Read)?;
    Ok(socket)
}

#[cfg(not(target_os = "linux"))]
fn bind(_: &str) -> io::Result<UnixDatagram> {
    Err(io::ErrorKind::Unsupported.into())
}
