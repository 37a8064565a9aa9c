//! Followers: their streams, and how one takes over a name without being dialled.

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

    /// Notes that a stream has taken the set of `executor` at `revision`. This is no event, because it has no effects and
    /// happens while effects are performed.
    pub fn note_streamed(&mut self, executor: ExecutorId, revision: Revision) {
        self.planner.note_sent(executor, revision);
    }

    /// R35 for a follower that asks for the name of `predecessor`: it must show that it is alive.
    ///
    /// The late registration of a dead process must not displace its successor. So the first request is refused, and a live
    /// follower asks again with a higher report `number`. Copies of one request have the same number.
    pub(super) fn challenge(&mut self, registration: &Registration, predecessor: ExecutorId) -> Result<(), Refusal> {
        let (id, number) = (registration.executor, registration.report.number);
        if self.records.get(predecessor).is_some() && number > self.registrations.challenge(predecessor, id, number) {
            return Ok(());
        }
        let why = format!("executor {predecessor} has it; the next attempt takes it over");
        Err(Refusal::NameTaken { name: registration.name.to_string(), why })
    }
}
