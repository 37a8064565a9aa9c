//! Links that look well to a simple probe while calls fail, and healthy units that look unwell.

use super::world::{Breakage, PLAIN, World, address};
use leasehold_model::contact::{Lease, MANAGER};
use leasehold_model::host_verdict::Outcome;

/// Lets `set` break a link for 12 s and repair it for 4 s, `cycles` times. Returns who is ready after each step.
fn flap(world: &mut World, cycles: usize, set: impl Fn(&mut World)) -> Vec<Vec<usize>> {
    let mut ready = Vec::new();
    for _ in 0..cycles {
        set(world);
        ready.extend((0..6).map(|_| world.run(2).ready()));
        world.heal();
        ready.extend((0..2).map(|_| world.run(2).ready()));
    }
    ready
}

#[test]
fn u15_a_unit_that_is_cut_off_steps_aside_behind_sidecars_and_when_only_large_packets_vanish() {
    for breakage in [Breakage::Sidecar(0), Breakage::Sidecar(40), Breakage::LargePackets] {
        let mut world = World { breakage, ..World::plain(3) };
        world.separate(&[0, 1], &[2]);
        assert_eq!(world.run(30).ready(), [0, 1], "{breakage:?}");
        assert!(world.stays(120), "{breakage:?}");

        world.heal();
        assert_eq!(world.run(12).ready(), [0, 1, 2], "{breakage:?}");
        assert!(world.stays(120), "{breakage:?}: probes from before the repair have ended since");
    }
}

#[test]
fn u15_a_closed_port_of_the_application_is_found_behind_a_sidecar_that_takes_40_s_to_give_up() {
    let mut world = World { breakage: Breakage::Sidecar(40), ..World::plain(3) };
    world.broken.extend([(0, 2, 1), (1, 2, 1)]);
    assert_eq!(world.run(52).ready(), [0, 1]);
    assert!(world.status().contains("cannot reach u2:7472"));

    // A slow copy usually only has to accept connections, which the sidecar does for it.
    world.units[2].has_slow_copies = true;
    assert!(world.stays(120));
}

#[test]
fn u15_a_new_copy_behind_a_closed_port_takes_no_shard_although_a_sidecar_accepts_connections() {
    let mut world = World { breakage: Breakage::Sidecar(40), ..World::plain(2) };
    world.broken.extend([(0, 2, 1), (1, 2, 1)]);
    world.start(PLAIN);
    for _ in 0..60 {
        assert!(world.run(2).units[2].verdict.unfit[0].is_some());
    }
}

#[test]
fn u15_a_slow_copy_breaks_no_link_and_does_not_keep_a_new_unit_from_joining() {
    let mut world = World::plain(2);
    world.units[1].has_slow_copies = true;
    assert!(world.stays(180));

    world.start(PLAIN);
    assert_eq!(world.run(10).ready(), [0, 1, 2]);
}

#[test]
fn u15_a_copy_that_does_not_mark_its_answers_only_has_to_accept_connections() {
    for answer in [Outcome::Unmarked, Outcome::TurnedAway] {
        let mut world = World::plain(3);
        world.units[2].copies_answer = answer;
        assert!(world.stays(300), "{answer:?}");

        world.broken.extend([(0, 2, 1), (1, 2, 1)]);
        assert_eq!(world.run(30).ready(), [0, 1], "{answer:?}");
    }
}

#[test]
fn u15_a_failure_does_not_count_while_either_end_is_slow_to_answer_its_own_probe() {
    for slow in [0, 1] {
        let mut world = World::plain(2);
        world.units[slow].is_slow = true;
        world.broken.insert((0, 1, MANAGER));
        assert_eq!(world.run(120).ready(), [0, 1]);

        world.units[slow].is_slow = false;
        assert_eq!(world.run(50).ready().len(), 1);
    }
}

#[test]
fn u15_a_unit_stays_aside_while_a_link_fails_for_more_than_half_of_each_minute() {
    let to_units: fn(&mut World) = |world| world.separate(&[0, 1], &[2]);
    let to_database: fn(&mut World) = |world| world.set_database(&[2], false);
    for set in [to_units, to_database] {
        let mut world = World::plain(3);
        let ready = flap(&mut world, 20, set);
        assert!(ready[..15].iter().all(|it| *it == [0, 1, 2]), "it has not failed for 30 s yet");
        assert!(ready[26..].iter().all(|it| *it == [0, 1]), "{ready:?}");
        assert_eq!(world.run(40).ready(), [0, 1, 2]);
    }
}

#[test]
fn u15_a_database_that_flaps_for_all_units_makes_none_step_aside() {
    let ready = flap(&mut World::plain(3), 20, |world| world.set_database(&[0, 1, 2], false));
    assert!(ready.iter().all(|it| *it == [0, 1, 2]));
}

#[test]
fn u15_a_unit_whose_database_link_has_flapped_returns_when_nobody_else_serves() {
    let mut world = World::plain(2);
    flap(&mut world, 10, |world| world.set_database(&[1], false));
    assert_eq!(world.ready(), [0]);

    world.stop(0);
    assert_eq!(world.run(36).ready(), [1]);
}

#[test]
fn u15_single_lost_probes_break_no_link_even_if_every_other_one_is_lost() {
    let mut world = World::plain(2);
    for _ in 0..100 {
        world.separate(&[0], &[1]);
        world.run(2).heal();
        assert_eq!(world.run(2).ready(), [0, 1]);
    }
}

#[test]
fn u15_a_manager_that_misses_an_election_learns_the_leader_from_the_other_managers() {
    for (missing, known) in [(0, None), (2, Some(address(0, MANAGER)))] {
        let mut world = World::plain(3);
        assert_eq!(world.units[missing].parts.known_leader, known);
        world.units[missing].misses_elections = true;
        world.leader = Some(1);

        assert_eq!(world.run(4).units[missing].verdict.leader, None, "the rows may be behind the election");
        assert_eq!(world.run(6).units[missing].verdict.leader, Some(address(1, MANAGER)));

        world.units[missing].misses_elections = false;
        assert!(world.run(2).units.iter().all(|it| it.verdict.leader.is_none()));
    }
}

#[test]
fn u15_rows_that_cannot_be_read_any_more_do_not_overrule_the_election() {
    let mut world = World::plain(3);
    world.units[2].misses_elections = true;
    world.leader = Some(1);
    assert!(world.run(10).units[2].verdict.leader.is_some());

    world.set_database(&[2], false);
    assert_eq!(world.run(2).units[2].verdict.leader, None);
}

#[test]
fn u15_a_unit_that_asks_in_vain_for_a_lease_for_30_s_steps_aside_until_it_gets_one() {
    let mut world = World::plain(3);
    world.units[2].parts.copies[0].lease = Lease::AskedInVain;
    assert!(world.stays(30));
    assert_eq!(world.run(12).ready(), [0, 1]);
    assert!(world.status().contains("unit u2:7470 gets no lease from the leader"));
    assert!(world.stays(120));

    world.units[2].parts.copies[0].lease = Lease::Held;
    assert_eq!(world.run(12).ready(), [0, 1, 2]);
}

#[test]
fn u15_no_unit_steps_aside_if_none_gets_a_lease_or_if_its_executor_does_not_ask() {
    let mut world = World::plain(3);
    world.units.iter_mut().for_each(|it| it.parts.copies[0].lease = Lease::AskedInVain);
    assert!(world.stays(120));

    world.units[0].parts.copies[0].lease = Lease::Held;
    world.units[1].parts.copies[0].lease = Lease::Unknown;
    assert!(world.stays(28));
    world.units[2].parts.copies[0].lease = Lease::Held;
    assert!(world.stays(120));
}

#[test]
fn u15_a_unit_whose_application_gets_no_session_stays_aside_until_it_can_log_in() {
    let mut world = World::plain(3);
    world.units[2].can_log_in = false;
    assert!(world.stays(120), "the sessions that are open still work");

    world.units[2].parts.copies[0].store_fails = true;
    assert_eq!(world.run(18).ready(), [0, 1]);
    assert!(world.run(4).status().contains("unit u2:7470 cannot reach the database"));

    // An executor without shards does not use the database.
    world.units[2].parts.copies[0].store_fails = false;
    assert!(world.stays(120));
    world.units[2].can_log_in = true;
    assert_eq!(world.run(12).ready(), [0, 1, 2]);
}

#[test]
fn u15_a_unit_that_is_aside_does_not_return_while_it_cannot_log_in() {
    let mut world = World::plain(3);
    world.units[2].can_log_in = false;
    world.separate(&[0, 1], &[2]);
    world.run(40).heal();
    assert_eq!(world.run(120).ready(), [0, 1]);
}

#[test]
fn u15_no_unit_steps_aside_if_only_a_partition_is_away_or_if_no_application_gets_a_session() {
    let mut world = World::plain(3);
    world.units[2].parts.copies[0].store_fails = true;
    assert!(world.stays(120));

    for unit in &mut world.units {
        unit.can_log_in = false;
        unit.parts.copies[0].store_fails = true;
    }
    assert!(world.stays(120));
}

#[test]
fn u15_a_lone_unit_is_unready_while_its_machine_lacks_its_address() {
    let mut world = World::plain(1);
    world.units[0].parts.lost_address = Some([10, 0, 0, 7].into());
    let why = world.run(2).units[0].verdict.not_ready.clone().unwrap();
    assert!(why.contains("no longer has the address 10.0.0.7"), "{why}");

    world.units[0].parts.lost_address = None;
    assert_eq!(world.run(2).ready(), [0]);
}
