//! Takes the requests of callers about their reservations, and answers them.

use super::{Allocator, Pool};
use crate::error::Refusal;
use crate::ids::InvalidValue;
use crate::leader::{Reply, RequestId};
use crate::quota::account::QuotaError;
use crate::quota::account::invalid_field;
use crate::quota::ledger::{End, Reservation};
use crate::quota::{
    QuotaCommand, ReservationAction, ReservationCommand, ReservationId, ReservationRequest, ReservationState,
    ResourceName,
};
use crate::state::ClusterState;
use crate::time::Tick;

/// What becomes of a caller's request.
pub(crate) enum Handling {
    /// It is in line, and a plan answers it.
    Waits,
    Reply(Reply),
    /// Store this, then answer with [`Allocator::reservation`].
    Commit(ReservationId, QuotaCommand),
}

const NOT_LEADER: Reply = Reply::Refused(Refusal::NotLeader { leader: None });

impl Allocator {
    pub fn ask(&mut self, now: Tick, state: &ClusterState, request: RequestId, asked: ReservationRequest) -> Handling {
        let ReservationRequest { resource: name, action } = asked;
        if self.stopping {
            return Handling::Reply(NOT_LEADER);
        }
        let Some(callers) = self.callers.get_mut(&name) else {
            return Handling::Reply(match action {
                // A new cluster has not stored its configuration yet.
                _ if self.configured.contains_key(&name) => NOT_LEADER,
                ReservationAction::Open { .. } => Reply::Refused(Refusal::InvalidField(self.unknown(&name))),
                ReservationAction::Extend(..) | ReservationAction::Close(..) => {
                    Reply::Reservation(ReservationState::Gone)
                }
            });
        };

        let context = self.times.context(now, state, &name);
        let (id, command) = match action {
            ReservationAction::Open { wanted, waited, patience } => {
                let reply = callers.ask(&context, request, wanted, waited, patience);
                self.dirty.insert(name);
                return reply.map_or(Handling::Waits, Handling::Reply);
            }
            ReservationAction::Extend(id, ttl) => {
                callers.extend(&context, id, ttl);
                (id, ReservationCommand::Extend(id, ttl))
            }
            ReservationAction::Close(id, used) => (id, ReservationCommand::Close(id, used)),
        };
        Handling::Commit(id, QuotaCommand::Reservations(name, command))
    }

    fn unknown(&self, name: &ResourceName) -> InvalidValue {
        let no_quotas = || QuotaError::NoQuotas { resource: name.to_string() };
        invalid_field(
            &self.catalog.as_ref().map_or_else(no_quotas, |(_, catalog)| catalog.unknown(name.as_str())),
            None,
        )
    }

    /// The committed state of a reservation.
    pub fn reservation(
        &self,
        now: Tick,
        state: &ClusterState,
        name: &ResourceName,
        id: ReservationId,
    ) -> ReservationState {
        let callers = self.callers.get(name);
        callers.map_or(ReservationState::Gone, |callers| callers.state(&self.times.context(now, state, name), id))
    }

    /// The caller of a request that may be waiting has gone.
    pub fn withdraw(&mut self, name: ResourceName, request: RequestId) {
        if let Some(callers) = self.callers.get_mut(&name) {
            callers.withdraw(request);
            self.dirty.insert(name);
        }
    }

    /// Restarts the ttls after the leader was paused. Callers could not extend them then, so they get as much time as
    /// from a new leader.
    pub fn restart_ttls(&mut self, now: Tick, state: &ClusterState) {
        for (name, callers) in &mut self.callers {
            callers.restart_ttls(&self.times.context(now, state, name));
            self.dirty.insert(name.clone());
        }
    }

    /// Takes in the reservations that a commit has changed.
    pub(super) fn adopt_reservations(&mut self, now: Tick, before: &ClusterState, state: &ClusterState) {
        let rows_before = &before.quotas().reservations.rows;
        for ((name, key), old, new) in state.quotas().reservations.rows.changes_since(rows_before) {
            let Some(callers) = self.callers.get_mut(name) else { continue };
            callers.track(now, *key, new);
            self.dirty.insert(name.clone());

            // When a reservation of a rate is closed, its unused tokens go back to the bucket, and an overrun becomes a
            // debt.
            if let Some(Reservation { end: None, .. }) = old
                && let Some(Pool::Rate(pool)) = self.pools.get_mut(name)
                && let Some(&Reservation { amount, end: Some(End::Closed { used }), .. }) = new
            {
                pool.bucket.add(now, amount.saturating_sub(used));
                pool.charge(now, used.saturating_sub(amount));
            }
        }
    }

    /// Answers all waiting callers with `NotLeader`, so that they ask the next leader.
    pub fn dismiss_waiting(&mut self) -> Vec<(RequestId, Reply)> {
        self.callers.values_mut().flat_map(|it| it.take_waiting()).map(|request| (request, NOT_LEADER)).collect()
    }

    /// The requests whose write has no known outcome when the leadership ends.
    pub fn abandon_opening(&mut self) -> Vec<RequestId> {
        self.callers.values_mut().flat_map(|it| it.take_opening()).collect()
    }
}
