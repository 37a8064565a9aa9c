//! What `status` and may-restart say while hosts come and go.

use super::deployment::Deployment;
use super::service::{SECOND, Service};
use super::world::{LEASE, World, settings};
use leasehold_model::ManagerId;
use leasehold_model::history::Entry;
use leasehold_model::report::Level;

fn awaited(s: &Deployment) -> String {
    s.summary().restart_blocker.unwrap_or_default().replace(" left in the last 10 minutes and did not come back", "")
}

#[test]
fn nobody_waits_for_hosts_that_a_rollout_replaced_by_new_names() {
    for surges in [false, true] {
        let mut s = Deployment::new(3, 0);
        for old in 1..=6 {
            s.run(10);
            if surges {
                s.start(old + 3);
                s.stop(old);
            } else {
                s.stop(old);
                assert_eq!(awaited(&s), format!("e{old}"));
                s.start(old + 3);
            }
            assert_eq!(awaited(&s), "");
        }
        s.stop(7);
        assert_eq!(awaited(&s), "e7", "each new name replaces only one");
    }
}

#[test]
fn nobody_waits_for_a_fleet_that_was_killed_after_its_successors_had_started() {
    let mut s = Deployment::new(2, 0);
    s.run(10);
    [3, 4].into_iter().for_each(|n| s.start(n));
    s.hosts.retain(|n| *n > 2);
    s.run(65);
    assert_eq!((&*awaited(&s), &*s.troubles()), ("", ""));
}

#[test]
fn a_host_that_vanished_is_missing_until_a_later_one_replaces_it() {
    let mut s = Deployment::new(2, 0);
    s.run(20);
    s.start(3);
    s.run(5);
    s.hosts.remove(&1);
    s.run(65);
    assert_eq!((&*awaited(&s), s.w.full_status().missing_executors.len()), ("e1", 1));
    s.start(4);
    assert_eq!((&*awaited(&s), &*s.troubles()), ("", ""));
}

#[test]
fn hosts_that_started_together_do_not_replace_each_other() {
    let mut s = Deployment::new(3, 0);
    s.stop(1);
    assert_eq!(awaited(&s), "e1");
}

#[test]
fn the_banner_is_not_calm_while_shards_go_from_one_load_to_the_next() {
    let mut s = Deployment::new(1, 0);
    s.loading.extend([2, 3]);
    for (next, level) in [(2, Level::Moving), (3, Level::NotServed)] {
        s.hosts.clear();
        s.w.deregister(next - 1);
        s.start(next);
        s.run(9);
        assert_eq!(s.summary().level, level, "{}", s.summary().sentence);
    }
    assert!(s.summary().sentence.starts_with("12 of 12 shards are out of service (for 2"), "{}", s.summary().sentence);
    s.loading.clear();
    s.run(1);
    assert_eq!(s.summary().level, Level::Served);
}

#[test]
fn the_banner_is_not_calm_while_a_release_takes_long() {
    let mut s = Deployment::new(2, 0);
    s.hosts.remove(&2);
    s.w.drain("e2", true);
    s.run(10);
    assert_eq!(s.summary().level, Level::Moving);
    s.run(6);
    assert_eq!(s.summary().level, Level::NotServed);
}

/// P1. Until then the shares are unknown, so further shards may be due.
#[test]
fn a_new_leader_calls_no_host_settled_until_every_host_has_reported() {
    let mut service = Service::new(12, &["a", "b"]);
    service.run(6 * SECOND);
    assert_eq!(service.served(), 12);

    let late = service.hosts.remove("b").unwrap();
    service.w = World::take_over(service.w.stored, settings(), ManagerId::from_u128(77), service.w.now);
    service.host("a").settled = false;
    service.run(3 * SECOND);
    assert!(!service.hosts["a"].settled);

    service.hosts.insert("b", late);
    service.until(LEASE / 2, |it| it.hosts["a"].settled);
}

/// The history never learns when a gap ended if the leader changed during it.
#[test]
fn a_short_reload_is_not_counted_from_an_old_hand_over_whose_end_is_unknown() {
    let mut s = Deployment::new(1, 0);
    s.hosts.clear();
    s.w.deregister(1);
    s.loading.insert(2);
    s.start(2);
    let stored = Vec::from_iter(s.w.history.history().entries().map(|entry| Entry::clone(entry)));
    let hand_over = &stored.last().unwrap().transfers[0];
    assert!(hand_over.since_ms.is_some());
    assert_eq!(hand_over.not_served_ms, None);

    s.fail_over();
    s.w.history.restore(stored);
    s.loading.clear();
    s.run(60);
    assert_eq!(s.summary().level, Level::Served);

    s.loading.insert(2);
    s.run(2);
    assert_eq!(s.summary().level, Level::Moving, "{}", s.summary().sentence);
}
