//! Q9: calls that use more than they reserved, with real accounts.

use super::fleet::Fleet;
use super::*;
use crate::leader::world::{LEASE, executor, key_hash};
use leasehold_model::protocol::Ending;

/// Executor `at` reserves `amount` and reports `used`. Returns whether it was served within 100 ms.
fn call(fleet: &mut Fleet, at: usize, amount: u64, used: u64) -> bool {
    fleet.reserve(at, amount, LEASE);
    fleet.idle(MILLI * 100);
    let (now, member) = (fleet.w.now, &mut fleet.members[at]);
    let served = member.running.pop().map(|(_, ticket)| member.account().settle(now, ticket, used));
    fleet.idle(MILLI * 50);
    served.is_some()
}

#[test]
fn q9_use_above_reservations_is_spent_of_a_budget_and_stored() {
    let mut fleet = Fleet::new(rejecting(capacity(5000)), 3, MILLI * 5);
    let served = (0..25).filter(|n| call(&mut fleet, n % 3, 100, 1000)).count();
    assert_eq!(served, 5);
    fleet.w.fail_over();
    assert!(matches!(fleet.w.quota(), ResourceStatus { spent: 5000, free: 0, .. }), "{:?}", fleet.w.quota());
}

#[test]
fn q9_an_overdrawn_budget_recalls_what_others_hold_idle() {
    let mut fleet = Fleet::new(rejecting(capacity(5000)), 2, MILLI * 5);
    assert!(call(&mut fleet, 0, 100, 1) && call(&mut fleet, 1, 100, 6000));
    assert_eq!(fleet.members[0].account().available(fleet.w.now), 0);
    assert!(matches!(fleet.w.quota(), ResourceStatus { spent: 6001, deficit: 1001, .. }), "{:?}", fleet.w.quota());
}

#[test]
fn q9_a_rate_holds_for_calls_that_use_ten_times_what_they_reserve() {
    let mut fleet = Fleet::new(rate("100/s", 100), 1, MILLI * 5);
    let mut used = 0;
    fleet.run(SECOND * 20, |fleet, _| {
        if fleet.members[0].waiting.is_empty() {
            fleet.reserve(0, 10, LEASE);
        }
        let (now, member) = (fleet.w.now, &mut fleet.members[0]);
        while let Some((_, ticket)) = member.running.pop() {
            member.account().settle(now, ticket, 100);
            used += 100;
        }
    });
    assert!((1900..=2300).contains(&used), "{used}: the refill, the burst, a burst of debt and one call");
}

#[test]
fn q9_a_rates_debt_outlives_its_executor_and_the_leader() {
    let stop: fn(&mut Fleet) = |fleet| {
        let (request, quotas) = (fleet.w.request(), Some(fleet.members[0].final_report(fleet.w.now)));
        fleet.w.step(Event::Deregister {
            request,
            id: executor(1),
            key_hash: key_hash(1),
            quotas,
            ending: Ending::Stop,
        });
    };
    for (leave, paid_after) in [(stop, SECOND * 100), (|_| {}, SECOND * 160)] {
        let mut fleet = Fleet::new(rate("10/s", 10), 2, MILLI * 10);
        assert!(call(&mut fleet, 0, 5, 1010));
        fleet.idle(SECOND / 2);
        let began = fleet.w.now;
        fleet.members[0].dead = true;
        leave(&mut fleet);
        while fleet.w.stored.executor(executor(1)).is_some() {
            fleet.idle(SECOND);
        }
        fleet.w.fail_over();
        fleet.reserve(1, 1, MILLI);
        fleet.idle(SECOND * 110);
        let waited = fleet.members[1].served[0].0.since(began);
        assert!(waited.abs_diff(paid_after) < SECOND * 4, "{waited:?}");
    }
}

#[test]
fn while_an_executor_pays_a_debt_others_are_told_when_it_will_be_paid() {
    let mut fleet = Fleet::new(rejecting(rate("1/s", 5)), 1, MILLI * 5);
    assert!(call(&mut fleet, 0, 1, 40));
    fleet.idle(SECOND * 3);
    let told = super::reservations::exhausted(&fleet.w.open(1, 1)).retry_after_ms;
    assert!((20_000..40_000).contains(&told), "{told}");
}

#[test]
fn a_refusal_tells_how_far_a_budget_is_overdrawn() {
    let mut fleet = Fleet::new(rejecting(capacity(1000)), 1, MILLI * 5);
    assert!(call(&mut fleet, 0, 100, 1350));
    assert_eq!(super::reservations::exhausted(&fleet.w.open(1, 1)).used, 1350);
    assert!(!call(&mut fleet, 0, 100, 100));
    let (now, account) = (fleet.w.now, fleet.members[0].account());
    assert!(account.exhausted(now, 100).to_string().contains("1350 of 1000"));
}

#[test]
fn an_executor_fetches_at_most_a_twentieth_of_a_budget_ahead() {
    let mut fleet = Fleet::new(rejecting(capacity(5000)), 1, MILLI * 5);
    assert!(call(&mut fleet, 0, 2000, 100));
    assert_eq!(fleet.w.quota().free, 5000 - 2000 - 250);
}
