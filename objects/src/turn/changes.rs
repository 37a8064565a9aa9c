//! What one commit writes: the changes of one turn, or of several plain methods that share the commit.

use super::Base;
use super::draft::{Draft, TooMuch};
use crate::Error;
use crate::live::{Changed, News, Part};
use leasehold_objects_storage::{Change, Row};
use std::collections::BTreeSet;

pub(crate) struct Changes {
    pub change: Change,
    /// Whether a turn has set the alarm, even if to the time that it already had.
    pub is_alarm_set: bool,
    /// Whether a turn has changed the state. Storing a new object's initial state does not count.
    pub is_state_changed: bool,
    /// Whether a turn has deleted the object, even if that had no row.
    pub is_deleted: bool,
    /// Whether a turn has also erased it. That needs a commit even if it had no row.
    pub is_erased: bool,
    /// The logs and maps that a turn has changed without publishing an event.
    pub unpublished: BTreeSet<Part>,
    pub draft: Draft,
}

impl Changes {
    pub fn none() -> Self {
        Self {
            change: Change::Keep,
            is_alarm_set: false,
            is_state_changed: false,
            is_deleted: false,
            is_erased: false,
            unpublished: BTreeSet::new(),
            draft: Draft::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.change == Change::Keep && self.draft.is_empty() && !self.is_erased
    }

    /// Adds the rows of each derived table, if these changes of one turn write the state.
    pub fn with_derived_rows(mut self, base: &Base) -> Result<Self, Error> {
        let Base { object, kind, .. } = base;
        let Some(state) = self.change.state() else { return Ok(self) };

        for table in &kind.codec.options.tables.derived {
            let rows = table.rows(&kind.codec, &object.id.key, state).map_err(|failure| failure.to_error())?;
            self.draft.set_derived(table.name(), rows).map_err(|why| object.invalid_rows(table.name(), why))?;
        }
        Ok(self)
    }

    /// Takes the events out, and says what the commit means for the object's live instance.
    pub fn take_news(&mut self) -> News {
        let mut parts = BTreeSet::from_iter(self.draft.collections().cloned().map(Part::Entries));
        if self.is_state_changed {
            parts.insert(Part::State);
        }
        let changed = Changed { parts, unpublished: std::mem::take(&mut self.unpublished) };
        News { events: self.draft.take_events(), changed, is_deleted: self.is_deleted }
    }

    /// The row as the next method must see it: `committed` with these changes.
    pub fn applied_to(&self, committed: &Row) -> Row {
        let mut row = self.change.applied_to(committed);
        row.logs.extend(self.draft.logs());
        row
    }

    /// Adds the changes of the next turn, or fails and adds nothing. No turn may follow one that deletes or erases
    /// the object.
    pub fn add(&mut self, later: Self, committed: &Row) -> Result<(), TooMuch> {
        self.draft.add(later.draft)?;
        self.is_alarm_set |= later.is_alarm_set;
        self.is_state_changed |= later.is_state_changed;
        self.is_deleted |= later.is_deleted;
        self.is_erased |= later.is_erased;
        self.unpublished.extend(later.unpublished);
        match later.change {
            Change::Save { state, alarm } => {
                let state = state.or_else(|| self.change.state().cloned());
                let alarm = alarm.or(self.change.alarm());
                self.change = Change::Save { state, alarm };
            }
            Change::Delete => {
                self.draft.keep_messages();
                self.change = if committed.version == 0 { Change::Keep } else { Change::Delete };
            }
            Change::Keep | Change::Replace { .. } | Change::Output | Change::Postpone { .. } => {}
        }
        Ok(())
    }
}
