//! The rows of messages in memory, with the indexes that a database has. So a test with many timers takes linear time.

use crate::objects::ObjectId;
use crate::objects::messages::{MessageId, NewMessage, Pair, StoreTime, Waiting};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) struct Stored {
    pub sent: NewMessage,
    pub waiting: Waiting,
    pub marks: u32,
    pub stored_at: StoreTime,
    /// The record of a task. The timer that carries an ended task's result keeps it.
    pub record: Option<Arc<str>>,
}

/// A row's place in the order of sending.
type Place = u64;

#[derive(Default)]
pub(super) struct Rows {
    all: BTreeMap<Place, Stored>,
    places: BTreeMap<MessageId, Place>,
    /// For each shard, its timers and postponed messages by time.
    times: BTreeMap<u32, BTreeSet<(i64, Place)>>,
    /// The timers, by sender and name.
    timers: BTreeSet<(ObjectId, Option<Arc<str>>, Place)>,
    /// The messages of each pair.
    pairs: BTreeMap<Pair, BTreeSet<Place>>,
    /// The rows that have failed, by the time at which they fell due.
    failing: BTreeSet<(i64, Place)>,
}

impl Rows {
    pub fn push(&mut self, row: Stored) {
        self.insert(self.all.last_key_value().map_or(0, |(last, _)| last + 1), row);
    }

    fn insert(&mut self, place: Place, row: Stored) {
        let Stored { sent, waiting, .. } = &row;
        if sent.is_timer {
            self.timers.insert((waiting.pair.from.clone(), sent.name.clone(), place));
        } else {
            self.pairs.entry(waiting.pair.clone()).or_default().insert(place);
        }
        if sent.is_timer || waiting.retry_at.is_some() {
            self.times.entry(waiting.pair.shard).or_default().insert((waiting.time(), place));
        }
        if waiting.failures > 0 {
            self.failing.insert((waiting.due, place));
        }

        self.places.insert(sent.id, place);
        self.all.insert(place, row);
    }

    pub fn remove(&mut self, id: MessageId) -> Option<Stored> {
        let place = self.places.remove(&id)?;
        let row = self.all.remove(&place)?;

        let Stored { sent, waiting, .. } = &row;
        self.timers.remove(&(waiting.pair.from.clone(), sent.name.clone(), place));
        if let Some(places) = self.pairs.get_mut(&waiting.pair) {
            places.remove(&place);
            if places.is_empty() {
                self.pairs.remove(&waiting.pair);
            }
        }
        self.times.entry(waiting.pair.shard).or_default().remove(&(waiting.time(), place));
        self.failing.remove(&(waiting.due, place));
        Some(row)
    }

    /// Changes a row, and keeps the indexes in step. Returns whether the row exists.
    pub fn update(&mut self, id: MessageId, change: impl FnOnce(&mut Stored)) -> bool {
        let Some(&place) = self.places.get(&id) else { return false };
        let Some(mut row) = self.remove(id) else { return false };
        change(&mut row);
        self.insert(place, row);
        true
    }

    pub fn get(&self, id: MessageId) -> Option<&Stored> {
        self.all.get(self.places.get(&id)?)
    }

    pub fn all(&self) -> impl Iterator<Item = &Stored> {
        self.all.values()
    }

    /// The rows whose id is `from` or higher, in the order of their ids.
    pub fn by_id(&self, from: MessageId) -> impl Iterator<Item = &Stored> {
        self.places.range(from..).map(|(_, place)| &self.all[place])
    }

    pub fn failing(&self) -> impl Iterator<Item = &Stored> {
        self.failing.iter().map(|(_, place)| &self.all[place])
    }

    /// The timers of `sender`: all, or those with this name.
    pub fn timers(&self, sender: &ObjectId, name: Option<&Arc<str>>) -> Vec<&Stored> {
        let later = self.timers.range((sender.clone(), name.cloned(), 0)..);
        let meant = later.take_while(|(from, own, _)| from == sender && (name.is_none() || own.as_ref() == name));
        meant.map(|(.., place)| &self.all[place]).collect()
    }

    pub fn timed(&self, shard: u32, from: i64) -> impl Iterator<Item = &Waiting> {
        let later = self.times.get(&shard).into_iter().flat_map(move |times| times.range((from, 0)..));
        later.map(|(_, place)| &self.all[place].waiting)
    }

    pub fn next_time(&self, from: i64) -> Option<i64> {
        self.times.keys().filter_map(|shard| self.timed(*shard, from).next()).map(Waiting::time).min()
    }

    pub fn pairs(&self) -> impl Iterator<Item = &Pair> {
        self.pairs.keys()
    }

    pub fn of_pair<'a>(&'a self, pair: &Pair) -> impl Iterator<Item = &'a Waiting> + use<'a> {
        self.pairs.get(pair).into_iter().flatten().map(|place| &self.all[place].waiting)
    }

    pub fn backlog(&self, pair: &Pair) -> usize {
        self.pairs.get(pair).map_or(0, BTreeSet::len)
    }
}
