//! Learns which processes of an application join, and notices a server that forks its own workers.

use super::Status;
use super::child::POLL;
use super::link::{RETRY_PAUSE, listen};
use super::processes::{Processes, pid_of};
use crate::cli::Failure;
use futures::StreamExt;
use leasehold_model::unit::{Announcement, announcement_socket};
use leasehold_rpc::platform::Platform;
use rustix::process::test_kill_process;
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Announcements that are followed at a time, and the bytes of each.
const MAX_OPEN: usize = 256;
const MAX_BYTES: u64 = 4096;
/// How much later than the first worker of a server a second one may begin to join.
const SIBLING_PATIENCE: Duration = Duration::from_secs(5);
/// A second worker that ends for its refusal is reaped well within this time.
const REAPED_WITHIN: Duration = Duration::from_secs(40);
/// A server that ends for a refused worker has begun to by then.
const CRASHES_WITHIN: Duration = Duration::from_secs(5);
const FORKS: &str = "the application forks its own workers, and only one of them can join; let it run one worker, and \
    set --copies to use more cores";

/// The socket at which processes announce that they join.
pub(super) struct Announcements {
    listener: UnixListener,
    status: watch::Sender<Status>,
}

impl Announcements {
    pub fn listen(unit_socket: &Path, status: watch::Sender<Status>) -> Result<Self, Failure> {
        Ok(Self { listener: listen(&announcement_socket(unit_socket))?, status })
    }

    pub async fn serve(self) -> Infallible {
        let connections = futures::stream::poll_fn(|context| self.listener.poll_accept(context).map(Some));
        let hear = async |accepted: io::Result<(UnixStream, _)>| {
            if let Err(error) = async { self.hear(accepted?.0).await }.await {
                tracing::warn!(%error, "cannot tell which process of the application joins");
                sleep(RETRY_PAUSE).await;
            }
        };
        connections.for_each_concurrent(MAX_OPEN, hear).await;
        unreachable!("a listener has no last connection")
    }

    async fn hear(&self, stream: UnixStream) -> io::Result<()> {
        let (peer, mut lines) = (stream.peer_cred()?.pid(), BufReader::new(stream.take(MAX_BYTES)).lines());
        let Some(line) = lines.next_line().await? else { return Ok(()) };
        let Announcement { application, sender } = serde_json::from_str(&line)?;
        // An id of another PID namespace would name a stranger here.
        let Some(pid) = pid_of(application).filter(|_| peer == Some(sender.cast_signed())) else { return Ok(()) };
        let is_new = !self.status.borrow().processes.contains(&pid);
        self.status.send_modify(|status| {
            // An application that replaces its holder is not hung, however long that takes to join.
            status.heartbeat.take_if(|_| !status.is_connected);
            status.has_announced = true;
            status.processes.extend(is_new.then_some(pid));
            status.joining.push(pid);
        });
        let closed = async {
            while let Ok(Some(_)) = lines.next_line().await {}
            self.status.send_modify(|Status { joining, .. }| {
                joining.iter().position(|it| *it == pid).map(|at| joining.swap_remove(at));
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

/// U13: delays an admission until a server has outlived the refusal of its second worker, if it has one.
///
/// With `is_patient`, a process that looks like a second worker gets time to begin joining.
pub(super) async fn outlast_other_workers(status: &watch::Sender<Status>, is_patient: bool) {
    let joining = |it: &Status| Vec::from_iter(it.processes.iter().copied().filter(|pid| it.joining.contains(pid)));
    let mut changes = status.subscribe();
    let first = joining(&status.borrow()).pop().filter(|_| is_patient);
    if first.is_some_and(|pid| Processes::list().has_sibling(pid)) {
        timeout(SIBLING_PATIENCE, changes.wait_for(|status| joining(status).len() > 1)).await.ok();
    }
    let workers = joining(&status.borrow());
    if workers.len() > 1 {
        tracing::error!("{FORKS}");
        status.send_modify(|status| status.obstacle = Some(FORKS.to_owned()));
        // A server has noticed a worker's end only when it reaps it. uvicorn may first wait seconds for a health check.
        let reaped = async {
            while workers.iter().all(|pid| test_kill_process(*pid).is_ok()) {
                sleep(POLL).await;
            }
        };
        timeout(REAPED_WITHIN, reaped).await.ok();
        sleep(CRASHES_WITHIN).await;
    }
}
