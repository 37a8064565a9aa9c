//! An executor's quota accounts. The test plays the leader.

use leasehold_model::lease::Allowance;
use leasehold_model::quota::account::{
    Account, Accounts, MAX_OVERTAKES, MAX_WAITING, QuotaError, Receipt, Reserved, Ticket, WaitId,
};
use leasehold_model::quota::{
    Allotment, Catalog, Definition, Limit, NANO, QuotaGrant, Rate, Share, Supply, TimeUnit, Usage, WhenExhausted,
};
use leasehold_model::{GrantSeq, ManagerId, Tick};
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "openai";
const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(60);
const SLOTS: Limit = Limit::Concurrency { slots: 10, linger_ms: 0 };
const CAPACITY: Limit = Limit::Capacity { amount: 100, renews: None };
const RATE: Limit = Limit::Rate { rate: Rate { amount: 10, per: TimeUnit::Second }, burst: 10 };
const EXHAUSTED: Supply = Supply::Exhausted { available: 0, retry_after: None };

struct Executor {
    accounts: Accounts,
    definition: Definition,
    now: Tick,
    seq: u64,
}

fn total(granted: u64) -> Allotment {
    Allotment { number: 1, granted, ..Allotment::default() }
}

fn share(per_second: u64, burst: u64) -> Allotment {
    Allotment { share: Share { rate: per_second * NANO, burst }, ..Allotment::default() }
}

impl Executor {
    fn new(limit: Limit, allotment: Allotment) -> Self {
        let definition = Definition { limit, when_exhausted: WhenExhausted::Wait };
        let mut executor = Self { accounts: Accounts::default(), definition, now: Tick(NANO), seq: 0 };
        executor.renew(allotment);
        executor
    }

    fn receipt(&mut self) -> Receipt {
        self.seq += 1;
        Receipt {
            manager: ManagerId::from_u128(1),
            followed: true,
            seq: GrantSeq(self.seq),
            noted: self.now,
            expires: self.now.plus(LEASE),
            deadline: self.now.plus(LEASE),
            allowance: Allowance::from_ppm(0).unwrap(),
        }
    }

    fn hear(&mut self, receipt: Receipt, allotment: Allotment) {
        let resources = ["jobs", NAME].map(|name| (name.parse().unwrap(), self.definition)).into();
        let catalog = Some(Arc::new(Catalog { resources, removed: ["old".parse().unwrap()].into() }));
        let grant = QuotaGrant { catalog_version: 1, catalog, allotments: [(NAME.parse().unwrap(), allotment)].into() };
        self.accounts.hear(self.now, &receipt, Some(&grant));
    }

    fn renew(&mut self, allotment: Allotment) {
        self.report();
        let receipt = self.receipt();
        self.hear(receipt, allotment);
    }

    fn report(&mut self) -> Usage {
        self.accounts.report(self.now).usage.get(NAME).copied().unwrap_or_default()
    }

    fn with<T>(&mut self, call: impl FnOnce(&mut Account, Tick) -> T) -> T {
        call(self.accounts.get_mut(NAME).unwrap(), self.now)
    }

    fn pass(&mut self, span: Duration) {
        self.now = self.now.plus(span);
        self.with(Account::advance);
    }

    fn available(&mut self) -> u64 {
        self.with(|account, now| account.available(now))
    }

    fn take(&mut self, amount: u64) -> Result<Ticket, QuotaError> {
        self.with(|account, now| account.try_reserve(now, amount))
    }

    fn settle(&mut self, ticket: Ticket, used: u64) {
        self.with(|account, now| account.settle(now, ticket, used));
    }

    fn spend(&mut self, amount: u64, used: u64) {
        let ticket = self.take(amount).unwrap();
        self.settle(ticket, used);
    }

    fn wait(&mut self, amount: u64) -> WaitId {
        let Ok(Reserved::Waiting(id)) = self.with(|account, now| account.reserve(now, amount)) else {
            panic!("{amount} does not wait");
        };
        id
    }

    /// Who was served, or refused with which code.
    fn decided(&mut self) -> Vec<(WaitId, &'static str)> {
        let decided = self.with(|account, _| account.take_decided()).into_iter();
        decided.map(|(id, outcome)| (id, outcome.map_or_else(|error| error.code(), |_| "served"))).collect()
    }

    fn renews_after(&mut self, span: Duration) -> bool {
        self.pass(span);
        self.accounts.start_renewal(self.now)
    }
}

#[test]
fn q2_only_the_newest_grant_of_the_followed_manager_counts_and_only_once() {
    let mut executor = Executor::new(RATE, share(8, 8));
    let [older, newer, foreign] = [(); 3].map(|()| executor.receipt());
    for _ in 0..2 {
        executor.hear(newer, Allotment { tokens: 1, ..share(2, 4) });
    }
    executor.hear(older, share(9, 9));
    executor.hear(Receipt { manager: ManagerId::from_u128(2), followed: false, ..foreign }, share(9, 9));
    executor.pass(SECOND);
    assert_eq!(executor.available(), 3);

    executor.spend(3, 3);
    executor.hear(Receipt { manager: ManagerId::from_u128(2), ..older }, share(1, 4));
    executor.pass(SECOND);
    assert_eq!((executor.available(), executor.report().spent), (1, 0));
}

#[test]
fn q2_totals_and_reservations_belong_to_one_allotment_number() {
    let mut executor = Executor::new(SLOTS, total(5));
    let old = executor.take(2).unwrap();
    executor.renew(Allotment { number: 7, ..total(1) });
    assert!(executor.with(|account, now| account.held_until(old) <= now));
    executor.take(1).unwrap();
    executor.settle(old, 0);
    assert_eq!(executor.report(), Usage { number: 7, granted: 1, in_use: 1, ..Usage::default() });
    executor.accounts.begin_life(executor.now);
    assert_eq!(executor.report(), Usage::default());
}

#[test]
fn q2_capacity_is_not_spent_after_its_period() {
    let mut executor = Executor::new(CAPACITY, Allotment { period_left: Some(SECOND), ..total(50) });
    executor.spend(10, 10);
    executor.pass(SECOND);
    let id = executor.wait(1);
    assert!(executor.renews_after(Duration::ZERO));
    executor.renew(Allotment { number: 2, ..total(5) });
    assert_eq!((executor.decided(), executor.available()), (vec![(id, "served")], 4));
}

#[test]
fn q1_slots_are_returned_only_when_idle_and_ahead_of_waiters() {
    let mut executor = Executor::new(SLOTS, total(5));
    let ticket = executor.take(3).unwrap();
    executor.renew(Allotment { keep: Some(1), ..total(5) });
    assert!(executor.renews_after(SECOND));
    assert_eq!(executor.report().returned, 2);
    let [first, _] = [1, 1].map(|amount| executor.wait(amount));
    executor.settle(ticket, 3);
    assert_eq!((executor.report().returned, executor.decided()), (4, vec![(first, "served")]));
}

#[test]
fn q3_nothing_is_reserved_after_the_lease_and_slots_are_held_only_for_linger() {
    let mut executor = Executor::new(Limit::Concurrency { slots: 10, linger_ms: 1000 }, total(2));
    let (ticket, id) = (executor.take(1).unwrap(), executor.wait(5));
    executor.pass(LEASE);
    assert_eq!(executor.decided(), [(id, "SHARDING_NOT_READY")]);
    assert!(matches!(executor.take(1), Err(QuotaError::NoLease { .. })));
    executor.pass(SECOND / 2);
    executor.accounts.begin_life(executor.now);
    executor.renew(Allotment { number: 2, ..total(2) });
    assert_eq!(executor.with(|account, now| account.held_until(ticket).since(now)), SECOND / 2);
}

#[test]
fn q3_tokens_do_not_outlive_their_lease() {
    let mut executor = Executor::new(RATE, Allotment { tokens: 5, ..share(5, 5) });
    let late = executor.receipt();
    executor.now = executor.now.plus(LEASE);
    executor.hear(Receipt { deadline: Tick::NEVER, ..late }, Allotment { tokens: 5, ..share(5, 5) });
    assert_eq!((executor.available(), executor.report().returned), (0, 0));
}

#[test]
fn q4_the_final_report_pays_the_debt_and_returns_the_other_tokens() {
    let mut executor = Executor::new(RATE, Allotment { tokens: 10, ..share(1, 10) });
    executor.spend(2, 3);
    let usage = executor.accounts.final_report(executor.now).usage[NAME];
    assert_eq!((usage.spent, usage.returned, executor.available()), (3, 7, 0));
}

#[test]
fn q7_a_lowered_burst_is_cut_and_a_raised_one_is_not_filled() {
    let mut executor = Executor::new(RATE, share(5, 5));
    executor.pass(10 * SECOND);
    executor.renew(share(5, 2));
    executor.now = executor.now.plus(10 * SECOND);
    executor.renew(share(5, 10));
    assert_eq!((executor.available(), executor.report().returned), (2, 3));
}

#[test]
fn q8_an_unknown_resource_is_refused_with_the_nearest_name() {
    let mut executor = Executor::new(SLOTS, total(1));
    let (now, receipt) = (executor.now, executor.receipt());
    let mut refusal = |name| executor.accounts.find(now, name).unwrap_err().to_string();
    assert_eq!(refusal("opneai"), r#"no quota is named "opneai"; did you mean "openai"?"#);
    assert!(refusal("old").starts_with("quota old was removed"));
    executor.accounts.hear(now, &receipt, None);
    assert!(matches!(executor.accounts.find(now, NAME), Err(QuotaError::NoQuotas { .. })));
}

#[test]
fn q9_more_than_the_limit_is_refused_at_once_also_while_it_waits() {
    let mut executor = Executor::new(SLOTS, total(1));
    assert!(matches!(executor.take(u64::MAX), Err(QuotaError::TooLarge { limit: 10, .. })));
    let id = executor.wait(10);
    executor.definition.limit = Limit::Concurrency { slots: 9, linger_ms: 0 };
    executor.renew(total(1));
    assert_eq!(executor.decided(), [(id, "QUOTA_TOO_LARGE")]);
}

#[test]
fn q9_a_rates_reservations_cost_double_until_the_debt_is_paid() {
    let mut executor = Executor::new(Limit::Rate { rate: "1/s".parse().unwrap(), burst: 100 }, share(1, 100));
    executor.renew(Allotment { tokens: 100, ..share(1, 100) });
    executor.spend(10, 15);
    for left in [84, 79, 76] {
        executor.spend(3, 3);
        assert_eq!(executor.available(), left);
    }
}

#[test]
fn q9_a_rates_reservations_wait_while_its_debt_is_above_one_burst() {
    let mut executor = Executor::new(RATE, Allotment { tokens: 10, ..share(10, 10) });
    executor.spend(10, 50);
    assert_eq!(executor.take(1).unwrap_err().retry_after(), Some(3 * SECOND));
    let id = executor.wait(1);
    for decided in [vec![], vec![], vec![], vec![(id, "served")]] {
        executor.pass(SECOND);
        assert_eq!(executor.decided(), decided);
    }
}

#[test]
fn q9_an_overrun_of_a_capacity_is_spent_at_once_and_reported_early() {
    let mut executor = Executor::new(CAPACITY, total(20));
    executor.spend(10, 70);
    assert!(executor.available() == 0 && executor.renews_after(SECOND / 100));
    assert_eq!(executor.report(), Usage { number: 1, granted: 70, spent: 70, ..Usage::default() });
}

#[test]
fn q9_an_overrun_that_the_leader_never_heard_of_is_charged_to_the_next_registration() {
    for (answered, charged) in [(false, 50), (true, 0)] {
        let mut executor = Executor::new(CAPACITY, total(20));
        executor.spend(10, 70);
        if answered {
            executor.renew(total(20));
        }
        executor.accounts.begin_life(executor.now);
        executor.renew(Allotment::default());
        assert_eq!(executor.renews_after(SECOND), !answered, "it asks for an allotment");
        executor.renew(Allotment { number: 2, ..total(1) });
        assert_eq!(executor.report().spent, charged);
    }
}

#[test]
fn a_limit_of_zero_is_exhausted_and_its_waiters_are_served_when_it_is_raised() {
    let mut executor = Executor::new(Limit::Concurrency { slots: 0, linger_ms: 0 }, Allotment::default());
    assert_eq!(executor.take(1).unwrap_err().code(), "QUOTA_EXHAUSTED");
    let id = executor.wait(1);
    assert_eq!(executor.report().demand.first, 1);
    executor.definition.limit = SLOTS;
    executor.renew(total(1));
    assert_eq!(executor.decided(), [(id, "served")]);
}

#[test]
fn q9_a_debt_is_paid_even_if_the_double_cost_exceeds_the_burst() {
    let mut executor = Executor::new(RATE, Allotment { tokens: 10, ..share(10, 10) });
    executor.spend(10, 20);
    let id = executor.wait(10);
    for decided in [vec![], vec![(id, "served")]] {
        executor.pass(SECOND);
        assert_eq!(executor.decided(), decided);
    }
}

#[test]
fn q10_overtaking_is_bounded_and_who_gives_up_wakes_the_next() {
    let mut executor = Executor::new(SLOTS, total(7));
    let large = executor.wait(8);
    let overtakers: Vec<_> = (0..MAX_OVERTAKES).map(|_| (executor.wait(1), "served")).collect();
    let [second, third] = [2, 1].map(|amount| executor.wait(amount));
    assert_eq!(executor.decided(), overtakers);
    executor.with(|account, now| account.give_up(now, large));
    assert_eq!(executor.decided(), [(large, "QUOTA_EXHAUSTED"), (second, "served"), (third, "served")]);
}

#[test]
fn q10_a_reservation_that_a_capacity_cannot_serve_holds_nobody_up() {
    let mut executor = Executor::new(CAPACITY, total(10));
    executor.wait(30);
    executor.renew(Allotment { supply: EXHAUSTED, ..total(10) });
    let small: Vec<_> = (0..10).map(|_| (executor.wait(1), "served")).collect();
    assert_eq!(executor.decided(), small);
}

#[test]
fn q10_the_line_is_bounded() {
    let mut executor = Executor::new(SLOTS, total(0));
    for _ in 0..MAX_WAITING {
        executor.wait(1);
    }
    assert!(matches!(executor.with(|account, now| account.reserve(now, 1)), Err(QuotaError::QueueFull { .. })));
}

#[test]
fn q12_reject_mode_refuses_only_what_the_leader_has_called_exhausted() {
    let mut executor = Executor::new(CAPACITY, total(0));
    executor.definition.when_exhausted = WhenExhausted::Reject;
    let id = executor.wait(30);
    executor.renew(Allotment { supply: Supply::Pending { ask_again: SECOND }, ..total(0) });
    assert_eq!(executor.decided(), []);
    let supply = Supply::Exhausted { available: 10, retry_after: Some(LEASE) };
    executor.wait(10);
    executor.renew(Allotment { supply, used: 90, ..total(0) });
    executor.wait(30);
    let error = QuotaError::Exhausted { resource: NAME.to_owned(), used: 90, limit: 100, retry_after: LEASE };
    assert_eq!(executor.with(|account, _| account.take_decided()), [(id, Err(error))]);
}

#[test]
fn early_renewals_come_one_at_a_time_and_never_in_a_loop() {
    let mut executor = Executor::new(SLOTS, total(0));
    assert!(!executor.renews_after(SECOND), "nothing waits");
    executor.wait(1);
    assert!(executor.renews_after(Duration::ZERO));
    assert!(!executor.renews_after(SECOND), "one is under way");
    for (supply, pause) in [(Supply::Open, SECOND / 50), (Supply::Pending { ask_again: SECOND }, SECOND)] {
        executor.renew(Allotment { supply, ..total(0) });
        assert_eq!([(); 2].map(|()| executor.renews_after(pause / 2)), [false, true], "{supply:?}");
    }
    executor.renew(Allotment { supply: EXHAUSTED, ..total(0) });
    executor.wait(1);
    assert!(!executor.renews_after(LEASE / 2), "the leader will hint");
}
