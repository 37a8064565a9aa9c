//! Sharing out between executors: the limit is used, and everybody gets a turn.

use super::fleet::Fleet;
use super::*;
use leasehold_model::quota::account::QuotaError;

const INSTANT: Duration = Duration::ZERO;

fn total(served: &[u64]) -> u64 {
    served.iter().sum()
}

/// Case 51
#[test]
fn twenty_calls_for_30_of_100_get_exactly_three_and_the_last_ten_can_be_had() {
    for (definition, refusals) in [(rejecting(capacity(100)), 17), (capacity(100), 0)] {
        for pause in [0, 1, 30] {
            let mut fleet = Fleet::new(definition, 2, MILLI);
            for call in 0..20 {
                fleet.reserve(call % 2, 30, MILLI * 5);
                fleet.idle(MILLI * pause);
            }
            fleet.idle(MILLI * 300);
            let refused: Vec<_> = fleet.members.iter().flat_map(|it| &it.refused).collect();
            assert_eq!((total(&fleet.served()), refused.len()), (90, refusals), "pause {pause}");
            assert!(refused.iter().all(|it| matches!(it, QuotaError::Exhausted { used: 90, .. })), "{refused:?}");
            fleet.reserve(1, 10, INSTANT);
            fleet.idle(MILLI * 100);
            assert_eq!(total(&fleet.served()), 100, "pause {pause}, {definition:?}");
        }
    }
}

#[test]
fn what_lies_idle_elsewhere_is_fetched_before_anything_is_refused() {
    for (definition, left) in [(slots(10), 10), (capacity(100), 94), (rate("10/h", 100), 94)] {
        for amount in [left, 1] {
            let mut fleet = Fleet::new(rejecting(definition), 3, MILLI * 5);
            for at in [0, 1] {
                fleet.reserve(at, 3, INSTANT);
                fleet.idle(SECOND);
            }
            for _ in 0..left / amount {
                fleet.reserve(2, amount, SECOND * 60);
                fleet.idle(MILLI * 100);
            }
            assert_eq!(fleet.served(), [3, 3, left], "{definition:?} by {amount}");
        }
    }
}

#[test]
fn a_dead_holder_delays_a_refusal_by_about_a_second() {
    let mut fleet = Fleet::new(rejecting(slots(1)), 2, MILLI * 10);
    fleet.reserve(0, 1, INSTANT);
    fleet.idle(SECOND);
    fleet.members[0].dead = true;
    fleet.reserve(1, 1, INSTANT);
    fleet.idle(MILLI * 1400);
    assert_eq!(fleet.members[1].refused.len(), 1);
}

#[test]
fn fewer_slots_than_executors_go_round() {
    let mut fleet = Fleet::new(slots(3), 4, MILLI);
    let served = fleet.run(SECOND * 10, |fleet, _| (0..4).for_each(|at| fleet.saturate(at, 3, MILLI * 200)));
    assert!(total(&served) >= 143 && served.iter().all(|it| *it >= 30), "{served:?}");
}

/// Case 56
#[test]
fn a_large_reservation_gets_slots_that_small_ones_keep_busy_elsewhere() {
    let mut fleet = Fleet::new(slots(10), 3, MILLI);
    let small = |fleet: &mut Fleet, ms| (0..3).for_each(|at| fleet.saturate(at, 2, MILLI * (50 + ms as u32 % 50)));
    fleet.run(SECOND, small);
    fleet.reserve(0, 8, MILLI * 100);
    fleet.run(MILLI * 600, small);
    assert!(fleet.members[0].served.iter().any(|(_, amount)| *amount == 8));
    let after = fleet.run(SECOND, small);
    assert!(after.iter().all(|it| *it >= 25), "{after:?}");
}

#[test]
fn a_waiter_behind_a_long_job_gets_a_slot_from_an_executor_with_short_ones() {
    let mut fleet = Fleet::new(slots(2), 2, MILLI * 20);
    fleet.reserve(0, 1, SECOND * 600);
    fleet.run(SECOND, |fleet, _| fleet.saturate(1, 2, MILLI * 100));
    fleet.reserve(0, 1, INSTANT);
    assert_eq!(fleet.run(SECOND * 22, |fleet, _| fleet.saturate(1, 2, MILLI * 100))[0], 1);
}

#[test]
fn steady_rates_and_slots_are_shared_evenly_and_write_nothing() {
    for definition in [slots(12), rate("120/s", 120)] {
        let mut fleet = Fleet::new(definition, 3, MILLI * 10);
        let load = |fleet: &mut Fleet, _| (0..3).for_each(|at| fleet.saturate(at, 4, MILLI * 100));
        fleet.run(SECOND * 2, |fleet, _| fleet.saturate(0, 4, MILLI * 100));
        fleet.run(SECOND * 3, load);
        let revision = fleet.w.stored.revision;
        let served = fleet.run(SECOND * 45, load);
        assert!(total(&served) >= 5300 && served.iter().all(|it| *it >= 1450), "{served:?} of {definition:?}");
        assert_eq!(fleet.w.stored.revision, revision, "{definition:?}");
    }
}

#[test]
fn a_rate_is_used_in_full_whatever_its_burst_and_wherever_the_demand_moves() {
    for (per_second, burst) in [(5, 1), (5, 5), (1000, 100)] {
        let mut fleet = Fleet::new(rate(&format!("{per_second}/s"), burst), 4, MILLI * 2);
        for busy in [0..4, 0..1, 3..4] {
            let load = |fleet: &mut Fleet, _| busy.clone().for_each(|at| fleet.saturate(at, 1, INSTANT));
            fleet.run(SECOND * 3, load);
            let served = fleet.run(SECOND * 10, load);
            let fair = busy.clone().all(|at| served[at] >= per_second * 2);
            assert!(fair && total(&served) * 2 >= per_second * 19, "{served:?} at {per_second}/s, burst {burst}");
        }
        fleet.assert_within_rate();
    }
}

#[test]
fn a_hot_executor_at_four_fifths_of_a_rate_costs_few_calls_and_the_quiet_ones_no_refusals() {
    let mut fleet = Fleet::new(rejecting(rate("1000/s", 200)), 8, MILLI);
    let served = fleet.run(SECOND * 10, |fleet, ms| match ms % 100 {
        turn @ 1..8 => _ = fleet.reserve(turn as usize, 1, INSTANT),
        27.. => _ = fleet.reserve(0, 1, INSTANT),
        _ => {}
    });
    assert!(served[0] >= 7250 && served[1..] == [100; 7], "{served:?}");
    assert!(fleet.renewals.len() <= 160, "{} calls", fleet.renewals.len());
}

/// Case 53
#[test]
fn a_busy_and_a_quiet_executor_among_eight_are_not_refused_below_the_rate() {
    let mut fleet = Fleet::new(rejecting(rate("100/min", 100)), 8, MILLI * 100);
    let mut at_once = 0;
    let served = fleet.run(SECOND * 600, |fleet, ms| {
        if ms % 10_000 == 0 {
            at_once += (0..10).filter(|_| fleet.reserve(0, 1, INSTANT)).count();
        }
        match ms % 180_000 {
            95_000 | 95_300 | 95_600 => _ = fleet.reserve(7, 1, INSTANT),
            95_200 | 95_500 | 95_800 => assert!(fleet.members[7].waiting.is_empty(), "one question was not enough"),
            _ => {}
        }
    });
    assert!(at_once >= 588 && (served[0], served[7]) == (600, 9), "{at_once} at once, {served:?}");
    fleet.assert_within_rate();
}

/// Case 54
#[test]
fn a_redefined_rate_holds_at_once_and_its_burst_is_cut_but_never_filled() {
    let mut fleet = Fleet::new(rate("1000/min", 1000), 2, MILLI * 20);
    fleet.reserve(0, 1, INSTANT);
    fleet.idle(SECOND * 60);
    for (definition, expected) in [(rate("60/min", 10), 17..=20), (rate("600/min", 600), 95..=103)] {
        let before = total(&fleet.served());
        fleet.w.define(definition);
        fleet.idle(MILLI * 100);
        fleet.run(SECOND * 10, |fleet, _| (0..2).for_each(|at| fleet.saturate(at, 5, INSTANT)));
        let served = total(&fleet.served()) - before;
        assert!(expected.contains(&served), "{served} of {definition:?}");
    }
}

#[test]
fn an_executor_that_keeps_waiting_gets_the_margin_of_one_with_little_use() {
    let mut fleet = Fleet::new(rate("600/min", 100), 2, MILLI * 20);
    let mut calls = 0;
    let mut load = |fleet: &mut Fleet, _| {
        while fleet.members.iter().map(|it| it.waiting.len()).sum::<usize>() < 4 {
            calls += 1;
            fleet.reserve(usize::from(calls % 4 == 0), 1, INSTANT);
        }
    };
    fleet.run(SECOND * 40, &mut load);
    let served = fleet.run(SECOND * 120, &mut load);
    assert!(total(&served) >= 1140, "{served:?}");
}
