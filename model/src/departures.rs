//! Planned departures of executors: drains that end with a process, and names that left on purpose.
//!
//! A *life* is one registration of an executor. An operator's drain applies to a name, and passes on to its next life.
//! A [`LifeDrain`] marks a drain that ends with the current life instead. A name that has left on purpose is marked as
//! [`Forgotten`], so that it is not reported as missing.
//!
//! Both are stored as records, so they survive a change of leader.

use crate::command::Outcome;
use crate::error::Refusal;
use crate::ids::{ExecutorId, ExecutorName, InvalidValue, Revision};
use crate::records::{Record, RecordKey};
use crate::state::ClusterState;
use serde::{Deserialize, Serialize};

/// The most forgotten names that are kept. Beyond that, the oldest is dropped.
const MAX_FORGOTTEN: usize = 1024;

/// Marks a drain that ends with this life. The next life of the same name does not inherit it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LifeDrain {}

impl Record for LifeDrain {
    type Key = ExecutorId;
    const TABLE: &'static str = "life_drains";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

/// A name whose departures up to `revision` were on purpose.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Forgotten {
    revision: Revision,
}

impl Record for Forgotten {
    type Key = ExecutorName;
    const TABLE: &'static str = "forgotten";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl RecordKey for ExecutorName {
    fn to_text(&self) -> String {
        self.to_string()
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl ClusterState {
    /// Whether the next life under `name` starts drained.
    pub(crate) fn inherits_drain(&self, name: &ExecutorName) -> bool {
        self.named(name).is_some_and(|(id, row)| row.draining && !self.records.life_drains.contains_key(&id))
    }

    /// Drops the [`LifeDrain`] of each life that is no longer registered. An older manager leaves those behind.
    pub(crate) fn prune_life_drains(&mut self) {
        for (id, _) in self.records.life_drains.clone().iter().filter(|(id, _)| !self.executors.contains(**id)) {
            self.records.life_drains.remove(id);
        }
    }

    /// Whether the departure of `name` in the commit `left` was on purpose.
    pub(crate) fn is_forgotten(&self, name: &ExecutorName, left: Revision) -> bool {
        self.records.forgotten.get(name).is_some_and(|forgotten| left <= forgotten.revision)
    }

    /// Records that `name` left on purpose.
    ///
    /// Refused while the name is registered. Forgetting must not end a lease, because an executor that seems to be gone
    /// may still serve its shards.
    pub(crate) fn forget(&mut self, name: &ExecutorName, revision: Revision) -> Result<Outcome, Refusal> {
        if self.named(name).is_some() {
            let accepted = "an executor that has left; this one is registered: stop it, or wait until its lease ends";
            return Err(Refusal::InvalidField(InvalidValue::new("name", name, accepted)));
        }

        let names = &mut self.records.forgotten;
        names.insert(name.clone(), Forgotten { revision });
        if names.len() > MAX_FORGOTTEN
            && let Some(oldest) = names.iter().min_by_key(|(_, it)| it.revision).map(|(name, _)| name.clone())
        {
            names.remove(&oldest);
        }
        Ok(Outcome::Changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ShardCount;

    #[test]
    fn the_oldest_forgotten_name_makes_room() {
        let mut state = ClusterState::empty("test".parse().unwrap(), ShardCount::new(1).unwrap());
        let name = |number: u64| ExecutorName::new(format!("e{number}")).unwrap();
        for number in (5..).take(MAX_FORGOTTEN + 1) {
            assert!(state.forget(&name(number), Revision(number)).is_ok());
        }
        assert_eq!([5, 6].map(|number| state.is_forgotten(&name(number), Revision(number))), [false, true]);
    }
}
