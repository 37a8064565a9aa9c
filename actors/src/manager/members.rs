//! Builds routing tables, their differences and presence reports from the leader's published state.

use crate::clock::SharedClock;
use leasehold_model::ExecutorName;
use leasehold_model::leader::Published;
use leasehold_model::membership::{Calendar, PresenceReport, Routing};
use leasehold_model::routing::Difference;
use std::sync::Arc;
use std::time::Duration;

/// Reads a published state on any thread, and stamps what it builds with the leader's time.
#[derive(Clone)]
pub struct MembersReader {
    clock: SharedClock,
    calendar: Calendar,
    grace: Duration,
}

impl MembersReader {
    /// `calendar` must be the leader's.
    pub fn new(clock: SharedClock, calendar: Calendar, grace: Duration) -> Self {
        Self { clock, calendar, grace }
    }

    pub fn routing(&self, published: &Published) -> Routing {
        let members = Arc::new(published.state.members().clone());
        Routing {
            table: published.table(),
            members,
            parked: published.state.parked().into(),
            reconnect_grace: self.grace,
            sent_at_ms: self.now_ms(),
        }
    }

    pub fn difference(&self, before: &Published, after: &Published) -> Difference {
        Difference::between(&before.state, &after.state, self.grace, self.now_ms())
    }

    pub fn presence(&self, published: &Published, name: ExecutorName) -> PresenceReport {
        published.state.members().presence(name, self.now_ms(), self.grace)
    }

    fn now_ms(&self) -> i64 {
        self.calendar.unix_ms(self.clock.now())
    }
}
