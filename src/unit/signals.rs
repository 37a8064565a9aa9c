//! Decides which processes of an application get which signal.
//!
//! The unit's child may be only a wrapper, such as `sh -c` or `npm`, which passes no signal on. So signals also go to the
//! processes that have *joined*: those that have told the unit that they join the cluster.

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

    /// Signals the child's process group, and each joined process that is outside this group.
    pub fn signal_all(&self, signal: Signal) {
        self.child.signal_group(signal);
        let is_outside = |pid: &Pid| rustix::process::getpgid(Some(*pid)).is_ok_and(|group| group != self.child.pid);
        for pid in self.joined().into_iter().filter(is_outside) {
            send(pid, signal);
        }
    }

    /// Sends SIGTERM to the child and to the joined processes, and to the whole group once those have ended (U14).
    ///
    /// If no process has joined, the child's orphans get SIGTERM before the group does. An example is a task queue
    /// whose `sh -c` wrapper has ended.
    pub async fn terminate(&self) {
        let mut signalled = Vec::new();
        loop {
            let mut running = self.joined();
            if self.child.is_running() {
                running.push(self.child.pid);
            }
            if running.is_empty() && self.status.borrow().application.is_none() {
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

    /// The processes of the child's group that this process has adopted.
    fn orphans(&self) -> Vec<Pid> {
        Processes::list().children(getpid()).filter(|it| it.group == Some(self.child.pid)).map(|it| it.pid).collect()
    }

    /// Passes SIGUSR1 or SIGUSR2 on to the application.
    pub fn pass_on(&self, signal: Signal) {
        let mut recipients = self.recipients_of(signal);
        recipients.dedup();
        if recipients.is_empty() {
            tracing::warn!(?signal, "no process of the application handles this signal, so it is not passed on");
        }
        for pid in recipients {
            send(pid, signal);
        }
    }

    /// Chooses the processes that get SIGUSR1 or SIGUSR2. A wrapper must be left out, because these signals kill a
    /// process that has no handler for them.
    fn recipients_of(&self, signal: Signal) -> Vec<Pid> {
        let all = Processes::list();
        let joined = self.joined();

        if joined.is_empty() {
            // A child that has children of its own may be a wrapper.
            return match all.find(self.child.pid) {
                Some(child) if all.children(child.pid).next().is_some() => all.first_to_handle(child, signal),
                Some(_) | None => vec![self.child.pid],
            };
        }

        // A server such as gunicorn has its own meaning for the signal, and tells its workers itself.
        let recipient = |pid| match self.server_of(pid, &all) {
            Some(server) if server.handles(signal) => server.pid,
            Some(_) | None => pid,
        };
        joined.into_iter().map(recipient).collect()
    }

    /// The parent of `worker`, if both run the same program.
    ///
    /// This compares their names and not their executables, because `npm` and its script have the same executable.
    fn server_of<'a>(&self, worker: Pid, all: &'a Processes) -> Option<&'a Process> {
        let worker = all.find(worker)?;
        let parent_pid = worker.parent?;
        if parent_pid == getpid() {
            return None;
        }

        let parent = all.find(parent_pid)?;
        let is_same_program = worker.is_fork || (parent.pid == self.child.pid && parent.name == worker.name);
        if is_same_program { Some(parent) } else { None }
    }

    /// Waits until all processes of this life have ended, and the executor has left.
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
