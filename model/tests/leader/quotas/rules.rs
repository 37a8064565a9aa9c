//! One test for each rule of the ledger.

use super::*;
use crate::leader::world::{LEASE, executor, key_hash};
use leasehold_model::error::Refusal;
use leasehold_model::leader::{CommitFailure, Effect, Note, RequestId};
use leasehold_model::protocol::Ending;
use leasehold_model::protocol::Renewal;
use leasehold_model::quota::{
    Allotment, CreditId, Demand, MAX_RESOURCES, NANO, QuotaGrant, QuotaReport, Renews, Supply, Usage,
};

const ALL_HEARD: u64 = i64::MAX as u64;

fn wants(amount: u64) -> Usage {
    Usage { demand: Demand { total: amount, first: amount, smallest: amount, ..Demand::default() }, ..Usage::default() }
}

fn report(usage: Usage) -> Option<QuotaReport> {
    Some(QuotaReport { usage: [(name(), usage)].into(), ..QuotaReport::default() })
}

fn refused_field(reply: Reply) -> String {
    let Reply::Refused(Refusal::InvalidField(invalid)) = reply else { panic!("{reply:?}") };
    invalid.field
}

impl World {
    fn quota_grant(&self, request: RequestId) -> Option<QuotaGrant> {
        let Reply::Granted(grant) = &self.replies[&request] else { panic!("no grant") };
        grant.quotas.clone()
    }

    fn send(&mut self, n: u128, heard: u64, quotas: Option<QuotaReport>) -> Option<QuotaGrant> {
        let request = self.ask_to_renew(Renewal { quotas, ..self.renewal(n, self.up_to_date_claim(n), heard) });
        while self.confirms > 0 {
            self.confirm();
        }
        self.quota_grant(request)
    }

    fn tell(&mut self, n: u128, usage: Usage) -> Allotment {
        self.send(n, ALL_HEARD, report(usage)).unwrap().allotments[&name()]
    }

    /// Asks, and asks again once the write is stored. Returns the totals to go on with.
    fn obtain(&mut self, n: u128, amount: u64) -> Usage {
        self.tell(n, wants(amount));
        let Allotment { number, granted, .. } = self.tell(n, wants(amount));
        Usage { number, granted, ..Usage::default() }
    }

    fn stop(&mut self, n: u128, quotas: Option<QuotaReport>) {
        let request = self.request();
        self.step(Event::Deregister { request, id: executor(n), key_hash: key_hash(n), quotas, ending: Ending::Stop });
    }

    fn stored_rate(&self, n: u128) -> u64 {
        self.stored.quotas().holding(&name(), executor(n)).map_or(0, |row| row.share.rate)
    }

    fn was_hinted(&self, n: u128) -> bool {
        self.other.iter().any(|effect| matches!(effect, Effect::Hint(push) if push.executor == executor(n)))
    }
}

#[test]
fn an_allotment_is_stored_before_it_is_told_and_a_failed_write_costs_no_lease() {
    let mut w = World::with_quota(slots(1), 1);
    let held = Usage { in_use: 1, demand: wants(1).demand, ..w.obtain(1, 1) };
    w.define(slots(2));
    w.prompt = false;
    assert!(matches!(w.tell(1, held), Allotment { granted: 1, supply: Supply::Pending { .. }, .. }));
    w.fail_next(CommitFailure::Unavailable("the disk is full".into()));
    assert_eq!(w.tell(1, held).granted, 1);
    assert!(w.commits.is_empty(), "it pauses before it tries again");
    w.other.clear();
    w.be_prompt();
    w.pass_time(SECOND);
    assert!(w.was_hinted(1));
    assert_eq!(w.tell(1, held).granted, 2);
}

#[test]
fn a_share_is_given_away_only_after_its_holder_confirms_to_this_leader() {
    let mut w = World::with_quota(rate("100/s", 1000), 2);
    w.obtain(1, 100);
    let old = w.stored_rate(1);
    assert!(old > 90 * NANO);
    w.obtain(2, 100);
    let lowered = w.tell(1, Usage::default());
    assert!(lowered.confirm && lowered.share.rate == 50 * NANO, "{lowered:?}");
    w.send(1, 1, report(Usage::default()));
    let mut foreign = w.renewal(1, w.up_to_date_claim(1), ALL_HEARD);
    (foreign.claim.manager, foreign.quotas) = (ManagerId::from_u128(9), report(Usage::default()));
    w.ask_to_renew(foreign);
    assert_eq!((w.stored_rate(1), w.tell(2, Usage::default()).share.rate), (old, 100 * NANO - old));
    w.tell(1, Usage::default());
    assert_eq!((w.stored_rate(1), w.tell(2, Usage::default()).share.rate), (50 * NANO, 50 * NANO));
}

#[test]
fn doubled_and_late_returns_count_once_and_those_of_another_allotment_never() {
    let mut w = World::with_quota(capacity(10), 1);
    let held = w.obtain(1, 10);
    for returned in [3, 3, 2] {
        w.tell(1, Usage { returned, ..held });
    }
    w.tell(1, Usage { number: held.number - 1, returned: 9, ..held });
    assert_eq!((w.quota().free, w.stored.quotas().out(&name())), (3, 7));
}

#[test]
fn a_clean_stop_returns_what_was_not_spent_or_never_heard_of() {
    let mut w = World::with_quota(capacity(100), 2);
    let held = w.obtain(1, 30);
    w.obtain(2, 20);
    w.stop(1, report(Usage { spent: 7, in_use: 2, ..held }));
    w.stop(2, Some(QuotaReport::default()));
    assert!(matches!(w.quota(), ResourceStatus { free: 91, spent: 9, written_off: 0, .. }), "{:?}", w.quota());
}

#[test]
fn the_commit_that_removes_an_executor_without_final_totals_writes_its_capacity_off() {
    let removals: [fn(&mut World); 3] = [
        |w| w.pass_time(LEASE),
        |w| w.stop(1, None),
        |w| _ = w.take_name(2, World::registration(2, "e1", "127.0.0.1:4001")),
    ];
    for remove in removals {
        let mut w = World::with_quota(capacity(10), 1);
        let held = w.obtain(1, 10);
        w.tell(1, Usage { spent: 4, ..held });
        remove(&mut w);
        assert!(matches!(w.quota(), ResourceStatus { free: 0, held: 0, spent: 4, written_off: 6, .. }));
    }
}

#[test]
fn a_credit_counts_once_over_a_failover_and_only_up_to_what_was_written_off() {
    let mut w = World::with_quota(capacity(10), 1);
    w.obtain(1, 10);
    w.pass_time(LEASE);
    let credit = |amount, id| QuotaChange::Credit(name(), amount, CreditId::from_u128(id));
    for _ in 0..2 {
        assert_eq!((w.change(credit(4, 1)), w.quota().free), (Reply::Done, 4));
        w.fail_over();
    }
    assert_eq!([credit(7, 2), credit(5, 1)].map(|it| refused_field(w.change(it))), ["amount", "id"]);
}

#[test]
fn slots_linger_for_as_long_as_their_holder_was_told_also_over_a_failover() {
    let mut w = World::with_quota(waiting(Limit::Concurrency { slots: 1, linger_ms: 30_000 }), 1);
    w.obtain(1, 1);
    w.define(slots(1));
    w.pass_time(LEASE + SECOND * 10);
    assert_eq!((w.quota().free, w.quota().holders[0].lingers_ms), (0, Some(20_000)));
    w.fail_over();
    w.pass_time(SECOND * 30 - MILLI);
    assert_eq!(w.quota().free, 0);
    w.pass_time(MILLI);
    assert_eq!(w.quota().free, 1);
}

#[test]
fn a_period_ends_by_the_utc_clock_and_never_comes_back() {
    const MIDNIGHT: i64 = 86_400_000;
    let mut w = World::with_quota(waiting(Limit::Capacity { amount: 10, renews: Some(Renews::Daily) }), 1);
    w.step(Event::Utc(MIDNIGHT - 25_000));
    let old = Usage { spent: 10, ..w.obtain(1, 10) };
    assert_eq!(w.tell(1, old).period_left, Some(SECOND * 25));
    w.pass_time(SECOND * 25);
    let new = w.obtain(1, 10);
    assert!(new.number > old.number && new.granted == 10);
    w.step(Event::Utc(MIDNIGHT - 1000));
    w.pass_time(SECOND * 30);
    assert_eq!((w.stored.quotas().resource(&name()).unwrap().period, w.quota().free), (1, 0));
}

#[test]
fn periods_end_at_midnight_on_monday_and_on_the_first_of_the_month() {
    // 2024-02-28, a Wednesday; 2024-03-04, a Monday; 2100-02-28; 2026-12-01.
    for (day, left) in [(19_781, [1, 5, 2]), (19_786, [1, 7, 28]), (47_540, [1, 1, 1]), (20_788, [1, 6, 31])] {
        for at_ms in [day * 86_400_000, (day + 1) * 86_400_000 - 1] {
            let ends = [Renews::Daily, Renews::Weekly, Renews::Monthly].map(|renews| renews.period_end(at_ms));
            assert_eq!(ends, left.map(|left| (day + left) * 86_400_000), "day {day}");
        }
    }
}

#[test]
fn a_clock_that_was_a_year_off_for_seconds_neither_delays_nor_repeats_a_renewal() {
    const DAY: i64 = 86_400_000;
    // Only a clock that is ahead ends a period early.
    for (error, free) in [(365 * DAY, 10), (-365 * DAY, 0)] {
        let mut w = World::with_quota(waiting(Limit::Capacity { amount: 10, renews: Some(Renews::Monthly) }), 1);
        let held = Usage { spent: 10, ..w.obtain(1, 10) };
        w.stop(1, report(held));
        for at_ms in [30 * DAY + error, 30 * DAY] {
            w.step(Event::Utc(at_ms));
            w.pass_time(LEASE);
        }
        assert_eq!(w.quota().free, free);
        w.open(1, 10);
        w.fail_over();
        w.step(Event::Utc(30 * DAY));
        assert_eq!(w.quota().renews_in_ms, Some(DAY as u64));
        w.pass_time(SECOND * 86_400);
        assert!(matches!(w.quota(), ResourceStatus { free: 10, renews_in_ms: Some(ms), .. } if ms == 28 * DAY as u64));
    }
}

/// Case 52
#[test]
fn clean_stops_pass_on_the_tokens_that_are_left_and_a_crash_never_more() {
    for (limit, after_crash) in [("10/h", 6), ("10/min", 0)] {
        let mut w = World::with_quota(rate(limit, 10), 1);
        let tokens = w.tell(1, wants(4)).tokens + w.tell(1, Usage { spent: 4, ..Usage::default() }).tokens;
        w.stop(1, report(Usage { spent: 4, returned: tokens - 4, ..Usage::default() }));
        w.step(Event::Stopping);
        assert_eq!((tokens, w.quota().free), (10, 0));
        for left in [6, after_crash] {
            w.fail_over();
            w.step(Event::Utc(0));
            assert_eq!(w.quota().free, left, "{limit}");
        }
    }
}

#[test]
fn a_crash_leaves_an_unused_slow_rate_full_and_takes_at_most_a_tenth_of_a_used_one() {
    for burst in [1, 1000] {
        let mut w = World::with_quota(rate("1000/day", burst), 0);
        w.fail_over();
        assert_eq!(w.quota().free, burst);
    }
    let mut w = World::with_quota(rate("1000/day", 1000), 2);
    w.prompt = false;
    assert_eq!(w.tell(1, wants(300)).tokens, 0, "stored tokens are not handed out");
    w.be_prompt();
    let told = w.tell(1, wants(300)).tokens;
    w.fail_over();
    assert!(told >= 300 && (900..=1000).contains(&(told + w.quota().free)), "{told} and {:?}", w.quota());
    let mut w = World::with_quota(rate("1000/day", 1000), 0);
    super::reservations::id(&w.open(1, 300));
    w.fail_over();
    assert!((600..=700).contains(&w.quota().free), "{:?}", w.quota());
}

/// Case 54
#[test]
fn redefining_or_removing_a_capacity_refills_nothing() {
    let mut w = World::with_quota(capacity(100), 3);
    let held = w.obtain(1, 80);
    w.stop(1, report(Usage { spent: 80, ..held }));
    let idle = w.obtain(2, 5);
    w.other.clear();
    w.define(capacity(50));
    assert!(w.was_hinted(3));
    assert_eq!(w.tell(2, idle).keep, Some(0));
    w.tell(2, Usage { returned: idle.granted, ..idle });
    assert_eq!((w.obtain(3, 1).granted, w.quota().deficit), (0, 30));
    w.tell(3, Usage::default());
    w.change(QuotaChange::Remove(name()));
    assert!(w.send(3, ALL_HEARD, report(Usage::default())).unwrap().catalog.unwrap().removed.contains("api"));
    assert_eq!(refused_field(w.change(QuotaChange::Set(name(), slots(1)))), "concurrency");
    w.define(capacity(120));
    assert_eq!((w.quota().free, w.quota().deficit), (40, 0));
}

#[test]
fn a_configured_definition_is_applied_only_when_it_has_changed() {
    let mut w = World::new(1);
    let restart = |w: &mut World, definition| {
        w.fail_over();
        w.step(Event::ConfigureQuotas([(name(), definition)].into()));
        w.quota().definition
    };
    assert_eq!(restart(&mut w, slots(1)), slots(1));
    w.define(slots(5));
    assert_eq!(restart(&mut w, slots(1)), slots(5));
    assert_eq!(restart(&mut w, slots(2)), slots(2));
    assert_eq!(restart(&mut w, capacity(9)), slots(2));
    assert!(w.other.iter().any(|effect| matches!(effect, Effect::Note(Note::QuotaRefused(..)))));
}

#[test]
fn a_renewal_carries_nothing_about_resources_that_its_executor_does_not_use() {
    let mut w = World::new(1);
    w.register(1);
    assert_eq!((w.send(1, ALL_HEARD, report(wants(1))), w.stored.stored_records().len()), (None, 0));
    w.define(slots(1));
    assert_eq!(w.send(1, ALL_HEARD, None), None, "an executor without quota support");
    let registered = w.register(2);
    let QuotaGrant { catalog_version, catalog, .. } = w.quota_grant(registered).unwrap();
    assert_eq!(catalog.unwrap().resources[&name()], slots(1));
    let steady = w.send(2, ALL_HEARD, Some(QuotaReport { catalog_version, ..QuotaReport::default() }));
    assert_eq!(steady, Some(QuotaGrant { catalog_version, ..QuotaGrant::default() }));
}

#[test]
fn a_full_ledger_takes_another_resource_only_in_the_place_of_a_removed_one() {
    let mut w = World::with_quota(slots(1), 0);
    let set = |n: usize| QuotaChange::Set(ResourceName::new(format!("r{n}")).unwrap(), slots(1));
    assert!((1..MAX_RESOURCES).all(|n| w.change(set(n)) == Reply::Done));
    assert_eq!(refused_field(w.change(set(0))), "resource");
    w.change(QuotaChange::Remove(name()));
    assert_eq!((w.change(set(0)), w.stored.stored_records().len()), (Reply::Done, MAX_RESOURCES));
}

#[test]
fn a_stored_allotment_without_its_resource_is_reported_as_damage() {
    let mut w = World::with_quota(slots(1), 1);
    w.obtain(1, 1);
    let rest = w.stored.stored_records().into_iter().filter(|(key, _)| key != "quota/api");
    assert_eq!((*w.stored).clone().with_records(rest).unwrap_err().key, format!("allotment/api/{}", executor(1)));
}

#[test]
fn a_quota_with_many_users_plans_once_for_many_reports_and_serves_them_all() {
    let (mut w, all) = (World::with_quota(slots(1000), 500), 1..=500);
    for n in all.clone() {
        w.tell(n, Usage::default());
    }
    w.define(slots(1001));
    let before = w.written.len();
    for n in all.clone() {
        assert!(matches!(w.tell(n, wants(1)).supply, Supply::Pending { .. }));
    }
    w.other.clear();
    w.pass_time(SECOND / 50);
    assert_eq!(w.written.len() - before, 1, "writes for 500 reports");
    assert!(all.clone().all(|n| w.was_hinted(n)));
    assert!(all.into_iter().all(|n| w.tell(n, wants(1)).granted >= 1));
}

#[test]
fn capacity_is_granted_ahead_by_twice_a_recent_increase_and_by_half_an_old_one() {
    let increase_and_ahead = |pause| {
        let mut w = World::with_quota(capacity(100_000), 1);
        let held = w.obtain(1, 100);
        w.pass_time(pause);

        let needs_one_more = Usage { spent: held.granted, demand: wants(1).demand, ..held };
        w.tell(1, needs_one_more);
        let granted = w.tell(1, needs_one_more).granted;
        (held.granted, granted - held.granted - 1)
    };

    let (increase, ahead) = increase_and_ahead(SECOND);
    assert_eq!(ahead, increase * 2);

    let (increase, ahead) = increase_and_ahead(LEASE / 2);
    assert_eq!(ahead, increase / 2);
}

#[test]
fn a_slot_in_use_is_taken_back_for_a_line_that_only_grows_but_not_for_one_that_advances() {
    for (totals, keep) in [([1, 2, 3], Some(0)), ([3, 2, 1], None)] {
        let mut w = World::with_quota(slots(2), 2);
        let waiter = Usage { in_use: 1, ..w.obtain(1, 1) };
        let other = Usage { in_use: 1, ..w.obtain(2, 1) };
        w.tell(2, other);

        // The first in line has always waited since the start, so only the total shows whether the line advances.
        let began = w.now;
        for total in totals {
            let waited_ms = w.now.since(began).as_millis() as u64;
            let demand = Demand { total, waited_ms, ..wants(1).demand };
            w.tell(1, Usage { demand, ..waiter });
            w.pass_time(LEASE / 6);
        }

        assert_eq!(w.tell(2, other).keep, keep, "{totals:?}");
    }
}

#[test]
fn a_waiter_is_hinted_to_fetch_its_refusal_as_soon_as_the_holder_confirms_that_nothing_is_idle() {
    let mut w = World::with_quota(rejecting(slots(1)), 2);
    let busy = Usage { in_use: 1, ..w.obtain(1, 1) };
    w.tell(1, busy);
    assert!(matches!(w.tell(2, wants(1)).supply, Supply::Pending { .. }));

    w.other.clear();
    let recall = w.tell(1, busy);
    assert!(recall.return_idle && recall.confirm, "{recall:?}");
    assert!(!w.was_hinted(2));

    w.tell(1, busy);
    assert!(w.was_hinted(2));
    assert!(matches!(w.tell(2, wants(1)).supply, Supply::Exhausted { .. }));
}

#[test]
fn a_grant_that_serves_the_first_reservation_leaves_the_supply_open_and_needs_no_confirmation() {
    for definition in [slots(10), capacity(10), rejecting(slots(10)), rejecting(capacity(10))] {
        let mut w = World::with_quota(definition, 1);
        w.prompt = false;
        w.tell(1, wants(4));
        w.be_prompt();

        let told = w.tell(1, wants(4));
        assert!(told.granted >= 4, "{told:?}");
        assert_eq!(told.supply, Supply::Open, "{definition:?}");
        assert!(!told.confirm, "{definition:?}");
    }
}

#[test]
fn a_reservation_of_the_whole_burst_keeps_a_rate_from_being_divided_only_while_it_is_recent() {
    // The use of this rate is measured over one second.
    for (pause, divided) in [(SECOND / 2, false), (SECOND * 2, true)] {
        let mut w = World::with_quota(rate("100/s", 100), 2);
        w.obtain(1, 100);
        w.pass_time(pause);

        for _ in 0..3 {
            w.tell(1, wants(1));
            w.tell(2, wants(1));
        }

        assert_eq!([1, 2].map(|n| w.stored_rate(n) > 0), [divided; 2], "after {pause:?}");
    }
}
