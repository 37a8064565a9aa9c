//! The scenarios of quotas.

use super::action::Action::{self, CutOff, Deliver, Failover, Finish, Redefine, Renew, Reserve, Stop, Tick};
use super::action::Delivery::{AnswerDelayed, Doubled, Prompt};
use super::action::LastWrite;
use super::cluster::Cluster;
use crate::mark::Mark::{
    self, Deficit, Extended, Lingered, NextPeriod, QuotaShared, QuotaUsedUp, TookOver, WrittenOff,
};
use crate::search::{Explorable, Search};
use leasehold_model::quota::{Limit, Rate, Renews, TimeUnit, WhenExhausted};

/// One resource, and how it is explored.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    pub(super) text: &'static str,
    pub(super) limit: Limit,
    pub(super) when_exhausted: WhenExhausted,
    pub(super) witnessed: bool,
    /// What has happened after both executors registered.
    pub(super) opening: &'static [Action],
    /// The actions of which every order is tried. With none, random walks take any action.
    pub(super) orders: &'static [Action],
    pub(super) reach: &'static [Mark],
}

impl Scenario {
    /// Whether it takes random walks instead of trying every order.
    #[must_use]
    pub const fn walks(&self) -> bool {
        self.orders.is_empty()
    }

    pub(crate) fn search(&self) -> Search<impl Explorable + use<>> {
        let Self { name, text, orders, reach, .. } = self;
        Search { name, text, first: Cluster::new(self), orders, reach, reached: Default::default() }
    }
}

const SLOTS: Scenario = Scenario {
    name: "slots",
    text: "walks with two slots",
    limit: Limit::Concurrency { slots: 2, linger_ms: 0 },
    when_exhausted: WhenExhausted::Wait,
    witnessed: false,
    opening: &[],
    orders: &[],
    reach: &[QuotaShared, QuotaUsedUp, Deficit, TookOver],
};

const CAPACITY: Scenario = Scenario {
    name: "capacity",
    text: "walks with a budget",
    limit: Limit::Capacity { amount: 8, renews: None },
    reach: &[QuotaShared, QuotaUsedUp, Deficit, TookOver, WrittenOff],
    ..SLOTS
};

const RATE: Scenario = Scenario {
    name: "rate",
    text: "walks with a rate",
    limit: Limit::Rate { rate: Rate { amount: 2, per: TimeUnit::Second }, burst: 16 },
    ..SLOTS
};

/// Executor 0 holds some of the resource, and executor 1 waits for some.
const CONTENDED: &[Action] = &[Reserve(0, 2), Renew(0, Prompt), Reserve(1, 1)];

/// Every scenario.
pub const ALL: &[Scenario] = &[
    SLOTS,
    CAPACITY,
    RATE,
    Scenario {
        name: "witness slots",
        text: "walks with two slots and a witness",
        witnessed: true,
        reach: &[QuotaShared, QuotaUsedUp, Extended],
        ..SLOTS
    },
    Scenario {
        name: "witness rate",
        text: "walks with a rate and a witness",
        witnessed: true,
        reach: &[QuotaShared, QuotaUsedUp, Extended],
        ..RATE
    },
    Scenario {
        name: "witness capacity",
        text: "walks with a budget across midnight, and a witness",
        limit: Limit::Capacity { amount: 8, renews: Some(Renews::Daily) },
        witnessed: true,
        reach: &[QuotaShared, WrittenOff, NextPeriod, Extended],
        ..SLOTS
    },
    Scenario {
        name: "lingering slots",
        text: "walks with slots that linger, and refusals",
        limit: Limit::Concurrency { slots: 4, linger_ms: 2000 },
        when_exhausted: WhenExhausted::Reject,
        reach: &[QuotaShared, QuotaUsedUp, Lingered],
        ..SLOTS
    },
    Scenario {
        name: "daily capacity",
        text: "walks with a budget across midnight, and refusals",
        limit: Limit::Capacity { amount: 8, renews: Some(Renews::Daily) },
        when_exhausted: WhenExhausted::Reject,
        reach: &[QuotaShared, QuotaUsedUp, WrittenOff, NextPeriod],
        ..SLOTS
    },
    Scenario {
        name: "slot orders",
        text: "slots move while calls are doubled, a lease lapses and the leader dies",
        opening: CONTENDED,
        orders: &[Finish(0), Renew(0, Doubled), Renew(1, Prompt), Deliver(0), CutOff(0), Failover(LastWrite::Lost)],
        reach: &[QuotaUsedUp, TookOver],
        ..SLOTS
    },
    Scenario {
        name: "capacity orders",
        text: "a budget is redefined while executors stop and lapse",
        opening: CONTENDED,
        orders: &[Reserve(1, 2), Renew(1, Prompt), Stop(0, Prompt), CutOff(0), Redefine(1), Redefine(2)],
        reach: &[QuotaShared, QuotaUsedUp, Deficit, WrittenOff],
        ..CAPACITY
    },
    Scenario {
        name: "midnight orders",
        text: "the next day begins while an executor still reports what it returned the day before",
        limit: Limit::Capacity { amount: 8, renews: Some(Renews::Daily) },
        opening: &[
            Reserve(0, 2),
            Renew(0, Prompt),
            Redefine(0),
            Tick,
            Renew(0, Prompt),
            Redefine(2),
            Tick,
            Tick,
            Renew(0, Prompt),
        ],
        orders: &[Tick, Reserve(0, 1), Renew(0, Prompt), Renew(0, Doubled), Deliver(0), Failover(LastWrite::Lost)],
        reach: &[NextPeriod, TookOver],
        ..SLOTS
    },
    Scenario {
        name: "rate orders",
        text: "shares are lowered while answers are late and the leader dies",
        opening: CONTENDED,
        orders: &[
            Renew(0, Prompt),
            Renew(0, AnswerDelayed),
            Renew(1, Prompt),
            Deliver(0),
            Redefine(1),
            Failover(LastWrite::Lost),
        ],
        reach: &[QuotaShared, Deficit, TookOver],
        ..RATE
    },
];
