//! What is special about *followers*: executors that the leader never dials, such as library hosts.
//!
//! A follower opens a stream to the leader, and gets its sets of shards over that. The leader cannot probe a follower's
//! address either, so a follower that takes over a name shows that it is alive by asking twice.

use super::Leader;
use crate::error::Refusal;
use crate::follow::ExecutorKind;
use crate::ids::{ExecutorId, InvalidValue, LeaseKeyHash, Revision};
use crate::message::Push;
use crate::protocol::Registration;

impl Leader {
    /// How a registered executor gets its sets.
    #[must_use]
    pub fn kind_of(&self, executor: ExecutorId) -> Option<ExecutorKind> {
        self.records.get(executor).map(|record| record.kind)
    }

    /// The set that a new `FollowShards` stream begins with. Later ones come as [`super::Effect::Push`].
    ///
    /// # Errors
    /// If `executor` is not a registered follower, or `key_hash` is not that of its key.
    pub fn first_push(&self, executor: ExecutorId, key_hash: LeaseKeyHash) -> Result<Push, Refusal> {
        if self.over {
            return Err(Refusal::NotLeader { leader: None });
        }
        self.authenticated(executor, key_hash)?;
        if self.kind_of(executor) != Some(ExecutorKind::Follower) {
            let accepted = "the id of a follower; this executor gets its sets by AssignShards";
            return Err(Refusal::InvalidField(InvalidValue::new("executor_id", executor, accepted)));
        }
        Ok(Push { executor, key_hash, set: self.set_of(executor) })
    }

    /// Records that the set of `executor` at `revision` was sent on its stream.
    ///
    /// This is a method and not an event, because it has no effects, and the shell calls it while it performs effects.
    pub fn note_streamed(&mut self, executor: ExecutorId, revision: Revision) {
        self.planner.note_sent(executor, revision);
    }

    /// Makes a follower that asks for the name of `predecessor` show that it is alive.
    ///
    /// The late registration of a dead process must not displace its successor. So the first request is refused, and a
    /// live follower asks again with a higher report `number`. Duplicates of one request have the same number.
    pub(super) fn challenge(&mut self, registration: &Registration, predecessor: ExecutorId) -> Result<(), Refusal> {
        let id = registration.executor;
        let number = registration.report.number;
        if self.records.get(predecessor).is_some() && number > self.registrations.challenge(predecessor, id, number) {
            return Ok(());
        }
        let why = format!("executor {predecessor} has it; the next attempt takes it over");
        Err(Refusal::NameTaken { name: registration.name.to_string(), why })
    }
}
