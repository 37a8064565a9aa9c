//! What a pool reads: the committed rows of its resource, and the time.

use crate::ids::ExecutorId;
use crate::leader::millis;
use crate::quota::{Holding, Kind, Resource, ResourceName, WhenExhausted};
use crate::state::ClusterState;
use crate::time::Tick;
use std::time::Duration;

/// One committed resource at one instant.
pub(super) struct Context<'a> {
    pub now: Tick,
    pub lease: Duration,
    pub state: &'a ClusterState,
    pub name: &'a ResourceName,
    pub resource: &'a Resource,
    pub utc_ms: i64,
}

impl Context<'_> {
    pub fn holding(&self, executor: ExecutorId) -> Holding {
        self.state.quotas().holding(self.name, executor).copied().unwrap_or_default()
    }

    /// Whether `executor` still gets grants. A superseded executor does not.
    pub fn can_hear(&self, executor: ExecutorId) -> bool {
        self.state.executor(executor).is_some_and(|row| !row.superseded)
    }

    /// What the open reservations of callers take of the limit.
    pub fn reserved(&self) -> u64 {
        self.state.quotas().reservations.amount(self.name)
    }

    /// How much counts against the limit while `available` is left. If the resource is overdrawn, the result is above
    /// the limit.
    pub fn used(&self, available: u64) -> u64 {
        let used = self.resource.limit().saturating_sub(available);
        if available == 0 { used.max(self.state.quotas().out(self.name)) } else { used }
    }

    pub fn rejects(&self) -> bool {
        self.resource.definition.when_exhausted == WhenExhausted::Reject
    }

    pub fn has_slots(&self) -> bool {
        self.resource.definition.limit.kind() == Kind::Concurrency
    }

    /// The end of the period that contains the present time, in Unix milliseconds.
    pub fn calendar_end(&self) -> Option<i64> {
        self.resource.definition.limit.renews().map(|renews| renews.period_end(self.utc_ms))
    }

    /// The time left in the stored period of a renewing capacity.
    pub fn period_left(&self) -> Option<Duration> {
        let stored = self.resource.period_ends_ms?;
        let calendar = self.calendar_end()?;

        // If the stored end is later than even the end of the next period, a clock that was ahead has written it. Then
        // use the end of the present period by this leader's clock.
        let too_far = stored > self.resource.definition.limit.renews()?.period_end(calendar);
        let left = if too_far { calendar } else { stored }.saturating_sub(self.utc_ms);
        Some(Duration::from_millis(u64::try_from(left).unwrap_or(0)))
    }

    /// For how long a refusal is put off while another executor is asked to give something back.
    pub fn patience(&self) -> Duration {
        (self.lease / 3).min(Duration::from_secs(1))
    }

    /// How long an executor waits for the leader's hint to renew, before it renews without one.
    pub fn ask_again(&self) -> Duration {
        self.patience() / 4
    }
}

/// The times that a [`Context`] is made of.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Times {
    pub lease: Duration,
    /// The last reading of the UTC clock, in Unix milliseconds.
    pub utc_read_ms: i64,
    /// When that reading was taken.
    pub utc_read_at: Tick,
}

impl Times {
    pub fn utc_ms(self, now: Tick) -> i64 {
        self.utc_read_ms.saturating_add_unsigned(millis(now.since(self.utc_read_at)))
    }

    pub fn context<'a>(self, now: Tick, state: &'a ClusterState, name: &'a ResourceName) -> Context<'a> {
        let resource = state.quotas().resource(name).expect("a pool has a committed resource");
        Context { now, lease: self.lease, state, name, resource, utc_ms: self.utc_ms(now) }
    }
}
