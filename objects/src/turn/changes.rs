//! What one commit writes: the changes of one turn, or of several plain methods that share the commit.

use super::draft::{Draft, TooMuch};
use leasehold_objects_storage::{Change, Row};

pub(crate) struct Changes {
    pub change: Change,
    /// Whether a turn has set the alarm, even if to the time that it already had.
    pub is_alarm_set: bool,
    pub draft: Draft,
}

impl Changes {
    pub fn none() -> Self {
        Self { change: Change::Keep, is_alarm_set: false, draft: Draft::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.change == Change::Keep && self.draft.is_empty()
    }

    /// The row as the next method must see it: `committed` with these changes.
    pub fn applied_to(&self, committed: &Row) -> Row {
        let mut row = self.change.applied_to(committed);
        row.logs.extend(self.draft.logs());
        row
    }

    /// Adds the changes of the next turn, or fails and adds nothing. No turn may follow one that deletes the object.
    pub fn add(&mut self, later: Self, committed: &Row) -> Result<(), TooMuch> {
        self.draft.add(later.draft)?;
        self.is_alarm_set |= later.is_alarm_set;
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
            Change::Keep | Change::Output | Change::Postpone { .. } => {}
        }
        Ok(())
    }
}
