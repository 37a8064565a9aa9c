//! Messages and timers in memory.

use super::MemoryObjectStore;
use crate::objects::effects::Effects;
use crate::objects::messages::{
    Message, MessageId, MessageRead, MessageStore, NewMessage, Note, Pair, Routine, TimedRead, Waiting,
};
use crate::objects::{Error, ObjectId, Written};
use async_trait::async_trait;
use std::collections::BTreeSet;
use std::sync::Arc;

struct Stored {
    sent: NewMessage,
    waiting: Waiting,
    marks: u32,
}

/// In the order in which they were sent.
#[derive(Default)]
pub(super) struct Messages(Vec<Stored>);

impl Messages {
    fn of_pair<'a>(&'a self, pair: &'a Pair) -> impl Iterator<Item = &'a Waiting> {
        self.0.iter().map(|it| &it.waiting).filter(move |it| !it.is_timer && it.pair == *pair)
    }

    /// The first `limit` that are `wanted`, by `time`.
    fn first(&self, wanted: impl Fn(&Waiting) -> bool, time: fn(&Waiting) -> i64, limit: u32) -> Vec<Waiting> {
        let mut found = Vec::from_iter(self.0.iter().map(|it| &it.waiting).filter(|it| wanted(it)));
        found.sort_by_key(|it| time(it));
        found.into_iter().take(limit as usize).map(|it| self.with_backlog(it)).collect()
    }

    fn with_backlog(&self, waiting: &Waiting) -> Waiting {
        let backlog = self.of_pair(&waiting.pair).skip_while(|it| it.id != waiting.id).count().max(1);
        Waiting { backlog: backlog as u64, ..waiting.clone() }
    }

    pub fn refusal(&self, shard: u32, from: &ObjectId, effects: &Effects) -> Option<Written> {
        if !effects.consumes.iter().all(|id| self.0.iter().any(|it| it.sent.id == *id)) {
            return Some(Written::Conflict);
        }
        let is_too_many = |(send, nth): (&NewMessage, u32)| {
            let pair = Pair { shard, from: from.clone(), to: send.to.clone() };
            nth > 0 && self.of_pair(&pair).count() + nth as usize > send.max_backlog as usize
        };
        effects.counted_sends().position(is_too_many).map(Written::Backlog)
    }

    pub fn cancel_timers(&mut self, from: &ObjectId, is_meant: impl Fn(Option<&Arc<str>>) -> bool) {
        self.0.retain(|it| !(it.sent.is_timer && it.waiting.pair.from == *from && is_meant(it.sent.name.as_ref())));
    }

    pub fn apply(&mut self, shard: u32, from: &ObjectId, effects: &Effects) {
        self.0.retain(|it| !effects.consumes.contains(&it.sent.id));
        self.cancel_timers(from, |name| effects.ended_timers().any(|ended| Some(ended) == name));
        for sent in effects.sends.iter().cloned() {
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
            self.0.push(Stored { sent, waiting, marks: 0 });
        }
    }

    fn read(&self, MessageRead { id, max_bytes }: MessageRead) -> Option<Message> {
        let Stored { sent, waiting, marks } = self.0.iter().find(|it| it.sent.id == id)?;
        let NewMessage { method, args, due, is_timer, name, trace, .. } = sent.clone();
        let args = if args.len() <= max_bytes { Ok(args) } else { Err(args.len()) };
        Some(Message { pair: waiting.pair.clone(), method, args, due, is_timer, name, trace, marks: *marks })
    }

    fn note(&mut self, id: MessageId, note: &Note) -> bool {
        let Some(at) = self.0.iter().position(|it| it.sent.id == id) else { return false };
        let Stored { waiting, marks, .. } = &mut self.0[at];
        match note {
            Note::Postpone { until, failures, error } => {
                (waiting.retry_at, waiting.failures) = (Some(*until), *failures);
                waiting.error = error.clone().or(waiting.error.take());
            }
            Note::Marks(count) => *marks = *count,
            Note::Retry(most) => (waiting.retry_at, *marks) = (Some(waiting.due), *most.min(marks)),
            Note::Discard => drop(self.0.remove(at)),
        }
        true
    }
}

impl MemoryObjectStore {
    /// Every message and timer that is stored, in the order in which they were sent.
    pub fn waiting_messages(&self) -> Vec<Waiting> {
        let state = self.state();
        state.namespaces.values().flat_map(|it| &it.effects.messages.0).map(|it| it.waiting.clone()).collect()
    }

    fn with_messages<T>(&self, namespace: &str, work: impl FnOnce(&mut Messages) -> T) -> Result<T, Error> {
        self.within(namespace, |it| work(&mut it.effects.messages))
    }
}

#[async_trait]
impl MessageStore for MemoryObjectStore {
    async fn timed(&self, namespace: &str, reads: &[TimedRead]) -> Result<Vec<Waiting>, Error> {
        let timed = |all: &Messages, TimedRead { shard, times, only, limit }: &TimedRead| {
            let is_timed = |it: &Waiting| it.pair.shard == *shard && (it.is_timer || it.retry_at.is_some());
            let is_meant = |it: &Waiting| times.contains(&it.time()) && only.iter().all(|only| it.routine() == *only);
            all.first(|it| is_timed(it) && is_meant(it), Waiting::time, *limit)
        };
        self.with_messages(namespace, |all| reads.iter().flat_map(|read| timed(all, read)).collect())
    }

    async fn pairs(&self, namespace: &str, shards: &[(u32, Option<Pair>)], limit: u32) -> Result<Vec<Pair>, Error> {
        self.with_messages(namespace, |all| {
            let pairs = BTreeSet::from_iter(all.0.iter().filter(|it| !it.sent.is_timer).map(|it| &it.waiting.pair));
            let of_shard = |(shard, after): &(u32, Option<Pair>)| {
                let later = pairs.iter().filter(|it| it.shard == *shard && Some(**it) > after.as_ref());
                Vec::from_iter(later.take(limit as usize).map(|it| (*it).clone()))
            };
            shards.iter().flat_map(of_shard).collect()
        })
    }

    async fn first_messages(&self, namespace: &str, pairs: &[&Pair]) -> Result<Vec<Option<Waiting>>, Error> {
        let first = |all: &Messages, pair| all.of_pair(pair).next().map(|it| all.with_backlog(it));
        self.with_messages(namespace, |all| pairs.iter().map(|pair| first(all, pair)).collect())
    }

    async fn successors(&self, namespace: &str, firsts: &[&(MessageId, u32)]) -> Result<Vec<Vec<MessageId>>, Error> {
        let next = |all: &Messages, &(id, most): &(MessageId, u32)| {
            let pair = all.0.iter().find(|it| it.waiting.id == id).map(|it| &it.waiting.pair);
            let ids = pair.into_iter().flat_map(|pair| all.of_pair(pair)).map(|it| it.id);
            Vec::from_iter(ids.skip_while(|it| *it != id).skip(1).take(most as usize))
        };
        self.with_messages(namespace, |all| firsts.iter().map(|first| next(all, first)).collect())
    }

    async fn failing(&self, namespace: &str, shards: &[u32], limit: u32) -> Result<Vec<Waiting>, Error> {
        let is_failing = |it: &Waiting| it.failures > 0 && shards.contains(&it.pair.shard);
        self.with_messages(namespace, |all| all.first(is_failing, |it| it.due, limit))
    }

    async fn paused(
        &self,
        namespace: &str,
        shards: &[u32],
        routine: &Routine,
        limit: u32,
    ) -> Result<Vec<MessageId>, Error> {
        let failing = self.failing(namespace, shards, u32::MAX).await?.into_iter();
        let paused = failing.filter(|it| it.routine() == *routine && it.retry_at != Some(it.due));
        Ok(paused.map(|it| it.id).take(limit as usize).collect())
    }

    async fn messages(&self, namespace: &str, reads: &[&MessageRead]) -> Result<Vec<Option<Message>>, Error> {
        self.with_messages(namespace, |all| reads.iter().map(|read| all.read(**read)).collect())
    }

    async fn note(&self, namespace: &str, notes: &[&(MessageId, Note)]) -> Result<Vec<bool>, Error> {
        self.with_messages(namespace, |all| notes.iter().map(|(id, note)| all.note(*id, note)).collect())
    }
}
