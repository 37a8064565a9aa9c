//! Crash marks in memory.

use super::{MemoryObjectStore, Namespace};
use crate::objects::Error;
use crate::objects::marks::{Cursor, Entry, MAX_SURVEYED, MarkStore, MarkWrite, Marked, Scope, Survey, Work};
use crate::objects::messages::Routine;
use async_trait::async_trait;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What is stored for each scope, by sort of work, kind and shard.
pub(super) type Scopes = BTreeMap<(Work, Arc<str>, u32), Stored>;

#[derive(Default)]
pub(super) struct Stored {
    is_begun: bool,
    /// Each watched key, with the number of its marks.
    marks: BTreeMap<Arc<str>, u32>,
}

impl Namespace {
    fn scope(&mut self, Scope { fence, work, kind }: &Scope) -> &mut Stored {
        self.marks.entry((*work, kind.clone(), fence.shard)).or_default()
    }

    fn survey(&mut self, scope: &Scope) -> Survey {
        let Stored { is_begun, marks: watched } = self.scope(scope);
        let marked = watched.iter().filter(|(_, count)| **count > 0);
        let mut marks = Vec::from_iter(marked.map(|(key, count)| (key.clone(), *count)));
        marks.sort_by_key(|(_, count)| Reverse(*count));
        marks.truncate(MAX_SURVEYED as usize);
        Survey { is_begun: *is_begun, is_watched: !watched.is_empty(), marks }
    }

    fn write_mark(&mut self, write: &MarkWrite) -> Marked {
        let (scope, entry) = write;
        if !scope.fence.is_confirmed_by(self.fences.get(&scope.fence.shard)) {
            return Marked::OtherFence;
        }

        let stored = self.scope(scope);
        match entry {
            Entry::Begin => stored.is_begun = true,
            Entry::End => stored.is_begun = false,
            Entry::Forget(key) => drop(stored.marks.remove(key)),
            Entry::Mark(key, marks) => match stored.marks.get_mut(key) {
                Some(stored) => *stored = *marks,
                None => return Marked::NotWatched,
            },
        }
        Marked::Applied
    }
}

#[async_trait]
impl MarkStore for MemoryObjectStore {
    async fn survey(&self, namespace: &str, scopes: &[&Scope]) -> Result<Vec<Survey>, Error> {
        self.within(namespace, |it| scopes.iter().map(|scope| it.survey(scope)).collect())
    }

    /// Watches all alarms in the first page.
    async fn watch_alarms(
        &self,
        namespace: &str,
        scope: &Scope,
        _: Option<&Cursor>,
        _: u32,
    ) -> Result<Option<Cursor>, Error> {
        self.within(namespace, |stored| {
            for alarm in stored.alarms(&scope.kind, scope.fence.shard, u32::MAX) {
                stored.scope(scope).marks.entry(alarm.key).or_default();
            }
            None
        })
    }

    async fn write_marks(&self, namespace: &str, writes: &[&MarkWrite]) -> Result<Vec<Marked>, Error> {
        self.within(namespace, |it| writes.iter().map(|write| it.write_mark(write)).collect())
    }

    /// Does nothing, because marks do not expire in this store.
    async fn remove_expired_marks(&self, _: u32, _: u32) -> Result<u64, Error> {
        Ok(0)
    }

    async fn breakers(&self, namespace: &str) -> Result<Vec<(Routine, String)>, Error> {
        self.within(namespace, |it| Vec::from_iter(it.breakers.clone()))
    }

    async fn swap_breaker(
        &self,
        namespace: &str,
        routine: &Routine,
        old: Option<&str>,
        new: &str,
    ) -> Result<bool, Error> {
        self.within(namespace, |stored| {
            let is_unchanged = stored.breakers.get(routine).is_none_or(|state| Some(state.as_str()) == old);
            if is_unchanged {
                stored.breakers.insert(routine.clone(), new.to_owned());
            }
            is_unchanged
        })
    }
}
