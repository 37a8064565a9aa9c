//! Which units serve: single rules here, and the outcome for any fault in `properties`.

mod evidence;
mod load;
mod properties;
mod world;

use leasehold_model::contact::{MANAGER, ROUND};
use world::{Kind, PLAIN, WORKER, World};

/// Adds `count` units in another network.
fn add_strangers(world: &mut World, count: usize) -> Vec<usize> {
    let new = Vec::from_iter((world.units.len()..).take(count));
    world.separate(&Vec::from_iter((0..20).filter(|at| !new.contains(at))), &new);
    new.iter().for_each(|_| world.start(PLAIN));
    world.run(20);
    new
}

fn seconds_until_ready(world: &mut World, at: usize) -> u64 {
    (2..1000).step_by(2).find(|_| world.run(2).ready().contains(&at)).unwrap()
}

#[test]
fn u15_a_link_that_fails_for_less_than_15_s_and_less_than_half_of_the_time_changes_nothing() {
    let mut world = World::plain(3);
    for _ in 0..5 {
        world.separate(&[1], &[0]);
        world.set_database(&[2], false);
        assert!(world.stays(12));
        world.heal();
        assert!(world.stays(20));
    }
}

#[test]
fn u15_neither_overload_nor_a_crashing_application_breaks_a_link() {
    let mut world = World::plain(3);
    world.units[1].is_slow = true;
    for seconds in [2, 10, 60] {
        for listens in [false, true] {
            world.units[2].parts.copies[0].listens = listens;
            assert!(world.stays(seconds));
        }
    }
    // Its backlog is full, also for its own unit.
    world.broken.extend((0..3).map(|from| (from, 2, 1)));
    assert!(world.stays(120));
}

#[test]
fn u15_after_an_outage_or_a_quick_failover_each_unit_has_30_s_to_find_the_database() {
    for outage in [0, 60, 3600] {
        let mut world = World::plain(3);
        world.set_database(&[0, 1, 2], false);
        assert!(world.stays(outage));
        world.session += 1;
        world.set_database(&[0], true);
        assert!(world.stays(28));
        world.set_database(&[1], true);
        assert_eq!(world.run(6).ready(), [0, 1]);
    }
}

#[test]
fn u15_neither_a_late_greeting_nor_a_new_servers_clock_makes_a_unit_step_aside_in_an_outage() {
    for skew_ms in [-600_000, 0, 600_000] {
        let mut world = World { session: 1, skew_ms, ..World::plain(3) };
        world.run(40).set_database(&[0, 1, 2], false);
        let late = world.units[0].contact.greeting(world.now, "1".into());
        assert!(world.stays(60));
        world.units[1].contact.greeted(world.now, late);
        assert!(world.stays(60));
    }
}

#[test]
fn u15_among_equals_the_present_group_stays_or_else_the_leaders_or_else_the_oldest() {
    let mut world = World { leader: Some(1), ..World::plain(2) };
    world.separate(&[0], &[1]);
    assert_eq!(world.run(40).ready(), [1]);
    let mut world = World::plain(3);
    world.separate(&[1], &[2]);
    assert_eq!(world.run(40).ready(), [0, 1]);
    let mut world = World::plain(3);
    world.separate(&[1], &[0, 2]);
    world.run(40).broken.retain(|(from, to, _)| *from != 0 && *to != 0);
    assert!(world.stays(120) && world.ready() == [0, 2]);
}

#[test]
fn u15_the_pause_of_a_link_that_keeps_breaking_doubles_is_capped_and_ends_when_nobody_else_serves() {
    let mut world = World::plain(2);
    let flap = |world: &mut World| {
        // The breaks are more than a minute apart, so the link does not count as broken between them.
        world.run(60).separate(&[0], &[1]);
        world.run(30).heal();
    };
    for pause in [6, 12, 24, 48, 96, 192, 300, 300] {
        flap(&mut world);
        assert_eq!(seconds_until_ready(&mut world, 1), 2 + pause);
    }
    flap(&mut world);
    world.run(20).stop(0);
    assert_eq!(seconds_until_ready(&mut world, 1), 2);
}

#[test]
fn u15_a_new_copy_behind_a_closed_port_takes_no_shard_and_halts_the_rollout() {
    for (old, copies) in [(1, 1), (3, 1), (1, 2), (3, 2)] {
        let mut world = World::plain(old);
        world.broken.extend((0..old).map(|from| (from, old, 1)));
        world.start(Kind { copies, ..PLAIN });
        for _ in 0..60 {
            assert_eq!(world.run(2).ready(), Vec::from_iter(0..old));
            assert!(world.units[old].verdict.unfit[0].is_some());
        }
        assert!(world.status().contains(&format!("cannot reach u{old}:7472")));
        world.heal();
        assert!(seconds_until_ready(&mut world, old) <= 12);
    }
}

#[test]
fn u15_a_copy_that_is_cut_off_steps_aside_alone() {
    let mut world = World::of(&[Kind { copies: 2, ..PLAIN }; 3], 0);
    world.broken.insert((0, 2, 1));
    assert_eq!(world.run(40).ready(), [0, 1, 2]);
    assert!(matches!(world.units[2].verdict.unfit[..], [Some(_), None]));
    assert!(world.status().starts_with("the copy at u2:7472 steps aside, because unit u0:7470 cannot reach u2:7472"));
}

#[test]
fn u15_workers_count_for_neither_side_and_do_not_lead_from_outside_the_group() {
    let mut world = World::of(&[WORKER, WORKER, PLAIN, PLAIN, PLAIN], 0);
    world.separate(&[0, 1, 2], &[3, 4]);
    assert_eq!((world.run(40).ready(), world.leader), (vec![3, 4], Some(3)));
    assert_eq!(world.status().matches("steps aside").count(), 1);
}

#[test]
fn u15_newcomers_do_not_vouch_for_each_other_and_do_not_win_a_race_to_the_database() {
    let mut world = World::plain(3);
    let strangers = add_strangers(&mut world, 4);
    world.stop(0);
    assert_eq!((world.run(60).ready(), world.leader), (vec![1, 2], Some(1)));
    assert!(world.status().contains("so unit u3:7470 neither leads nor takes shards"));
    world.set_database(&[1, 2, 3, 4, 5, 6], false);
    world.run(10).set_database(&strangers, true);
    assert!(world.stays(28) && world.leader.is_none());
}

#[test]
fn u15_strangers_take_over_when_no_member_is_live_and_yield_for_ten_minutes() {
    for (seconds, expected) in [(540, &[5][..]), (620, &[2, 3, 4])] {
        let mut world = World::plain(2);
        let strangers = add_strangers(&mut world, 3);
        (0..2).for_each(|at| world.stop(at));
        assert_eq!(world.run(12).ready(), strangers);
        world.run(seconds).start(PLAIN);
        assert_eq!(world.run(16).ready(), expected);
        assert!(world.stays(1200));
    }
}

#[test]
fn u15_a_unit_that_never_had_company_keeps_one_out_and_yields_to_two() {
    let mut world = World::plain(1);
    world.separate(&[0], &[1, 2]);
    for expected in [&[0][..], &[1, 2]] {
        world.start(PLAIN);
        assert_eq!(world.run(30).ready(), expected);
    }
}

#[test]
fn u15_with_the_setting_no_member_steps_aside_and_strangers_stay_out() {
    let mut world = World::of(&[Kind { ignores_links: true, ..PLAIN }; 4], 0);
    world.separate(&[0], &[1, 2, 3]);
    world.set_database(&[3], false);
    add_strangers(&mut world, 1);
    assert_eq!((world.run(120).ready(), world.leader), (vec![0, 1, 2, 3], Some(1)));
}

#[test]
fn u15_the_rows_of_a_healthy_cluster_are_small_and_need_no_extra_round() {
    let world = World::plain(30);
    assert!(world.units.iter().all(|it| it.contact.note(world.now).links.is_empty()));
    assert!(!world.units.iter().any(|it| it.contact.is_round_urgent(world.now)));
}

#[test]
fn u11_a_leader_that_fewer_than_half_reach_yields_before_a_lease_ends() {
    for (cut_off, leader) in [(&[1, 2, 3][..], 1), (&[2, 3], 0)] {
        let mut world = World::of(&[PLAIN, PLAIN, PLAIN, PLAIN, WORKER, WORKER], 0);
        world.broken.extend(cut_off.iter().map(|from| (*from, 0, MANAGER)));
        assert_eq!((world.run(8).leader, world.ready().len()), (Some(leader), 6));
    }
}

#[test]
fn u11_a_vanished_unit_makes_no_stranger() {
    let mut world = World::plain(2);
    world.units.iter_mut().for_each(|it| it.runs = false);
    world.start(PLAIN);
    assert!((0..5).all(|_| world.run(2).units[2].verdict.not_ready.is_none()));
    assert_eq!(world.ready(), [2]);
}

/// Two units that serve, and a third that starts with two copies. Unit 0 cannot reach the second copy.
fn with_a_new_copy_that_one_unit_cannot_reach() -> World {
    let mut world = World::plain(2);
    world.broken.insert((0, 2, 2));
    world.start(Kind { copies: 2, ..PLAIN });
    world
}

#[test]
fn u15_a_new_copy_of_a_serving_unit_takes_no_shard_until_every_other_unit_has_reached_it() {
    let mut world = with_a_new_copy_that_one_unit_cannot_reach();
    for _ in 0..5 {
        world.run(2);
        assert!(world.units[2].verdict.unfit[1].is_some());
    }
    assert_eq!(world.units[2].verdict.unfit[0], None, "the copy that all reach does not wait");

    world.heal();
    world.run(4);
    assert_eq!(world.units[2].verdict.unfit, [None, None]);
}

#[test]
fn rounds_are_urgent_while_a_copy_waits_to_be_admitted() {
    let mut world = with_a_new_copy_that_one_unit_cannot_reach();
    world.run(10);
    assert!(!world.units[2].contact.is_starting());
    assert!(world.units[2].contact.is_round_urgent(world.now));

    world.heal();
    world.run(10);
    assert!(!world.units[2].contact.is_round_urgent(world.now));
}

#[test]
fn a_greeting_that_shows_a_changed_row_makes_one_round_urgent() {
    let mut world = World::plain(2);
    world.units[1].parts.copies[0].listens = false;
    world.run(2);
    assert!(!world.units[0].contact.is_round_urgent(world.now), "it read the rows before the other unit wrote");

    let greeting = world.units[1].contact.greeting(world.now, "0".into());
    world.units[0].contact.greeted(world.now, greeting);
    assert!(world.units[0].contact.is_round_urgent(world.now));

    // It has probed the closed port meanwhile, and needs one more round to withdraw that doubt.
    world.run(4);
    assert!(!world.units[0].contact.is_round_urgent(world.now));
}

#[test]
fn a_unit_without_a_row_is_probed_until_it_has_been_silent_for_a_minute() {
    let is_probed_next = |world: &World| {
        let mut unit = world.units[0].clone();
        let probes = unit.contact.tick(world.now.plus(ROUND), &unit.parts);
        probes.iter().any(|probe| &*probe.unit == "1")
    };
    let mut world = World::plain(2);
    world.stop(1);
    // The silence counts from this round, which finds that the row is gone.
    world.run(2);

    assert!(is_probed_next(world.run(58)));
    assert!(!is_probed_next(world.run(2)));
}
