//! What one commit writes: the changes of a turn, or of the plain methods that share it (M5).

use super::draft::{Draft, TooMuch};
use leasehold_objects_storage::{Change, Row};

pub(crate) struct Changes {
    pub change: Change,
    /// Also if it was set to the time that it had.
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

    /// What the next method would see, if these were made to `committed`.
    pub fn applied_to(&self, committed: &Row) -> Row {
        let mut row = self.change.applied_to(committed);
        row.logs.extend(self.draft.logs());
        row
    }

    /// Takes in the changes of the next turn, or nothing. No turn may follow one that deletes.
    pub fn add(&mut self, later: Self, committed: &Row) -> Result<(), TooMuch> {
        self.draft.add(later.draft)?;
        self.is_alarm_set |= later.is_alarm_set;
        match later.change {
            Change::Save { state, alarm } => {
                let (state, alarm) = (state.or_else(|| self.change.state().cloned()), alarm.or(self.change.alarm()));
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
