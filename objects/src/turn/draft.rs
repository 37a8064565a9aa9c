//! Collects the entries, messages, timers, tasks and rows of turns until they are committed.
//!
//! Each addition is checked against the limits of one commit, so the call that exceeds a limit is the one that fails.

use crate::error::too_large;
use crate::limits::{MAX_DRAFT_BYTES, MAX_ENTRY_CHANGES, MAX_SENDS};
use crate::live::Part;
use crate::tables::row::RowsText;
use leasehold_objects_storage::entries::{Collection, EntryChanges, Place};
use leasehold_objects_storage::{self as storage, NewOutput, Outgoing};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The limit that an addition would exceed. The draft stays unchanged.
#[derive(Debug)]
pub(crate) enum TooMuch {
    Changes,
    Sends,
    Bytes,
}

impl fmt::Display for TooMuch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = match self {
            Self::Changes => format!("a turn may put or delete {MAX_ENTRY_CHANGES} entries at most"),
            Self::Sends => format!("a turn may have {MAX_SENDS} sends and cancels at most"),
            Self::Bytes => {
                format!("the entries, arguments and rows of a turn may have {} MiB at most", MAX_DRAFT_BYTES >> 20)
            }
        };
        f.write_str(&too_large(limit))
    }
}

#[derive(Default)]
pub(crate) struct Draft {
    entries: BTreeMap<Collection, EntryChanges>,
    /// Messages, and timers without a name.
    sends: Vec<Outgoing>,
    /// The timers and tasks that have a name. `None` stands for a cancel.
    timers: BTreeMap<Arc<str>, Option<Outgoing>>,
    /// Every name that was cancelled, even if it was set again later. The cancel must still be stored, because it also
    /// stops the `then` method of an earlier task with that name. Setting the name again does not.
    cancelled: BTreeSet<Arc<str>>,
    outputs: Vec<NewOutput>,
    /// The rows for the user's tables, by the name of their table. Each turn that has any has its own step.
    steps: Vec<BTreeMap<&'static str, RowsText>>,
    /// The events for the object's live instance. They are not stored.
    events: Vec<Arc<str>>,
    /// How many changes count towards [`MAX_ENTRY_CHANGES`].
    changes: usize,
    /// How many bytes count towards [`MAX_DRAFT_BYTES`].
    bytes: usize,
}

impl Draft {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.outputs.is_empty() && self.steps.is_empty() && self.count_sends() == 0
    }

    /// Whether it has entries, timers or tasks. Those can exist only while the object has a row.
    pub fn needs_row(&self) -> bool {
        !self.entries.is_empty()
            || !self.outputs.is_empty()
            || self.sends.iter().chain(self.timers.values().flatten()).any(|it| it.at.is_some())
    }

    pub fn entries(&self, of: &Collection) -> Option<&EntryChanges> {
        self.entries.get(of)
    }

    /// The last number of each log that it changes.
    pub fn logs(&self) -> impl Iterator<Item = (Arc<str>, u64)> {
        self.entries.values().filter(|it| it.of.is_log).map(|it| (it.of.name.clone(), it.last))
    }

    /// Puts or deletes an entry. `last` is the last number of a log afterwards.
    pub fn change(&mut self, of: &Collection, last: u64, place: Place, text: Option<Arc<str>>) -> Result<(), TooMuch> {
        let size = |text: &Option<Arc<str>>| place.as_key().map_or(0, str::len) + text.as_deref().map_or(0, str::len);
        let earlier = self.entries.get(of).and_then(|it| it.changes.get(&place)).map(size);
        let bytes_after = self.bytes - earlier.unwrap_or(0) + size(&text);
        self.make_room(earlier.is_none().into(), 0, bytes_after)?;

        let entries = self.entries_mut(of);
        entries.last = last;
        entries.changes.insert(place, text);
        Ok(())
    }

    pub fn send(&mut self, send: Outgoing) -> Result<(), TooMuch> {
        if let Some(name) = send.name.clone() {
            return self.set_timer(name, Some(send));
        }
        self.make_room(0, 1, self.bytes + send.args.len())?;
        self.sends.push(send);
        Ok(())
    }

    pub fn publish(&mut self, event: Arc<str>) -> Result<(), TooMuch> {
        self.make_room(0, 1, self.bytes + event.len())?;
        self.events.push(event);
        Ok(())
    }

    /// Adds an encoded row to those that this draft's one turn inserts into `table`.
    pub fn insert(&mut self, table: &'static str, row: &str) -> Result<(), TooMuch> {
        // The first row brings two brackets, and each further one a comma.
        let is_first = self.steps.last().is_none_or(|step| !step.contains_key(table));
        self.make_room(0, 0, self.bytes + row.len() + 1 + usize::from(is_first))?;
        self.own_step().entry(table).or_default().push(row);
        Ok(())
    }

    /// Sets the rows that this draft's one turn leaves in the derived `table`.
    pub fn set_derived(&mut self, table: &'static str, rows: RowsText) -> Result<(), TooMuch> {
        self.make_room(0, 0, self.bytes + rows.as_str().len())?;
        self.own_step().insert(table, rows);
        Ok(())
    }

    fn own_step(&mut self) -> &mut BTreeMap<&'static str, RowsText> {
        if self.steps.is_empty() {
            self.steps.push(BTreeMap::new());
        }
        &mut self.steps[0]
    }

    pub fn take_events(&mut self) -> Vec<Arc<str>> {
        std::mem::take(&mut self.events)
    }

    /// The logs and maps that it changes.
    pub fn collections(&self) -> impl Iterator<Item = &Collection> {
        self.entries.keys()
    }

    /// The same, unless it publishes an event.
    pub fn unpublished(&self) -> BTreeSet<Part> {
        if !self.events.is_empty() {
            return BTreeSet::new();
        }
        self.collections().cloned().map(Part::Entries).collect()
    }

    /// Adds a task and its output. The output stays even if the task is cancelled in this commit, so that its readers
    /// learn of the cancel.
    pub fn start_with_output(&mut self, task: Outgoing, output: NewOutput) -> Result<(), TooMuch> {
        // An output counts as two changes of entries.
        self.make_room(2, 0, self.bytes)?;
        if let Err(too_much) = self.send(task) {
            self.changes -= 2;
            return Err(too_much);
        }
        self.outputs.push(output);
        Ok(())
    }

    /// Sets the timer `name`, or cancels it with `None`.
    pub fn set_timer(&mut self, name: Arc<str>, timer: Option<Outgoing>) -> Result<(), TooMuch> {
        let size = |timer: &Option<Outgoing>| timer.as_ref().map_or(0, |it| it.args.len());
        let earlier = self.timers.get(&name).map(size);
        let bytes_after = self.bytes - earlier.unwrap_or(0) + size(&timer);
        self.make_room(0, earlier.is_none().into(), bytes_after)?;

        if timer.is_none() {
            self.cancelled.insert(name.clone());
        }
        self.timers.insert(name, timer);
        Ok(())
    }

    /// Adds the draft of the next turn, or fails and adds nothing.
    pub fn add(&mut self, later: Self) -> Result<(), TooMuch> {
        self.make_room(later.changes, later.count_sends(), self.bytes + later.bytes)?;
        for EntryChanges { of, last, changes } in later.entries.into_values() {
            let entries = self.entries_mut(&of);
            entries.last = last;
            entries.changes.extend(changes);
        }
        self.sends.extend(later.sends);
        self.timers.extend(later.timers);
        self.cancelled.extend(later.cancelled);
        self.outputs.extend(later.outputs);
        self.steps.extend(later.steps);
        self.events.extend(later.events);
        Ok(())
    }

    /// Drops everything but the messages, the events and the rows, which alone outlive a deleted object.
    pub fn keep_messages(&mut self) {
        let sends = Vec::from_iter(self.sends.drain(..).filter(|it| it.at.is_none()));
        let events = self.take_events();
        let steps = std::mem::take(&mut self.steps);

        let rows = steps.iter().flat_map(BTreeMap::values).map(RowsText::as_str);
        let texts = sends.iter().map(|it| &*it.args).chain(events.iter().map(|it| &**it)).chain(rows);
        *self = Self { bytes: texts.map(str::len).sum(), sends, events, steps, ..Self::default() };
    }

    pub fn into_stored(self) -> storage::Draft {
        let cancels = self.cancelled.into_iter().collect();
        let mut sends = self.sends;
        sends.extend(self.timers.into_values().flatten());

        let stored = |step: BTreeMap<&str, RowsText>| {
            step.into_iter().map(|(table, rows)| (table.into(), rows.as_str().into())).collect()
        };
        let rows = self.steps.into_iter().map(stored).collect();
        storage::Draft { entries: self.entries.into_values().collect(), sends, cancels, outputs: self.outputs, rows }
    }

    /// How many additions count towards [`MAX_SENDS`].
    fn count_sends(&self) -> usize {
        self.sends.len() + self.timers.len() + self.events.len()
    }

    fn entries_mut(&mut self, of: &Collection) -> &mut EntryChanges {
        let empty = || EntryChanges { of: of.clone(), last: 0, changes: BTreeMap::new() };
        self.entries.entry(of.clone()).or_insert_with(empty)
    }

    /// Checks that an addition stays within the limits, and counts it.
    fn make_room(&mut self, more_changes: usize, more_sends: usize, bytes_after: usize) -> Result<(), TooMuch> {
        if self.changes + more_changes > MAX_ENTRY_CHANGES {
            return Err(TooMuch::Changes);
        }
        if self.count_sends() + more_sends > MAX_SENDS {
            return Err(TooMuch::Sends);
        }
        if bytes_after > MAX_DRAFT_BYTES {
            return Err(TooMuch::Bytes);
        }

        self.changes += more_changes;
        self.bytes = bytes_after;
        Ok(())
    }
}
