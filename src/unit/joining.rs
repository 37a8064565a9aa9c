//! Learns which processes of an application join the cluster, and notices a server that forks its own workers.
//!
//! The process that joins need not be the unit's child, but the unit must know it to signal it. So a process that begins to
//! join sends an *announcement* with its id to a Unix socket. It keeps that connection open until it has failed or left.
//!
//! Here a *worker* is a process that a server such as gunicorn forks. Workers share one port, so only one of them can join.

use super::Status;
use super::child::POLL;
use super::folder::Socket;
use super::link::RETRY_PAUSE;
use super::obstacle::Obstacle;
use super::processes::{Processes, pid_of};
use futures::StreamExt;
use leasehold_model::unit::Announcement;
use leasehold_rpc::platform::Platform;
use rustix::process::{Pid, test_kill_process};
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The most announcements that are open at a time.
const MAX_OPEN: usize = 256;
/// The most bytes that are read from one announcement.
const MAX_BYTES: u64 = 4096;
/// After a server's first worker has joined, the unit waits this long for a second worker to begin joining.
const SIBLING_PATIENCE: Duration = Duration::from_secs(5);
/// If a second worker ends because it is refused, its server reaps it well within this time.
const REAPED_WITHIN: Duration = Duration::from_secs(40);
/// Some servers exit when they lose a worker. Such a server is expected to begin exiting within this time after it has
/// reaped the worker.
const CRASHES_WITHIN: Duration = Duration::from_secs(5);

/// The socket at which processes announce that they join.
pub(super) struct Announcements {
    socket: Socket,
    status: watch::Sender<Status>,
}

impl Announcements {
    pub fn new(socket: Socket, status: watch::Sender<Status>) -> Self {
        Self { socket, status }
    }

    pub async fn serve(self) -> Infallible {
        let connections = futures::stream::repeat(&self.socket).then(Socket::accept);
        let hear = async |accepted: io::Result<UnixStream>| {
            if let Err(error) = async { self.hear(accepted?).await }.await {
                tracing::warn!(%error, "cannot tell which process of the application joins");
                sleep(RETRY_PAUSE).await;
            }
        };
        connections.for_each_concurrent(MAX_OPEN, hear).await;
        unreachable!("a listener has no last connection")
    }

    /// Records one announcement in the status, and follows it until its connection has closed and its process has ended.
    async fn hear(&self, stream: UnixStream) -> io::Result<()> {
        let peer = stream.peer_cred()?.pid();
        let mut lines = BufReader::new(stream.take(MAX_BYTES)).lines();
        let Some(line) = lines.next_line().await? else { return Ok(()) };
        let Announcement { application, sender, is_protected } = serde_json::from_str(&line)?;
        self.status.send_modify(|status| status.has_old_library = !is_protected);

        // If the kernel reports another PID than the sender states, the sender is in another PID namespace. Ignore its
        // announcement, because its PIDs would refer to other processes here.
        if peer != Some(sender.cast_signed()) {
            return Ok(());
        }
        let Some(pid) = pid_of(application) else { return Ok(()) };

        let is_new = !self.status.borrow().processes.contains(&pid);
        self.status.send_modify(|status| {
            // The application may be starting a new holder, the helper process that keeps its lease. Forget the old
            // heartbeat, so that the application does not count as hung while the new holder joins.
            if !status.is_connected {
                status.heartbeat = None;
            }
            status.application.get_or_insert(pid);
            if is_new {
                status.processes.push(pid);
            }
            status.joining.push(pid);
        });

        let closed = async {
            while let Ok(Some(_)) = lines.next_line().await {}
            self.status.send_modify(|status| {
                if let Some(index) = status.joining.iter().position(|it| *it == pid) {
                    status.joining.swap_remove(index);
                }
            });
        };
        let ended = async {
            if is_new {
                Platform::current().process_ended(pid).await;
                self.status.send_modify(|status| status.processes.retain(|it| *it != pid));
            }
        };
        tokio::join!(closed, ended);
        Ok(())
    }
}

/// The live processes that have an open announcement.
fn joining_processes(status: &Status) -> Vec<Pid> {
    status.processes.iter().copied().filter(|pid| status.joining.contains(pid)).collect()
}

/// Delays the admission of a server's first worker if the server has more than one (U13).
///
/// The second worker is refused and ends. Some servers then exit, and such a server should get no shards. So this waits
/// to see whether the server survives. With `waits_for_sibling`, a process that looks like a second worker first gets
/// time to begin joining.
pub(super) async fn outlast_other_workers(status: &watch::Sender<Status>, waits_for_sibling: bool) {
    let mut changes = status.subscribe();
    let worker = joining_processes(&status.borrow()).pop();
    if waits_for_sibling && worker.is_some_and(|pid| Processes::list().has_sibling(pid)) {
        timeout(SIBLING_PATIENCE, changes.wait_for(|status| joining_processes(status).len() > 1)).await.ok();
    }

    let workers = joining_processes(&status.borrow());
    if workers.len() <= 1 {
        return;
    }
    tracing::error!("{}", Obstacle::Forks);
    status.send_modify(|status| status.obstacle = Some(Obstacle::Forks));

    // A server has noticed a worker's end only when it reaps it. uvicorn may first wait seconds for a health check.
    let one_is_reaped = async {
        while workers.iter().all(|pid| test_kill_process(*pid).is_ok()) {
            sleep(POLL).await;
        }
    };
    timeout(REAPED_WITHIN, one_is_reaped).await.ok();
    sleep(CRASHES_WITHIN).await;
}
