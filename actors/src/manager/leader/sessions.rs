//! The leader's `ExecutorSession`s, one for each executor that it dials.
//!
//! Sessions that are opened together start a few at a time: a new leader that dialled every executor at once would keep the first
//! renewals waiting.
//!
//! The leader is the parent of its sessions. It replaces one that fails, and gives the new one the newest set.

use super::Leader;
use crate::manager::executor_session::{Deliver, Delivered, ExecutorSession, Hint, SessionContext};
use crate::supervision::{self, Failure, Kind, Streak};
use crate::throttle::Throttle;
use actix::prelude::*;
use leasehold_model::message::Push;
use leasehold_model::{Address, ExecutorId, Revision};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Mailbox of an `ExecutorSession`: only the `Leader` sends to it, by `do_send`, and a newer set replaces an older one.
const SESSION_MAILBOX: usize = 64;
/// The pause between two groups of sessions.
const GROUP_SPACING: Duration = Duration::from_millis(1);
/// Waiting sessions start in at most this many groups. If more sessions wait, the groups get larger.
const MAX_GROUPS: usize = 250;

/// To the `Leader`: the session with an executor has failed.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct SessionFailed {
    executor: ExecutorId,
    failure: Failure,
}

/// A session that runs. Dropping this stops it.
struct Session {
    address: Addr<ExecutorSession>,
    task: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Default)]
pub(super) struct Sessions {
    running: BTreeMap<ExecutorId, Session>,
    /// The sessions that have not started yet, each with the newest set that it is to push.
    waiting: BTreeMap<ExecutorId, (Address, Option<Push>)>,
    /// How many sessions start together. It is 0 while no group is scheduled.
    group: usize,
    context: Option<Arc<SessionContext>>,
    /// For each executor, how often its session has failed in a row. The entry is removed when the executor answers a
    /// push.
    streaks: BTreeMap<ExecutorId, Streak>,
    failure_log: Throttle,
}

impl Sessions {
    pub fn close(&mut self, executor: ExecutorId) {
        self.waiting.remove(&executor);
        self.running.remove(&executor);
        self.streaks.remove(&executor);
    }

    /// Hands a set to its executor's session. A session that pauses after a failure gets the newest set when it restarts.
    pub fn deliver(&mut self, push: Push) {
        if let Some(session) = self.running.get(&push.executor) {
            session.address.do_send(Deliver(push));
        } else if let Some((_, newest)) = self.waiting.get_mut(&push.executor) {
            *newest = Some(push);
        }
    }

    /// The executor has answered a push, so the next failure of its session has no pause.
    pub fn succeeded(&mut self, executor: ExecutorId) {
        self.streaks.remove(&executor);
    }

    /// The executor has applied `revision`.
    pub fn delivered(&mut self, executor: ExecutorId, revision: Revision) {
        if let Some(session) = self.running.get(&executor) {
            session.address.do_send(Delivered(revision));
        } else if let Some((_, push)) = self.waiting.get_mut(&executor) {
            push.take_if(|push| push.set.revision <= revision);
        }
    }
}

impl Leader {
    pub(super) fn open_session(&mut self, executor: ExecutorId, address: Address, ctx: &mut Context<Self>) {
        let sessions = &mut self.sessions;
        sessions.waiting.insert(executor, (address, None));
        let is_first = sessions.group == 0;
        sessions.group = sessions.group.max(sessions.waiting.len().div_ceil(MAX_GROUPS));
        if is_first {
            self.start_group(ctx);
        }
    }

    fn start_group(&mut self, ctx: &mut Context<Self>) {
        let group = Vec::from_iter(self.sessions.waiting.keys().copied().take(self.sessions.group));
        if group.is_empty() {
            self.sessions.group = 0;
            return;
        }
        for executor in group {
            self.start_session(executor, ctx);
        }
        ctx.run_later(GROUP_SPACING, Self::start_group);
    }

    /// Starts the session with `executor`, if one is waiting.
    fn start_session(&mut self, executor: ExecutorId, ctx: &mut Context<Self>) {
        let Some((address, push)) = self.sessions.waiting.remove(&executor) else { return };
        let shared = self.sessions.context.get_or_insert_with(|| {
            let leader = ctx.address();
            Arc::new(SessionContext { deadline: self.push_deadline, leader, metrics: self.metrics.clone() })
        });
        let shared = Arc::clone(shared);
        let for_session = Arc::clone(&shared);
        let links = Arc::clone(&self.links);
        let build = move || ExecutorSession::new(links.link(&address), for_session);

        let context = supervision::context_with_capacity(SESSION_MAILBOX);
        let address = context.address();
        let task = supervision::spawn(Kind::ExecutorSession, context, build, move |outcome| {
            // A session has no reason to stop by itself.
            let failure = outcome.err().unwrap_or_else(|| Failure::stopped_without_reason(Kind::ExecutorSession));
            shared.leader.do_send(SessionFailed { executor, failure });
        });

        if let Some(push) = push {
            address.do_send(Deliver(push));
        }
        self.sessions.running.insert(executor, Session { address, task });
    }

    /// Starts a fresh session with the newest set, unless the executor has left during the pause.
    fn restart_session(&mut self, executor: ExecutorId, ctx: &mut Context<Self>) {
        let Some(row) = self.core.state().executor(executor) else { return };

        self.sessions.waiting.insert(executor, (row.address.clone(), self.core.newest_push(executor)));
        self.start_session(executor, ctx);
    }

    /// Asks an executor to renew at once. A follower does so after any set on its stream.
    pub(super) fn prompt(&mut self, push: Push, ctx: &mut Context<Self>) {
        self.start_session(push.executor, ctx);
        if let Some(session) = self.sessions.running.get(&push.executor) {
            session.address.do_send(Hint(push));
        } else {
            self.stream(push);
        }
    }

    /// Sends a follower its set. Returns whether it has an open stream.
    pub(super) fn stream(&mut self, push: Push) -> bool {
        let executor = push.executor;
        let revision = push.set.revision;
        let is_sent = self.followers.send(push);
        if is_sent {
            self.core.note_streamed(executor, revision);
        }
        is_sent
    }
}

impl Handler<SessionFailed> for Leader {
    type Result = ();

    fn handle(&mut self, SessionFailed { executor, failure }: SessionFailed, ctx: &mut Self::Context) {
        if self.sessions.running.remove(&executor).is_none() {
            return failure.log_without_restart();
        }

        let pause = self.sessions.streaks.entry(executor).or_default().count_failure();
        self.metrics.restarted(Kind::ExecutorSession);
        if let Some(suppressed) = self.sessions.failure_log.admit(self.clock.now()) {
            failure.log_restart(&executor, pause, suppressed);
        }

        ctx.run_later(pause, move |leader, ctx| leader.restart_session(executor, ctx));
    }
}
