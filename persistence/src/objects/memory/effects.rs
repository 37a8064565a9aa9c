//! The effects of commits in memory.

use super::MemoryObjectStore;
use super::messages::Messages;
use crate::objects::effects::{Effects, Expiry, Receipt};
use crate::objects::entries::{Collection, Entry, EntryStore, Page, PageRead, Place};
use crate::objects::inbox::Received;
use crate::objects::messages::MessageRead;
use crate::objects::outputs::{self, OutputStatus, OutputStore};
use crate::objects::tasks::{Swapped, TaskRead, TaskSwap};
use crate::objects::{Commit, Error, ObjectId, Written};
use async_trait::async_trait;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

#[derive(Default)]
struct Life {
    id: Receipt,
    entries: BTreeMap<Collection, BTreeMap<Place, (Receipt, Arc<str>)>>,
}

/// The effects of one namespace. Unlike in a database, the end of a life removes its entries and timers at once.
#[derive(Default)]
pub(super) struct Tables {
    lives: BTreeMap<ObjectId, Life>,
    pub messages: Messages,
    /// By object and id: the outcome, and the milliseconds until it expires.
    pub outcomes: BTreeMap<(ObjectId, Arc<str>), (Arc<str>, i64)>,
    pub inbox: BTreeSet<Received>,
    pub secret: Option<String>,
}

fn kept_ms(expiry: Expiry) -> i64 {
    let now = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis());
    match expiry {
        Expiry::At(at) => at.saturating_sub(now.try_into().unwrap_or(i64::MAX)),
        Expiry::After(kept) => kept,
    }
}

impl Tables {
    pub fn age_outcomes(&mut self, by_ms: i64) {
        for (_, left_ms) in self.outcomes.values_mut() {
            *left_ms = left_ms.saturating_sub(by_ms);
        }
        // The status of a task's output is stored as an outcome too. Keep it when it expires, because only
        // `sweep_outputs` may remove it.
        self.outcomes.retain(|(_, id), (_, left)| *left > 0 || id.starts_with(outputs::STATUS_PREFIX));
    }

    pub fn swap_task(&mut self, swap: &TaskSwap) -> Swapped {
        let task = self.messages.task(TaskRead(MessageRead { id: swap.id, max_bytes: 0 }));
        let swapped = self.messages.swap(swap);
        if let (Swapped::Applied, Some(task), Some(status)) = (swapped, task, &swap.output) {
            self.outcomes
                .insert((task.timer.pair.to, outputs::status_id(swap.id)), (status.text(), status.first_check_ms()));
        }
        swapped
    }

    fn sweep_outputs(&mut self, now: i64) {
        self.outcomes.retain(|(object, id), (text, left)| {
            let task = id.strip_prefix(outputs::STATUS_PREFIX).and_then(|it| it.parse().ok());
            let Some(task) = task else { return true };
            if *left > 0 {
                return true;
            }
            let Some(Life { entries, .. }) = self.lives.get_mut(object) else { return false };

            let mut status = OutputStatus::read(text);
            let items = outputs::items(task);
            let has_task = self.messages.task(TaskRead(MessageRead { id: task, max_bytes: 0 })).is_some();
            if let Some(after) = status.check(has_task, entries.contains_key(&items), now) {
                *text = status.text();
                *left = after;
                return true;
            }

            entries.remove(&items);
            entries.entry(outputs::names()).or_default().retain(|_, (_, named)| named.parse() != Ok(task));
            false
        });
    }

    /// Why the effects of a commit may not be stored, if there is a reason.
    pub fn refusal(&self, shard: u32, Commit { id, effects, .. }: &Commit) -> Option<Written> {
        let effects = effects.as_deref()?;
        if effects.stored_outcomes().any(|it| self.outcomes.contains_key(&(id.clone(), it.id))) {
            return Some(Written::Conflict);
        }
        if effects.outcomes.iter().any(|it| kept_ms(it.expiry) < 0) {
            return Some(Written::Expired);
        }
        if effects.receives.iter().any(|it| self.inbox.contains(it)) {
            return Some(Written::Conflict);
        }
        self.messages.refusal(shard, id, effects)
    }

    pub fn apply(&mut self, shard: u32, Commit { id, change, effects, .. }: &Commit) {
        if change.ends_life() {
            self.lives.remove(id);
            self.messages.cancel_timers(id);
        }

        let Some(effects) = effects.as_deref() else { return };
        if effects.needs_life() {
            let life = self.lives.entry(id.clone()).or_insert_with(|| Life { id: effects.receipt, ..Life::default() });
            life.apply(effects);
        }
        self.inbox.extend(effects.receives.iter().map(|it| **it));
        self.messages.apply(shard, id, effects);
        for stored in effects.stored_outcomes() {
            self.outcomes.insert((id.clone(), stored.id), (stored.outcome, kept_ms(stored.expiry)));
        }
    }
}

impl Life {
    fn apply(&mut self, effects: &Effects) {
        for changed in &effects.entries {
            let entries = self.entries.entry(changed.of.clone()).or_default();
            for (place, value) in &changed.changes {
                let receipt = entries.remove(place).map_or(effects.receipt, |(receipt, _)| receipt);
                if let Some(value) = value {
                    entries.insert(place.clone(), (receipt, Arc::clone(value)));
                }
            }
        }
    }

    fn read(&self, PageRead { of, places, reverse, limit, max_bytes, .. }: &PageRead) -> Vec<Entry> {
        let Some(entries) = self.entries.get(of) else { return Vec::new() };
        if places.is_empty() {
            return Vec::new();
        }

        let mut range = entries.range(places.clone());
        let mut page = Vec::new();
        let mut total_bytes = 0;
        for _ in 0..*limit {
            let next = if *reverse { range.next_back() } else { range.next() };
            let Some((place, (receipt, value))) = next else { break };
            let bytes = value.len();
            total_bytes += bytes;
            let value = if total_bytes <= *max_bytes { Some(Arc::clone(value)) } else { None };
            page.push(Entry { place: place.clone(), receipt: *receipt, bytes, value });
        }
        page
    }
}

#[async_trait]
impl EntryStore for MemoryObjectStore {
    async fn pages(&self, namespace: &str, reads: &[&PageRead]) -> Result<Vec<Option<Page>>, Error> {
        self.state().pages_read += reads.len();
        self.within(namespace, |stored| {
            let page = |read: &PageRead| {
                if !read.fence.is_confirmed_by(stored.fences.get(&read.fence.shard)) {
                    return None;
                }
                let Some(life) = stored.effects.lives.get(&read.id) else { return Some(Page::default()) };
                let last = stored.objects.get(&read.id).and_then(|object| object.row.logs.get(&read.of.name));
                Some(Page { life: life.id, last: last.copied().unwrap_or(0), entries: life.read(read) })
            };
            reads.iter().copied().map(page).collect()
        })
    }

    /// Does nothing, because deleting an object removes its entries and timers at once.
    async fn remove_ended_lives(&self, _: u32) -> Result<bool, Error> {
        Ok(false)
    }

    async fn first_ended_life(&self, _: Receipt) -> Result<Option<Receipt>, Error> {
        Ok(None)
    }
}

#[async_trait]
impl OutputStore for MemoryObjectStore {
    async fn sweep_outputs(&self, now: i64, _: u32) -> Result<bool, Error> {
        self.state().namespaces.values_mut().for_each(|it| it.effects.sweep_outputs(now));
        Ok(false)
    }
}
