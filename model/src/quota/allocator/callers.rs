//! The callers that reserve one resource at the leader: who waits, and when each reservation ends.
//!
//! In the resource's pool, all callers together count as one executor. A caller is answered only after its reservation
//! is stored.

mod line;

use super::{Actions, Context};
use crate::deadlines::Deadlines;
use crate::error::Refusal;
use crate::ids::InvalidValue;
use crate::leader::{Reply, RequestId, millis};
use crate::quota::account::invalid_field;
use crate::quota::account::{MAX_WAITING, QuotaError};
use crate::quota::ledger::{End, Reservation};
use crate::quota::{
    Demand, MAX_LISTED_RESERVATIONS, MAX_PATIENCE, NewReservation, ReservationCommand, ReservationId, ReservationKey,
    ReservationState, ReservationStatus, Shortage,
};
use crate::refusal::QuotaExhausted;
use crate::time::Tick;
use line::{Line, Waiter};
use std::time::Duration;

/// The most open reservations of one resource.
const MAX_OPEN: usize = 65_536;
/// The most ended reservations of one resource that are remembered.
const MAX_ENDED: usize = 16_384;
/// For how long an ended reservation is remembered.
const REMEMBER_FOR: Duration = Duration::from_hours(1);
/// Deleting the rows of ended reservations is delayed by this much, so that one write deletes many rows.
const FORGET_DELAY: Duration = Duration::from_mins(1);
/// The most reservations that one write opens, expires or forgets.
const BATCH: usize = 512;

/// What a pool's plan has for the callers.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Offer {
    /// What they may reserve now.
    pub amount: u64,
    /// Set if the resource is exhausted, so that no more units are expected soon.
    pub shortage: Option<Shortage>,
    /// When to plan again if somebody still waits.
    pub ask_again: Duration,
}

#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Callers {
    line: Line,
    /// The callers whose reservations are being stored by the write in flight.
    opening: Vec<Waiter>,
    /// The shortage as of the last plan in which somebody waited.
    shortage: Shortage,
    expiries: Deadlines<ReservationKey>,
    /// When each ended reservation may be forgotten.
    ended: Deadlines<ReservationKey>,
}

impl Callers {
    /// Restarts every stored ttl from now. This is for a new leader, and for one that was paused.
    pub fn restart_ttls(&mut self, context: &Context<'_>) {
        for (key, row) in context.state.quotas().reservations.of(context.name) {
            self.track(context.now, key, Some(row));
        }
    }

    /// Takes in a row that a commit has changed.
    pub fn track(&mut self, now: Tick, key: ReservationKey, row: Option<&Reservation>) {
        match row {
            Some(row @ Reservation { end: None, .. }) => {
                self.ended.remove(&key);
                self.expiries.extend(key, now.plus(row.ttl()));
            }
            Some(_) => {
                self.expiries.remove(&key);
                self.ended.set(key, now.plus(REMEMBER_FOR));
            }
            None => {
                self.expiries.remove(&key);
                self.ended.remove(&key);
            }
        }
    }

    /// Puts a request in line, or answers it at once.
    pub fn ask(
        &mut self,
        context: &Context<'_>,
        request: RequestId,
        wanted: NewReservation,
        waited: Duration,
        patience: Duration,
    ) -> Option<Reply> {
        if let Some(reply) = self.repeat(context, wanted) {
            return Some(reply);
        }

        let bounds = [
            ("calls waiting for", self.line.len(), MAX_WAITING),
            ("open reservations of", self.expiries.len() + self.opening.len() + self.line.len(), MAX_OPEN),
        ];
        if let Some((what, used, limit)) = bounds.into_iter().find(|(_, used, limit)| used >= limit) {
            let resource = format!("{what} quota {}", context.name);
            return Some(Reply::Refused(Refusal::Overloaded { resource, used: used as u64, limit: limit as u64 }));
        }

        let since = context.now.minus(waited);
        let until = context.now.plus(patience.min(MAX_PATIENCE));
        self.line.push(Waiter { request, wanted, since, until });
        None
    }

    /// The answer to a request whose key has a stored reservation.
    fn repeat(&self, context: &Context<'_>, wanted: NewReservation) -> Option<Reply> {
        let row = context.state.quotas().reservations.get(context.name, wanted.key)?;
        if row.amount != wanted.amount {
            let accepted = format!("{}, as in the first request with this idempotency key", row.amount);
            return Some(Reply::Refused(Refusal::InvalidField(InvalidValue::new("amount", wanted.amount, accepted))));
        }
        Some(Reply::Reservation(self.state(context, ReservationId { key: wanted.key, opened: row.opened })))
    }

    /// The committed state of a reservation.
    pub fn state(&self, context: &Context<'_>, id: ReservationId) -> ReservationState {
        let row = context.state.quotas().reservations.get(context.name, id.key).filter(|row| row.opened == id.opened);
        match row {
            Some(&Reservation { end: None, amount, .. }) => {
                let ttl = self.expiries.get(&id.key).map_or(Duration::ZERO, |end| end.since(context.now));
                ReservationState::Open { id, amount, ttl }
            }
            Some(&Reservation { end: Some(End::Closed { used }), .. }) => ReservationState::Closed { used },
            Some(Reservation { end: Some(End::Expired), .. }) | None => ReservationState::Gone,
        }
    }

    /// Postpones the expiry of an open reservation. This happens before the new ttl is stored, so that the leader does
    /// not expire the reservation during that write.
    pub fn extend(&mut self, context: &Context<'_>, id: ReservationId, ttl: Duration) {
        if matches!(self.state(context, id), ReservationState::Open { .. }) {
            self.expiries.extend(id.key, context.now.plus(ttl));
        }
    }

    /// The caller of a request has gone.
    pub fn withdraw(&mut self, request: RequestId) {
        self.line.remove(request);
    }

    pub fn demand(&self, now: Tick) -> Demand {
        self.line.demand(now)
    }

    /// Refuses the waiting callers whose amount is above the limit, or all of them if the resource was removed.
    pub fn refuse_invalid(&mut self, context: &Context<'_>, actions: &mut Actions) {
        let resource = context.name.to_string();
        let limit = context.resource.definition.limit;
        let most = if context.resource.removed { 0 } else { limit.largest_reservation() };
        for waiter in self.line.take_above(most) {
            let error = if context.resource.removed {
                QuotaError::Removed { resource: resource.clone() }
            } else {
                QuotaError::TooLarge { resource: resource.clone(), amount: waiter.wanted.amount, limit: most }
            };
            let refusal = Refusal::InvalidField(invalid_field(&error, Some(limit.kind())));
            actions.replies.push((waiter.request, Reply::Refused(refusal)));
        }
    }

    /// Refuses the waiting callers whose time to wait has run out.
    pub fn refuse_due(&mut self, context: &Context<'_>, actions: &mut Actions) {
        for waiter in self.line.take_due(context.now) {
            actions.replies.push((waiter.request, self.exhausted(context, waiter.wanted, true)));
        }
        actions.wake_at(self.line.next_deadline());
    }

    fn exhausted(&self, context: &Context<'_>, wanted: NewReservation, waited: bool) -> Reply {
        // Another request with its key may have been served while it waited.
        if let Some(reply) = self.repeat(context, wanted) {
            return reply;
        }

        let used = context.used(self.shortage.available);
        let limit = context.resource.limit();
        let retry_after = self.shortage.retry_after(context.resource.definition.limit.kind(), wanted.amount);
        Reply::Refused(QuotaExhausted::new(context.name.to_string(), (used, limit), retry_after, waited).into())
    }

    /// Serves the waiters that `offer` covers. In reject mode, it refuses those that the offer rules out. Returns the
    /// reservations to store.
    pub fn serve(&mut self, context: &Context<'_>, offer: Offer, actions: &mut Actions) -> Vec<NewReservation> {
        if self.line.len() == 0 {
            return Vec::new();
        }
        self.shortage = offer.shortage.unwrap_or(Shortage::BRIEF);
        self.opening = self.line.take_fitting(offer.amount, BATCH);

        // If this write is full, refuse nobody: the next write may serve them.
        if let Some(shortage) = offer.shortage
            && context.rejects()
            && self.opening.len() < BATCH
        {
            for waiter in self.line.take_above(shortage.available) {
                actions.replies.push((waiter.request, self.exhausted(context, waiter.wanted, false)));
            }
        }

        if self.line.len() > 0 {
            actions.wake_at(context.now.plus(offer.ask_again));
        }
        self.opening.iter().map(|waiter| waiter.wanted).collect()
    }

    /// Expires what is due and forgets what is old.
    pub fn clean_up(&self, now: Tick, actions: &mut Actions) -> impl Iterator<Item = ReservationCommand> + use<> {
        let expired: Vec<_> = self.expiries.due(now).take(BATCH).copied().collect();
        let forget_at = self.ended.earliest().plus(FORGET_DELAY);
        let surplus = if self.ended.len() > MAX_ENDED { BATCH } else { 0 };
        let old = if forget_at <= now { self.ended.due(now).take(BATCH).count() } else { 0 };
        let forgotten: Vec<_> = self.ended.iter().take(old.max(surplus)).map(|(_, key)| *key).collect();

        // What is due already needs no timer. It causes a write, and the end of that write brings the next plan.
        for at in [self.expiries.earliest(), forget_at] {
            if at > now {
                actions.wake_at(at);
            }
        }

        let expire = (!expired.is_empty()).then_some(ReservationCommand::Expire(expired));
        expire.into_iter().chain((!forgotten.is_empty()).then_some(ReservationCommand::Forget(forgotten)))
    }

    /// Answers the callers of the write that has ended. If the write succeeded without a caller's reservation, because
    /// the state had changed, that caller goes back in line.
    pub fn written(&mut self, context: &Context<'_>, failure: Option<&str>) -> Vec<(RequestId, Reply)> {
        let mut replies = Vec::new();
        for waiter in std::mem::take(&mut self.opening) {
            let refused = failure.map(|why| Reply::Refused(Refusal::StoreUnavailable { why: why.to_owned() }));
            match self.repeat(context, waiter.wanted).or(refused) {
                Some(reply) => replies.push((waiter.request, reply)),
                None => self.line.push(waiter),
            }
        }
        replies
    }

    /// Empties the line.
    pub fn take_waiting(&mut self) -> impl Iterator<Item = RequestId> + use<> {
        self.line.take_above(0).into_iter().map(|waiter| waiter.request)
    }

    /// Gives up on the write in flight.
    pub fn take_opening(&mut self) -> impl Iterator<Item = RequestId> + use<> {
        std::mem::take(&mut self.opening).into_iter().map(|waiter| waiter.request)
    }

    /// The open reservations that expire next.
    pub fn list(&self, context: &Context<'_>) -> Vec<ReservationStatus> {
        let status = |(end, key): (Tick, &ReservationKey)| {
            let row = context.state.quotas().reservations.get(context.name, *key)?;
            let id = ReservationId { key: *key, opened: row.opened };
            Some(ReservationStatus { id, amount: row.amount, ttl_ms: millis(end.since(context.now)) })
        };
        self.expiries.iter().take(MAX_LISTED_RESERVATIONS).filter_map(status).collect()
    }
}
