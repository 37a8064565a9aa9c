//! A failure costs only what failed: C1, C2, C4 and C5.

use super::service::{Reporter, SECOND, Service};
use super::world::{LEASE, World, executor, settings};
use leasehold_model::command::{Command, Draft};
use leasehold_model::host_report::HostReport;
use leasehold_model::leader::Finding;
use leasehold_model::plan::{Plan, Question};
use leasehold_model::progress::Progress;
use leasehold_model::protocol::{Ending, Renewal};
use leasehold_model::steering::Steer;
use leasehold_model::{ManagerId, ShardId, Tick};
use std::collections::BTreeSet;
use std::sync::Arc;

const FOUR: [&str; 4] = ["a", "b", "c", "d"];
const SHARD: ShardId = ShardId(7);

fn serving(shards: u32) -> Service {
    let mut service = Service::new(shards, &FOUR);
    service.run(6 * SECOND);
    assert_eq!(service.served(), shards as usize);
    service
}

fn move_to(name: &str) -> Steer {
    Steer::Move(SHARD, name.parse().unwrap())
}

/// C1.
#[test]
fn a_shard_that_every_host_refuses_holds_up_no_join_drain_or_rollout() {
    let mut service = Service::new(64, &FOUR);
    service.refused.insert(SHARD);
    service.until(5 * SECOND, |it| it.hosts.values().all(|host| host.settled));
    service.start("e");
    service.until(2 * SECOND, |it| it.hosts["e"].settled && it.hosts["e"].served() >= 12);
    for name in FOUR {
        service.host(name).stopping = true;
        service.until(2 * SECOND, |it| it.hosts[name].served() == 0 && it.served() == 63);
        service.leave(service.hosts[name].n, Ending::Stop);
        service.start(name);
        service.until(2 * SECOND, |it| it.hosts[name].settled);
    }
    service.run(SECOND);
    let status = service.w.full_status();
    assert!(status.troubles[0].starts_with("shard 7 is refused by every executor"), "{:?}", status.troubles);
    assert_eq!((status.set_aside, status.restart_blocker(None)), (1, None));
    assert!(service.explain(SHARD).contains("it is a bad shard"));
    service.refused.clear();
    service.until(2 * LEASE, |it| it.served() == 64);
    assert_eq!(service.w.full_status().troubles, [""; 0]);
}

/// C1.
#[test]
fn one_move_after_half_a_lease_tells_a_bad_shard_from_storage_that_is_down() {
    for is_down in [false, true] {
        let mut service = serving(64);
        service.refused.extend((0..64).map(ShardId).filter(|shard| is_down || *shard == SHARD));
        // No other load shows that storage works.
        service.steer(Steer::Pause);
        service.steer(move_to("b"));
        service.run(SECOND);
        service.steer(Steer::Resume);
        service.start("e");
        assert_eq!(service.run(28 * SECOND), 63);
        if is_down {
            assert_eq!(service.run(5 * LEASE), 62);
        } else {
            service.until(4 * SECOND, |it| it.hosts["e"].settled && it.hosts["e"].served() >= 12);
        }
        assert_eq!(service.findings.iter().any(|it| matches!(it, Finding::Bad(_))), !is_down);
    }
}

/// C2.
#[test]
fn a_poison_shard_among_1024_is_parked_and_all_others_are_served_within_two_minutes() {
    let cases = [
        (Reporter::Holder, 1, 128, false),
        (Reporter::Holder, usize::MAX, 7, true),
        (Reporter::Successor, 4, 1023, true),
    ];
    for (reporter, loads_at_once, shard, running) in cases {
        let (mut service, shard) = (if running { serving(1024) } else { Service::new(1024, &FOUR) }, ShardId(shard));
        (service.reporter, service.loads_at_once, service.poison) = (reporter, loads_at_once, [shard].into());
        if running {
            let owner = FOUR[shard.index() / 256];
            service.leave(service.hosts[owner].n, Ending::Crash { interrupted: None });
            service.start(owner);
        }
        service.run(120 * SECOND);
        assert_eq!((service.w.stored.parked(), service.run(3 * LEASE)), ([shard].into(), 1023), "{shard}");
        assert!(service.crashes <= 5, "{}", service.crashes);
        let troubles = service.w.full_status().troubles;
        assert!(
            troubles[0].starts_with(&format!("shard {shard} is parked by the leader (loading it ended")),
            "{troubles:?}"
        );
    }
}

/// C2.
#[test]
fn a_poison_shard_is_parked_although_nobody_reports_the_crashes() {
    let mut service = Service::new(64, &FOUR);
    (service.reporter, service.poison) = (Reporter::Nobody, [SHARD].into());
    service.run(6 * LEASE);
    assert_eq!((service.w.stored.parked(), service.run(LEASE)), ([SHARD].into(), 63));
}

/// C2.
#[test]
fn nothing_is_parked_while_every_load_ends_its_process() {
    let mut service = serving(16);
    service.poison = (0..16).map(ShardId).collect();
    service.steer(move_to("a"));
    service.run(5 * LEASE);
    assert!(service.crashes > 32, "{}", service.crashes);
    service.poison.clear();
    service.until(3 * LEASE, |it| it.served() == 16);
}

/// C2.
#[test]
fn a_crash_counts_only_against_the_shards_that_the_holder_names() {
    let mut service = Service::new(8, &["a"]);
    service.load_time = LEASE;
    for _ in 0..2 {
        service.run(4 * SECOND);
        service.leave(service.hosts["a"].n, Ending::Crash { interrupted: Some([SHARD].into()) });
        service.start("a");
    }
    let troubles = service.w.full_status().troubles;
    assert!(troubles[0].starts_with("two processes ended or lost their leases while loading shard 7:"), "{troubles:?}");
}

/// C2.
#[test]
fn a_crash_counts_against_inherited_shards_only_if_their_grant_was_sent() {
    for (sent, counts) in [("nothing", false), ("an older set", false), ("by stream", true), ("by renewal", true)] {
        let mut service = serving(16);
        let (first, second, before) = (service.hosts["a"].n, service.hosts["b"].n, service.w.stored.revision);
        service.leave(first, Ending::Crash { interrupted: None });
        assert!(service.w.up_to_date_claim(second).shards.len() > 4);
        service.hosts.remove("a");
        match sent {
            "an older set" => service.w.core.note_streamed(executor(second), before),
            "by stream" => service.w.core.note_streamed(executor(second), service.w.stored.revision),
            "by renewal" => service.until(SECOND, |it| it.hosts["b"].held.len() > 4),
            _ => {}
        }
        assert_eq!(crash_fails_a_move(&mut service, "b"), counts, "{sent}");
    }
}

/// P2. Otherwise a process that keeps crashing would take a shard out of service with each start.
#[test]
fn a_move_to_a_dead_process_fails_although_its_grant_was_not_sent() {
    let mut service = serving(16);
    service.host("a").restarts_at = Some(Tick::NEVER);
    service.steer(move_to("a"));
    service.run(SECOND);
    assert!(crash_fails_a_move(&mut service, "a"));
}

#[test]
fn a_process_whose_lease_lapses_during_a_load_is_not_said_to_have_ended() {
    let mut service = serving(16);
    service.host("a").restarts_at = Some(Tick::NEVER);
    service.steer(move_to("a"));
    service.run(2 * LEASE);

    let findings = format!("{:?}", service.findings);
    assert!(findings.contains("did not load: its lease lapsed"), "{findings}");
    assert!(!findings.contains("ended"), "{findings}");
}

fn crash_fails_a_move(service: &mut Service, name: &'static str) -> bool {
    service.leave(service.hosts[name].n, Ending::Crash { interrupted: None });
    service.start(name);
    service.run(SECOND);
    service.findings.iter().any(|it| matches!(it, Finding::MoveFailed(..)))
}

/// C2.
#[test]
fn parking_outlasts_an_older_leader_and_ends_only_with_unpark() {
    let mut service = serving(16);
    service.steer(Steer::Park(SHARD));
    assert_eq!(service.run(LEASE), 15);
    let transfers = service.w.history.history().entries().flat_map(|entry| &entry.transfers);
    assert!(Vec::from_iter(transfers).iter().any(|it| it.cause == "shard 7 is parked" && it.asked_by.is_some()));
    let request = service.steer(move_to("a"));
    assert!(service.w.refusal(request).to_string().contains("unpark it first"));

    let mut older = Draft::on(&service.w.stored);
    let grants = vec![(SHARD, executor(service.hosts["a"].n))];
    assert!(older.apply(&Command::Plan(Plan { grants, ..Plan::default() })).is_ok());
    let stored = older.finish().0.with_records(service.w.stored.stored_records()).unwrap();
    service.w = World::take_over(Arc::new(stored), settings(), ManagerId::from_u128(2), service.w.now);
    service.run(LEASE);
    assert_eq!(service.w.owners()[SHARD.index()], None);
    assert!(service.explain(SHARD).contains("it is parked by ann"));
    service.steer(Steer::Unpark(SHARD));
    service.until(SECOND, |it| it.served() == 16);
}

#[test]
fn unpark_offers_a_refused_shard_at_once_whether_it_was_parked_or_not() {
    for is_parked in [true, false] {
        let mut service = Service::new(16, &FOUR);
        service.refused.insert(SHARD);
        service.run(4 * LEASE);
        if is_parked {
            service.steer(Steer::Park(SHARD));
        }
        service.refused.clear();
        assert_eq!(service.run(SECOND), 15);
        service.steer(Steer::Unpark(SHARD));
        service.until(SECOND, |it| it.served() == 16);
    }
}

#[test]
fn the_history_counts_a_hung_applications_shards_as_not_served_from_when_it_hung() {
    let mut service = serving(16);
    let (n, w) = (service.hosts["a"].n, &mut service.w);
    let progress = Some(Progress { number: u64::MAX, failed: true, failed_ms: 4000, ..Progress::default() });
    let report = HostReport { number: u64::MAX, unfit: Some("silent".to_owned()), ..HostReport::default() };
    w.ask_to_renew(Renewal { report, progress, ..w.renewal(n, w.up_to_date_claim(n), u64::MAX) });
    service.run(3 * SECOND);
    let transfers = service.w.history.history().entries().flat_map(|entry| &entry.transfers);
    let gaps = Vec::from_iter(transfers.filter(|it| it.cause == "unfit: silent").filter_map(|it| it.not_served_ms));
    assert!(!gaps.is_empty() && gaps.iter().all(|ms| (4000..7000).contains(ms)), "{gaps:?}");
}

/// C4.
#[test]
fn a_host_that_was_killed_gets_no_shard_of_one_that_stops_three_seconds_later() {
    for drains in [false, true] {
        let mut service = serving(1024);
        service.host("a").restarts_at = Some(Tick::NEVER);
        service.run(3 * SECOND);
        if drains {
            service.host("b").stopping = true;
        } else {
            let stopped = service.hosts.remove("b").unwrap();
            service.leave(stopped.n, Ending::Stop);
        }
        let within = if drains { 3 * SECOND } else { SECOND * 7 / 10 };
        service.until(within, |it| it.hosts["c"].served() + it.hosts["d"].served() == 768);
        assert_eq!(service.w.owned(service.hosts["a"].n), 256);
        if drains {
            assert!(service.w.full_status().restart_blocker(None).unwrap().starts_with("a has been silent"));
        }
    }
}

/// C4.
#[test]
fn a_host_that_answers_late_gets_its_share_then() {
    let mut service = serving(60);
    service.host("a").restarts_at = Some(Tick::NEVER);
    service.w.drain("b", true);
    service.run(2 * SECOND);
    assert_eq!(service.findings, [Finding::Silent("a".parse().unwrap())]);
    service.host("a").restarts_at = None;
    service.until(SECOND, |it| it.hosts["a"].served() == 20);
}

/// C5.
#[test]
fn hosts_that_start_late_take_the_shards_that_wait_to_load_and_each_only_once() {
    let mut service = Service::new(1024, &["a"]);
    service.loads_at_once = 1;
    // These are not the first loads of the shards.
    service.run(3 * SECOND);
    service.leave(service.hosts["a"].n, Ending::Stop);
    service.start("a");
    service.run(14 * SECOND);
    for name in &FOUR[1..] {
        service.run(SECOND / 2);
        service.start(name);
    }
    for _ in 0..200 {
        assert_eq!(service.served(), service.run(SECOND / 10), "no served shard moves");
    }
    service.until(10 * SECOND, |it| it.served() == 1024);
    assert_eq!(BTreeSet::from_iter(&service.broken_off).len(), service.broken_off.len());
}

/// C5.
#[test]
fn loads_that_run_side_by_side_are_not_broken_off() {
    let mut service = serving(64);
    service.load_time = 20 * SECOND;
    let stopped = service.hosts.remove("a").unwrap();
    service.leave(stopped.n, Ending::Stop);
    service.run(10 * SECOND);
    service.start("e");
    service.run(LEASE);
    assert_eq!(service.broken_off, []);
}

#[test]
fn status_explain_plan_and_move_quote_the_same_objection() {
    let mut service = serving(16);
    service.host("d").stopping = true;
    service.run(SECOND);
    let request = service.steer(move_to("d"));
    let w = &service.w;
    assert!(w.refusal(request).to_string().ends_with("this one is stopping"));
    assert_eq!(w.full_status().executors[3].objection.as_deref(), Some("is stopping"));
    assert_eq!(w.core.previewer(w.now).answer(&Question::default()).unwrap().objections, ["d is stopping"]);
    assert!(service.explain(SHARD).contains("not every executor may take it: d is stopping"));
}
