//! Quotas at the leader: its rules with scripted reports, and sharing out with real accounts.

mod fleet;
mod overruns;
mod properties;
mod reservations;
mod rules;
mod sharing;

use super::world::{World, settings};
use leasehold_model::ManagerId;
use leasehold_model::leader::{Event, Reply};
use leasehold_model::quota::{Definition, Limit, QuotaChange, ResourceName, ResourceStatus, WhenExhausted};
use std::sync::Arc;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const MILLI: Duration = Duration::from_millis(1);

fn name() -> ResourceName {
    ResourceName::new("api").unwrap()
}

fn waiting(limit: Limit) -> Definition {
    Definition { limit, when_exhausted: WhenExhausted::Wait }
}

fn rejecting(definition: Definition) -> Definition {
    Definition { when_exhausted: WhenExhausted::Reject, ..definition }
}

fn slots(slots: u64) -> Definition {
    waiting(Limit::Concurrency { slots, linger_ms: 0 })
}

fn capacity(amount: u64) -> Definition {
    waiting(Limit::Capacity { amount, renews: None })
}

fn rate(rate: &str, burst: u64) -> Definition {
    waiting(Limit::Rate { rate: rate.parse().unwrap(), burst })
}

impl World {
    /// Executors 1 to `executors`, and the resource [`name`].
    fn with_quota(definition: Definition, executors: u128) -> Self {
        let mut world = Self::new(1);
        world.settle(&Vec::from_iter(1..=executors));
        world.define(definition);
        world
    }

    fn change(&mut self, change: QuotaChange) -> Reply {
        let request = self.request();
        self.step(Event::Quota(request, change));
        self.be_prompt();
        self.replies[&request].clone()
    }

    fn define(&mut self, definition: Definition) {
        assert_eq!(self.change(QuotaChange::Set(name(), definition)), Reply::Done);
    }

    fn quota(&self) -> ResourceStatus {
        self.core.explain_quota(self.now, &name()).unwrap()
    }

    /// Another leader reads the records from their stored form.
    fn fail_over(&mut self) {
        let loaded = (*self.stored).clone().with_records(self.stored.stored_records()).unwrap();
        let manager = ManagerId::from_u128(self.core.manager().0.as_u128() + 1);
        *self = Self::take_over(Arc::new(loaded), settings(), manager, self.now);
    }
}
