//! Units that are busy, slow or many, and whose links work.

use super::world::{Breakage, PLAIN, World};
use leasehold_model::contact::Lease;
use leasehold_model::host_verdict::Outcome;
use std::time::Duration;

fn all(count: usize) -> Vec<usize> {
    Vec::from_iter(0..count)
}

/// The probes that a unit sends to others in five minutes, on average.
fn probes_of_a_unit(mut world: World) -> usize {
    let before = world.run(120).probes;
    (world.run(300).probes - before) / world.units.len()
}

#[test]
fn b3_an_idle_unit_sends_at_most_half_as_many_probes_again_as_one_among_three() {
    let among_three = probes_of_a_unit(World::plain(3));
    for count in [4, 5, 12, 30, 60] {
        let among_many = probes_of_a_unit(World::plain(count));
        assert!(2 * among_many <= 3 * among_three, "{among_many} among {count}, and {among_three} among three");
    }
}

#[test]
fn b3_traffic_stands_for_most_probes_of_a_copy() {
    let mut busy = World::plain(3);
    busy.calls = (0..3).flat_map(|from| (0..3).map(move |to| (from, to))).collect();

    // Half of an idle unit's probes go to managers.
    let idle = probes_of_a_unit(World::plain(3));
    assert_eq!(probes_of_a_unit(busy), idle / 2 + idle / 10);
}

#[test]
fn b3_a_cut_link_heals_in_time_from_its_first_failed_call_at_any_size() {
    for (count, idle_s) in [(12, 0), (12, 10), (60, 0), (60, 50)] {
        let mut world = World::plain(count);
        world.run(idle_s).broken.insert((3, 7, 1));
        world.calls.insert((3, 7));
        assert_eq!(world.run(30).ready().len(), count - 1, "among {count}");
    }
}

#[test]
fn b3_a_unit_that_nobody_reaches_steps_aside_although_only_one_caller_has_noticed() {
    for idle_s in [0, 30, 60] {
        let mut world = World::plain(60);
        world.run(idle_s).broken.extend((0..60).filter(|from| *from != 3).map(|from| (from, 3, 1)));
        world.calls.insert((7, 3));
        let changes = world.changes;

        let others = Vec::from_iter((0..60).filter(|at| *at != 3));
        assert_eq!(world.run(36).ready(), others);
        assert_eq!(world.changes - changes, 2, "only its readiness and its copy have changed");
    }
}

#[test]
fn b1_a_503_breaks_a_link_only_while_nothing_marked_crosses_it() {
    let mut world = World { breakage: Breakage::Unavailable, ..World::plain(3) };
    world.broken.extend([(0, 2, 1), (1, 2, 1)]);
    world.streams.extend([(0, 2), (1, 2)]);
    assert!(world.stays(300));

    world.streams.clear();
    assert_eq!(world.run(36).ready(), [0, 1]);
}

#[test]
fn b1_a_limiter_that_lets_a_probe_through_now_and_then_breaks_no_link() {
    let mut world = World { breakage: Breakage::Unavailable, ..World::plain(3) };
    for _ in 0..20 {
        world.broken.extend([(0, 2, 1), (1, 2, 1)]);
        assert!(world.stays(10));
        world.heal();
        assert!(world.stays(2));
    }
}

#[test]
fn b1_a_full_copy_that_refuses_its_own_unit_too_breaks_no_link() {
    let mut world = World::plain(3);
    world.units[2].copies_answer = Outcome::Unavailable;
    assert!(world.stays(300));
}

#[test]
fn u15_a_stream_does_not_hide_that_new_connections_fail() {
    for breakage in [Breakage::NoConnection, Breakage::Sidecar(0)] {
        let mut world = World { breakage, ..World::plain(3) };
        world.streams.extend([(0, 2), (1, 2)]);
        world.run(10).broken.extend([(0, 2, 1), (1, 2, 1)]);
        assert_eq!(world.run(36).ready(), [0, 1], "{breakage:?}");
    }
}

#[test]
fn b1_no_set_of_overloaded_units_changes_the_leader_or_turns_a_newcomer_away() {
    for slow_units in 0..1 << 5 {
        let mut world = World::plain(4);
        world.start(PLAIN);
        for (at, unit) in world.units.iter_mut().enumerate() {
            unit.is_slow = slow_units >> at & 1 == 1;
        }

        for _ in 0..60 {
            let is_unready = world.run(2).units.iter().any(|it| it.verdict.not_ready.is_some());
            assert_eq!((is_unready, world.leader), (false, Some(0)), "{slow_units:05b}");
        }
        world.units.iter_mut().for_each(|it| it.is_slow = false);
        assert_eq!((world.run(20).ready(), world.leader), (all(5), Some(0)), "{slow_units:05b}");
    }
}

#[test]
fn b1_an_overloaded_unit_does_not_step_aside_for_a_lease_that_it_is_too_slow_to_get() {
    let mut world = World::plain(3);
    world.units[2].is_slow = true;
    world.units[2].parts.copies[0].lease = Lease::AskedInVain;
    assert!(world.stays(120));
}

#[test]
fn b1_an_overloaded_unit_does_not_step_aside_for_the_database_until_it_is_prompt_again() {
    let mut world = World::plain(3);
    world.units[2].is_slow = true;
    world.run(4).set_database(&[2], false);
    assert!(world.stays(120));

    world.units[2].is_slow = false;
    assert!(world.stays(20));
    assert_eq!(world.run(20).ready(), [0, 1]);
}

#[test]
fn b2_a_unit_whose_logins_are_too_slow_steps_aside_only_if_the_database_is_quick_for_another() {
    for (slow_units, ready) in [(&[2][..], &[0, 1][..]), (&[0, 1, 2], &[0, 1, 2])] {
        let mut world = World::plain(3);
        for at in slow_units {
            world.units[*at].round_trip = Duration::from_secs(1);
            world.units[*at].can_log_in = false;
        }
        assert_eq!(world.run(24).ready(), ready);
        assert!(world.stays(120));
    }
}
