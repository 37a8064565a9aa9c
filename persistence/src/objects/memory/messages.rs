//! Messages, timers and tasks in memory.

use super::message_rows::{Rows, Stored};
use super::{MemoryObjectStore, store_time};
use crate::objects::effects::Effects;
use crate::objects::messages::{
    Envelope, EnvelopeRead, Message, MessageId, MessageRead, MessageStore, NewMessage, Note, Pair, Routine, TimedRead,
    Waiting,
};
use crate::objects::tasks::{Swapped, Task, TaskChange, TaskRead, TaskRecord, TaskStore, TaskSwap};
use crate::objects::{Error, ObjectId, Written};
use async_trait::async_trait;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Messages(Rows);

impl Messages {
    pub fn contains(&self, id: MessageId) -> bool {
        self.0.get(id).is_some()
    }

    fn with_backlog(&self, waiting: &Waiting) -> Waiting {
        let ahead = || self.0.of_pair(&waiting.pair).take_while(|it| it.id != waiting.id).count();
        let backlog = if waiting.is_timer { 1 } else { self.0.backlog(&waiting.pair) - ahead() };
        Waiting { backlog: backlog as u64, ..waiting.clone() }
    }

    pub fn refusal(&self, shard: u32, from: &ObjectId, effects: &Effects) -> Option<Written> {
        let is_current =
            |(id, record): &(MessageId, Arc<str>)| self.0.get(*id).is_some_and(|it| it.record.as_ref() == Some(record));
        let can_consume = effects.consumes.iter().all(|id| self.contains(*id));
        if !can_consume || !effects.attempts.iter().all(is_current) {
            return Some(Written::Conflict);
        }

        let is_too_many = |(send, nth): (&NewMessage, u32)| {
            let pair = Pair { shard, from: from.clone(), to: send.to.clone() };
            !send.is_timer && self.0.backlog(&pair) + nth as usize > send.max_backlog as usize
        };
        effects.counted_sends().position(is_too_many).map(Written::Backlog)
    }

    pub fn cancel_timers(&mut self, from: &ObjectId) {
        self.remove(&Vec::from_iter(self.0.timers(from, None).iter().map(|it| it.sent.id)));
    }

    pub fn apply(&mut self, shard: u32, from: &ObjectId, effects: &Effects) {
        self.remove(&effects.consumes);

        for (name, keeps_results) in effects.ended_names() {
            let mut ended = self.0.timers(from, Some(name));
            if keeps_results {
                // Spare the timers that carry the result of a finished task. They are the ones that have a record, but
                // are not tasks.
                ended.retain(|timer| timer.record.is_none() || timer.waiting.is_task());
            }
            let ids = Vec::from_iter(ended.iter().map(|timer| timer.sent.id));
            self.remove(&ids);
        }

        for sent in &effects.sends {
            self.add(shard, from, sent.clone(), None);
        }
    }

    fn remove(&mut self, ids: &[MessageId]) {
        for id in ids {
            self.0.remove(*id);
        }
    }

    fn add(&mut self, shard: u32, from: &ObjectId, sent: NewMessage, record: Option<Arc<str>>) {
        let waiting = Waiting {
            id: sent.id,
            pair: Pair { shard, from: from.clone(), to: sent.to.clone() },
            method: sent.method.clone(),
            due: sent.due,
            is_timer: sent.is_timer,
            is_cancelled: false,
            retry_at: None,
            failures: 0,
            error: None,
            backlog: 1,
        };
        self.0.push(Stored { sent, waiting, marks: 0, stored_at: store_time(), record });
    }

    pub fn task(&self, TaskRead(read): TaskRead) -> Option<Task> {
        let Stored { waiting, record, .. } = self.0.get(read.id)?;
        Some(Task { timer: self.read(read)?, time: waiting.time(), record: record.clone() })
    }

    pub fn swap(&mut self, TaskSwap { id, old, change, .. }: &TaskSwap) -> Swapped {
        let is_done =
            |it: &Stored| matches!(change, TaskChange::Record { record, .. } if it.record.as_ref() == Some(record));
        if !self.0.get(*id).is_some_and(|it| it.record == *old || is_done(it)) {
            return Swapped::Conflict;
        }

        match change.clone() {
            TaskChange::Record { record, time, failures, error } => {
                self.0.update(*id, |it| it.record = Some(record));
                self.note(*id, &Note::Postpone { until: time, failures, error });
            }
            TaskChange::Finish { id: new_id, method, args, time } => {
                let Stored { sent, waiting: Waiting { pair, .. }, record, .. } =
                    self.0.remove(*id).expect("it was found above");
                self.add(pair.shard, &pair.from, NewMessage { id: new_id, method, args, due: time, ..sent }, record);
            }
            TaskChange::Remove => drop(self.0.remove(*id)),
        }
        Swapped::Applied
    }

    fn read(&self, MessageRead { id, max_bytes }: MessageRead) -> Option<Message> {
        let Stored { sent, waiting, marks, .. } = self.0.get(id)?;
        let NewMessage { method, args, due, is_timer, name, trace, .. } = sent.clone();
        let args = if args.len() <= max_bytes { Ok(args) } else { Err(args.len()) };
        Some(Message { pair: waiting.pair.clone(), method, args, due, is_timer, name, trace, marks: *marks })
    }

    fn note(&mut self, id: MessageId, note: &Note) -> bool {
        match note {
            Note::Postpone { until, failures, error } => self.0.update(id, |Stored { waiting, .. }| {
                waiting.retry_at = Some(*until);
                waiting.failures = *failures;
                if let Some(evidence) = error {
                    waiting.error = Some(Arc::new(evidence.without_traceback().into()));
                }
            }),
            Note::Marks(count) => self.0.update(id, |it| it.marks = *count),
            Note::Retry(most) => self.0.update(id, |row| {
                row.waiting.retry_at = Some(row.waiting.due);
                row.marks = row.marks.min(*most);
            }),
            Note::Discard => self.0.remove(id).is_some(),
        }
    }
}

impl MemoryObjectStore {
    /// Every message, timer and task that is stored, in the order in which they were sent.
    pub fn waiting_messages(&self) -> Vec<Waiting> {
        let state = self.state();
        state.namespaces.values().flat_map(|it| it.effects.messages.0.all()).map(|it| it.waiting.clone()).collect()
    }

    /// The messages, timers and tasks that have failed, except for tasks that wait for their next try.
    pub fn failed_messages(&self) -> Vec<Waiting> {
        let awaits_try = |row: &Stored| {
            if !row.waiting.is_task() {
                return false;
            }
            let record = TaskRecord::read(row.record.as_deref());
            record.used_tries > 0 && !record.has_failed
        };

        let state = self.state();
        let failing = state.namespaces.values().flat_map(|it| it.effects.messages.0.failing());
        failing.filter(|it| !awaits_try(it)).map(|it| it.waiting.clone()).collect()
    }

    /// The earliest time, from `from` on, at which a timer, a task or a paused message is due.
    pub fn next_timer(&self, from: i64) -> Option<i64> {
        self.state().namespaces.values().filter_map(|it| it.effects.messages.0.next_time(from)).min()
    }

    fn with_messages<T>(&self, namespace: &str, work: impl FnOnce(&mut Messages) -> T) -> Result<T, Error> {
        self.within(namespace, |it| work(&mut it.effects.messages))
    }
}

#[async_trait]
impl MessageStore for MemoryObjectStore {
    async fn timed(&self, namespace: &str, reads: &[TimedRead]) -> Result<Vec<Waiting>, Error> {
        let timed = |all: &Messages, TimedRead { shard, times, only, limit }: &TimedRead| {
            let timed = all.0.timed(*shard, *times.start()).take_while(|it| times.contains(&it.time()));
            let meant = timed.filter(|it| only.iter().all(|only| it.routine() == *only));
            Vec::from_iter(meant.take(*limit as usize).map(|it| all.with_backlog(it)))
        };
        self.with_messages(namespace, |all| reads.iter().flat_map(|read| timed(all, read)).collect())
    }

    async fn pairs(&self, namespace: &str, shards: &[(u32, Option<Pair>)], limit: u32) -> Result<Vec<Pair>, Error> {
        self.with_messages(namespace, |all| {
            let of_shard = |(shard, after): &(u32, Option<Pair>)| {
                let later = all.0.pairs().filter(|it| it.shard == *shard && Some(*it) > after.as_ref());
                Vec::from_iter(later.take(limit as usize).cloned())
            };
            shards.iter().flat_map(of_shard).collect()
        })
    }

    async fn first_messages(&self, namespace: &str, pairs: &[&Pair]) -> Result<Vec<Option<Waiting>>, Error> {
        let first = |all: &Messages, pair| all.0.of_pair(pair).next().map(|it| all.with_backlog(it));
        self.with_messages(namespace, |all| pairs.iter().map(|pair| first(all, pair)).collect())
    }

    async fn successors(&self, namespace: &str, firsts: &[&(MessageId, u32)]) -> Result<Vec<Vec<MessageId>>, Error> {
        let next = |all: &Messages, &(id, most): &(MessageId, u32)| {
            let pair = all.0.get(id).map(|it| &it.waiting.pair);
            let ids = pair.into_iter().flat_map(|pair| all.0.of_pair(pair)).map(|it| it.id);
            Vec::from_iter(ids.skip_while(|it| *it != id).skip(1).take(most as usize))
        };
        self.with_messages(namespace, |all| firsts.iter().map(|first| next(all, first)).collect())
    }

    async fn failing(&self, namespace: &str, shards: &[u32], limit: u32, before: i64) -> Result<Vec<Waiting>, Error> {
        self.with_messages(namespace, |all| {
            let failing =
                all.0.failing().filter(|it| shards.contains(&it.waiting.pair.shard) && it.waiting.time() < before);
            failing.take(limit as usize).map(|it| all.with_backlog(&it.waiting)).collect()
        })
    }

    async fn paused(
        &self,
        namespace: &str,
        shards: &[u32],
        routine: &Routine,
        limit: u32,
    ) -> Result<Vec<MessageId>, Error> {
        let failing = self.failing(namespace, shards, u32::MAX, i64::MAX).await?.into_iter();
        let paused = failing.filter(|it| it.routine() == *routine && it.retry_at != Some(it.due));
        Ok(paused.map(|it| it.id).take(limit as usize).collect())
    }

    async fn messages(&self, namespace: &str, reads: &[&MessageRead]) -> Result<Vec<Option<Message>>, Error> {
        self.state().messages_and_memos_read += reads.len();
        self.with_messages(namespace, |all| reads.iter().map(|read| all.read(**read)).collect())
    }

    async fn envelopes(&self, reads: &[&EnvelopeRead]) -> Result<Vec<Vec<Envelope>>, Error> {
        let state = self.state();
        let read = |read: &&EnvelopeRead| {
            let limit = read.limit as usize;
            let mut found = Vec::new();
            for (namespace, stored) in &state.namespaces {
                for Stored { sent, stored_at, .. } in stored.effects.messages.0.by_id(read.from).take(limit) {
                    let namespace = namespace.clone();
                    found.push(Envelope { id: sent.id, namespace, to: sent.to.clone(), stored_at: *stored_at });
                }
            }
            found.sort_by_key(|it| it.id);
            found.truncate(limit);
            found
        };
        Ok(reads.iter().map(read).collect())
    }

    async fn note(&self, namespace: &str, notes: &[&(MessageId, Note)]) -> Result<Vec<bool>, Error> {
        if notes.iter().any(|(_, note)| *note == Note::Discard) {
            let mut state = self.state();
            if state.refused_discards > 0 {
                state.refused_discards -= 1;
                return Err(Error::Unavailable("the test refuses to discard a message".to_owned()));
            }
        }
        self.with_messages(namespace, |all| notes.iter().map(|(id, note)| all.note(*id, note)).collect())
    }
}

#[async_trait]
impl TaskStore for MemoryObjectStore {
    async fn tasks(&self, namespace: &str, reads: &[&TaskRead]) -> Result<Vec<Option<Task>>, Error> {
        self.with_messages(namespace, |all| reads.iter().map(|read| all.task(**read)).collect())
    }

    async fn swap_tasks(&self, namespace: &str, swaps: &[&TaskSwap]) -> Result<Vec<Swapped>, Error> {
        self.within(namespace, |it| swaps.iter().map(|swap| it.effects.swap_task(swap)).collect())
    }
}
