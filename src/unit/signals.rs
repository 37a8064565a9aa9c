//! Which processes of an application get which signal.

use super::Status;
use super::child::{Child, POLL, send};
use super::processes::{Process, Processes};
use rustix::process::{Pid, Signal, getpid};
use tokio::sync::watch;
use tokio::time::sleep;

/// The processes of one life of an application. Dropping it kills them, so that a forced stop leaves nothing behind.
pub(super) struct Recipients {
    pub child: Child,
    pub status: watch::Receiver<Status>,
}

impl Recipients {
    fn joined(&self) -> Vec<Pid> {
        self.status.borrow().processes.clone()
    }

    /// Signals the child's group, and a process that has joined from another.
    pub fn signal_all(&self, signal: Signal) {
        self.child.signal_group(signal);
        let is_outside = |pid: &Pid| rustix::process::getpgid(Some(*pid)).is_ok_and(|group| group != self.child.pid);
        self.joined().into_iter().filter(is_outside).for_each(|pid| send(pid, signal));
    }

    /// U14: SIGTERM goes to the child and to the process that joined, and to the group once both have ended.
    ///
    /// If none has joined, what the child leaves behind takes that place, such as a task queue under `sh -c`.
    pub async fn terminate(&self) {
        let mut signalled = Vec::new();
        while !self.status.borrow().has_unknown_process() {
            let mut running = self.joined();
            running.extend(self.child.is_running().then_some(self.child.pid));
            if running.is_empty() && !self.status.borrow().has_announced {
                running = self.orphans();
            }
            if running.is_empty() {
                break;
            }
            for pid in running {
                if !signalled.contains(&pid) {
                    send(pid, Signal::TERM);
                    signalled.push(pid);
                }
            }
            sleep(POLL).await;
        }
        self.signal_all(Signal::TERM);
    }

    fn orphans(&self) -> Vec<Pid> {
        Processes::list().children(getpid()).filter(|it| it.group == Some(self.child.pid)).map(|it| it.pid).collect()
    }

    /// Passes SIGUSR1 or SIGUSR2 on to the process that joined, or else to the first that handles it. It would end a wrapper.
    pub fn pass_on(&self, signal: Signal) {
        let (all, joined) = (Processes::list(), self.joined());
        // A server such as gunicorn has its own meaning for the signal, and tells its worker.
        let recipient = |pid| self.server_of(pid, &all).filter(|it| it.handles(signal)).map_or(pid, |it| it.pid);
        let mut recipients = match all.find(self.child.pid).filter(|child| all.children(child.pid).next().is_some()) {
            None if joined.is_empty() => vec![self.child.pid],
            Some(child) if joined.is_empty() => all.first_to_handle(child, signal),
            Some(_) | None => joined.into_iter().map(recipient).collect(),
        };
        recipients.dedup();
        if recipients.is_empty() {
            tracing::warn!(?signal, "no process of the application handles this signal, so it is not passed on");
        }
        recipients.into_iter().for_each(|pid| send(pid, signal));
    }

    /// The parent of `worker`, if it runs the same program. The executable would not tell `npm` from its script.
    fn server_of<'a>(&self, worker: Pid, all: &'a Processes) -> Option<&'a Process> {
        let worker = all.find(worker)?;
        let parent = all.find(worker.parent.filter(|parent| *parent != getpid())?)?;
        (worker.is_fork || (parent.pid == self.child.pid && parent.name == worker.name)).then_some(parent)
    }

    /// Waits until they have ended, and the executor has left.
    pub async fn gone(&self) {
        self.child.gone().await;
        self.status.clone().wait_for(|status| !status.is_connected && status.processes.is_empty()).await.ok();
    }
}

impl Drop for Recipients {
    fn drop(&mut self) {
        self.signal_all(Signal::KILL);
    }
}
