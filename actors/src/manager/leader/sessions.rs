//! The leader's `ExecutorSession`s, one for each executor that it dials.
//!
//! Sessions that are opened together start a few at a time: a new leader that dialled every executor at once would keep the first
//! renewals waiting.

use super::Leader;
use crate::manager::executor_session::{Close, Deliver, Delivered, ExecutorSession, Hint, SessionContext};
use actix::prelude::*;
use leasehold_model::message::Push;
use leasehold_model::{Address, ExecutorId, Revision};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Mailbox of an `ExecutorSession`: only the `Leader` sends to it, by `do_send`, and a newer set replaces an older one.
const SESSION_MAILBOX: usize = 64;
/// The pause between two groups of sessions.
const GROUP_SPACING: Duration = Duration::from_millis(1);
/// The most groups that waiting sessions start in.
const MAX_GROUPS: usize = 250;

#[derive(Default)]
pub(super) struct Sessions {
    running: BTreeMap<ExecutorId, Addr<ExecutorSession>>,
    /// Each with the newest set that it is to push.
    waiting: BTreeMap<ExecutorId, (Address, Option<Push>)>,
    /// How many start together. 0 if the next one may start at once.
    group: usize,
    context: Option<Arc<SessionContext>>,
}

impl Sessions {
    pub fn close(&mut self, executor: ExecutorId) {
        self.waiting.remove(&executor);
        if let Some(session) = self.running.remove(&executor) {
            session.do_send(Close);
        }
    }

    pub fn close_all(&mut self) {
        std::mem::take(self).running.into_values().for_each(|session| session.do_send(Close));
    }

    /// The executor has applied `revision`.
    pub fn delivered(&mut self, executor: ExecutorId, revision: Revision) {
        if let Some(session) = self.running.get(&executor) {
            session.do_send(Delivered(revision));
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
        group.into_iter().for_each(|executor| self.start_session(executor, ctx));
        ctx.run_later(GROUP_SPACING, Self::start_group);
    }

    /// Does nothing unless the session is waiting.
    fn start_session(&mut self, executor: ExecutorId, ctx: &mut Context<Self>) {
        let Some((address, push)) = self.sessions.waiting.remove(&executor) else { return };
        let context = self.sessions.context.get_or_insert_with(|| {
            let (deadline, metrics) = (self.push_deadline, self.metrics.clone());
            Arc::new(SessionContext { deadline, leader: ctx.address().recipient(), metrics })
        });
        let session = ExecutorSession::new(self.links.link(&address), Arc::clone(context));
        let session = crate::manager::roomy(SESSION_MAILBOX, session);
        push.into_iter().for_each(|push| session.do_send(Deliver(push)));
        self.sessions.running.insert(executor, session);
    }

    /// A session that died is replaced by a fresh one, which begins with the newest set.
    pub(super) fn deliver(&mut self, push: Push, ctx: &mut Context<Self>) {
        let executor = push.executor;
        if self.sessions.running.get(&executor).is_some_and(|session| !session.connected()) {
            tracing::error!(%executor, "the session with this executor died; it is begun anew");
            self.sessions.close(executor);
            if let Some(address) = self.core.state().executor(executor).map(|row| row.address.clone()) {
                self.open_session(executor, address, ctx);
            }
        }
        if let Some(session) = self.sessions.running.get(&executor) {
            session.do_send(Deliver(push));
        } else if let Some((_, newest)) = self.sessions.waiting.get_mut(&executor) {
            *newest = Some(push);
        }
    }

    /// Asks an executor to renew at once. A follower does so after any set on its stream.
    pub(super) fn prompt(&mut self, push: Push, ctx: &mut Context<Self>) {
        self.start_session(push.executor, ctx);
        if let Some(session) = self.sessions.running.get(&push.executor) {
            session.do_send(Hint(push));
        } else {
            self.stream(push);
        }
    }

    /// Sends a follower its set. Returns whether it has an open stream.
    pub(super) fn stream(&mut self, push: Push) -> bool {
        let (executor, revision) = (push.executor, push.set.revision);
        let is_sent = self.followers.send(push);
        if is_sent {
            self.core.note_streamed(executor, revision);
        }
        is_sent
    }
}
