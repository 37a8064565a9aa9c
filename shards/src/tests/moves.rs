//! Moves that callers do not notice: P1 to P6, and cases 80 to 84.

use super::service::{FOREVER, SECOND, Script, Step};
use super::world::{LEASE, MOMENT, Process, World, cluster, until};
use leasehold_model::history::Query;
use leasehold_model::report::Level;
use leasehold_rpc::manager::Manager;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

fn cold(load: Duration) -> Script {
    Script { load, ..Script::default() }
}

fn warm(prepare: Duration) -> Script {
    Script { load: 2 * SECOND, prepare: Some(prepare), ..Script::default() }
}

impl World {
    /// Starts hosts one after the other, each once the one before has settled.
    pub async fn settled(&self, names: &[&'static str], script: Script) -> Vec<Process> {
        let mut hosts = Vec::new();
        for name in names {
            hosts.push(self.start(name, script.clone()).await);
            hosts.last().unwrap().settles().await;
        }
        hosts
    }

    /// The most shards that were out of service at once while `work` ran, and the longest time for one of them.
    async fn outage(&self, work: impl Future) -> (usize, Duration) {
        let (mut most, mut longest, mut served_at) = (0, Duration::ZERO, vec![Instant::now(); self.shards as usize]);
        let watch = async {
            loop {
                let served = self.served();
                most = most.max(self.shards as usize - served.len());
                served.iter().for_each(|shard| served_at[*shard as usize] = Instant::now());
                longest = served_at.iter().map(Instant::elapsed).fold(longest, Duration::max);
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! { _ = work => {}, () = watch => {} }
        (most, longest)
    }

    /// How often each shard was loaded since the journal had `lines` lines.
    pub fn loads_since(&self, lines: usize) -> Vec<usize> {
        let mut loads = vec![0; self.shards as usize];
        for line in self.journal.lines.lock().unwrap().iter().skip(lines).filter(|line| line.step == Step::Loaded) {
            loads[line.lease.shard() as usize] += 1;
        }
        loads
    }

    pub async fn causes(&self) -> Vec<(String, Option<u64>)> {
        let entries = self.manager.history(Query::default()).await.unwrap();
        entries.into_iter().flat_map(|entry| entry.transfers).map(|it| (it.cause, it.not_served_ms)).collect()
    }
}

/// P1.
#[test]
fn a_loading_shard_is_not_served_in_status_and_the_history_has_its_time() {
    cluster(2, async |world| {
        let _a = world.settled(&["a"], Script::default()).await;
        let b = world.start("b", cold(2 * SECOND)).await;
        sleep(SECOND).await;
        let status = world.status().await;
        let summary = status.summary.unwrap();
        assert!(summary.sentence.starts_with("1 of 2 shards is not served yet: loading on b for 1.0 s"), "{summary:?}");
        assert_eq!(summary.restart_blocker.as_deref(), Some("b is loading shards"));
        assert!(status.troubles.is_empty() && b.shards.ready() && !b.shards.settled());
        b.settles().await;
        assert_eq!(world.status().await.summary.unwrap().may_restart(), "yes");
        let (cause, gap) = world.causes().await.pop().unwrap();
        assert!(cause == "rebalanced" && (2000..2100).contains(&gap.unwrap()), "{cause} {gap:?}");
    });
}

/// P1.
#[test]
fn the_history_has_the_time_of_a_lapse_that_cost_no_lease_at_the_manager() {
    cluster(1, async |world| {
        let a = world.start_with("a", cold(SECOND), |it| it.clock_allowance_ppm(100_000)).await.unwrap();
        a.settles().await;
        // A cut could hold back the report of the lapse, and the leader cannot know for how long.
        a.frozen.send_replace(true);
        a.holds(0, LEASE).await;
        sleep(Duration::from_millis(100)).await;
        a.frozen.send_replace(false);
        a.holds(1, LEASE).await;
        sleep(MOMENT).await;
        let (cause, gap) = world.causes().await.pop().unwrap();
        assert!(cause.contains("no answer from a manager") && gap.unwrap() >= 1100, "{cause} {gap:?}");
    });
}

/// Case 82.
#[test]
fn a_load_that_hangs_is_a_problem_with_shard_process_and_age_and_is_not_broken_off() {
    cluster(2, async |world| {
        let _a = world.settled(&["a"], Script::default()).await;
        let b = world.start("b", cold(FOREVER)).await;
        sleep(2 * LEASE).await;
        let status = world.status().await;
        assert_eq!(status.troubles, ["b has been loading shard 0 for 6.0 s: see its log, or restart it"]);
        let summary = status.summary.unwrap();
        assert_eq!((summary.level, summary.restart_blocker.as_ref()), (Level::NotServed, status.troubles.first()));
        assert!(!b.shards.settled() && world.journal.all("b", Step::Begin).len() == 1);
    });
}

/// P2.
#[test]
fn the_window_starts_at_one_shard_and_doubles() {
    cluster(30, async |world| {
        let _a = world.settled(&["a"], Script::default()).await;
        let _b = world.start("b", cold(SECOND)).await;
        sleep(SECOND / 2).await;
        for out in [1, 2, 4, 8, 0] {
            assert_eq!(30 - world.served().len(), out);
            sleep(SECOND).await;
        }
    });
}

/// Case 84.
#[test]
fn a_join_while_every_load_fails_costs_one_shard_and_one_trial_and_the_shares_even_out_afterwards() {
    cluster(24, async |world| {
        let mut hosts = world.settled(&NAMES[..3], cold(MOMENT)).await;
        let failing = Script { refuse_all: true, ..cold(MOMENT) };
        hosts.iter().for_each(|host| *host.shards.handler().script() = failing.clone());
        hosts.push(world.start("d", failing).await);
        assert_eq!(world.outage(sleep(SECOND)).await.0, 1);
        assert_eq!(world.outage(sleep(5 * SECOND)).await.0, 2);
        hosts.iter().for_each(|host| *host.shards.handler().script() = cold(MOMENT));
        until("the shares are even", 10 * LEASE, || hosts.iter().all(|host| host.held().len() == 6)).await;
    });
}

/// Case 84, P3.
#[test]
fn a_newcomer_that_cannot_load_costs_one_shard_at_a_time_gets_a_note_and_is_tried_ever_more_rarely() {
    cluster(8, async |world| {
        let hosts = world.settled(&NAMES[..3], cold(MOMENT)).await;
        let before: Vec<_> = hosts.iter().map(Process::held).collect();
        let d = world.start("d", Script { refuse_all: true, ..cold(MOMENT) }).await;
        assert_eq!(world.outage(sleep(20 * LEASE + 2 * SECOND)).await.0, 1);
        assert!((5..=15).contains(&world.journal.all("d", Step::Refused).len()), "{:?}", world.journal.steps());
        assert_eq!(hosts.iter().map(Process::held).collect::<Vec<_>>(), before, "failed shards go back");
        let status = world.status().await;
        assert!(status.notes[0].starts_with("d serves 0 shards of its share of 2: shard "), "{:?}", status.notes);
        assert!(status.troubles.is_empty() && status.summary.unwrap().restart_blocker.is_none() && !d.shards.settled());
        d.shards.handler().script().refuse_all = false;
        d.holds(2, 40 * LEASE).await;
    });
}

/// P3.
#[test]
fn a_refusal_expires_after_two_leases_and_then_after_four() {
    cluster(2, async |world| {
        let _a = world.settled(&["a"], Script::default()).await;
        world
            .steer(leasehold_model::steering::Steer::Pin(leasehold_model::ShardId(1), "a".parse().unwrap(), None))
            .await;
        let _b = world.start("b", Script { refuse_all: true, ..Script::default() }).await;
        sleep(7 * LEASE).await;
        let offers: Vec<_> = world.journal.all("b", Step::Refused).iter().map(|line| line.at).collect();
        assert_eq!(offers.windows(2).map(|pair| (pair[1] - pair[0]).as_secs()).collect::<Vec<_>>(), [6, 12]);
    });
}

/// Case 84.
#[test]
fn a_newcomer_that_crashes_while_loading_again_and_again_costs_one_shard_at_a_time() {
    cluster(24, async |world| {
        let _hosts = world.settled(&NAMES[..3], cold(MOMENT)).await;
        let crash_loop = async {
            for _ in 0..6 {
                let d = world.start("d", cold(FOREVER)).await;
                sleep(10 * SECOND).await;
                d.kill().await;
            }
        };
        assert_eq!(world.outage(crash_loop).await.0, 1);
        assert!(world.journal.all("d", Step::Begin).len() >= 3);
        world.start("d", cold(MOMENT)).await.holds(6, 10 * LEASE).await;
    });
}

/// P4.
#[test]
fn a_prepared_shard_is_served_by_its_owner_until_the_switch() {
    cluster(40, async |world| {
        let _a = world.settled(&["a"], warm(2 * SECOND)).await;
        let b = world.start("b", warm(2 * SECOND)).await;
        sleep(SECOND).await;
        assert_eq!(world.status().await.executors[1].preparing, 8, "no more than its slots");
        assert!(world.outage(b.settles()).await.1 <= Duration::from_millis(20));
        assert_eq!((b.held().len(), world.journal.all("b", Step::Promoted).len()), (20, 20));
    });
}

/// P4.
#[test]
fn a_failed_preparation_costs_no_service() {
    cluster(4, async |world| {
        let a = world.settled(&["a"], Script::default()).await.remove(0);
        let b = world.start("b", Script { refuse_all: true, ..warm(MOMENT) }).await;
        assert_eq!(world.outage(sleep(3 * LEASE)).await.0, 0);
        assert!(world.status().await.notes[0].contains("could not be prepared: no database"));
        assert_eq!(a.held().len(), 4);
        b.shards.handler().script().refuse_all = false;
        b.holds(2, 3 * LEASE).await;
    });
}

/// Case 80.
#[test]
fn a_join_while_preparing_lasts_five_rounds_moves_no_shard_twice() {
    cluster(30, async |world| {
        let mut hosts = world.settled(&["a"], Script::default()).await;
        let lines = world.journal.steps().len();
        hosts.push(world.start("b", warm(5 * SECOND)).await);
        sleep(2 * SECOND).await;
        hosts.push(world.start("c", warm(5 * SECOND)).await);
        until("the shares are even", 10 * LEASE, || hosts.iter().all(|host| host.held().len() == 10)).await;
        assert_eq!(world.loads_since(lines).iter().sum::<usize>(), 20);
    });
}

/// Case 81.
#[test]
fn a_preparation_that_hangs_is_called_off_with_a_reason_and_tried_with_twice_the_time() {
    cluster(4, async |world| {
        let _a = world.settled(&["a"], Script::default()).await;
        let b = world.start_with("b", warm(3 * SECOND), |it| it.prepare_timeout(2 * SECOND)).await.unwrap();
        assert_eq!(world.outage(sleep(2 * SECOND + MOMENT)).await.0, 0);
        let status = world.status().await;
        assert!(status.notes[0].contains("was not prepared within 2.0 s"), "{:?}", status.notes);
        assert_eq!((status.executors[1].preparing, b.held().len()), (0, 0));
        b.holds(2, 4 * SECOND).await;
    });
}

/// Case 81.
#[test]
fn a_preparation_that_hangs_holds_up_no_failover_and_a_drain_goes_on_cold() {
    cluster(6, async |world| {
        let mut hosts = world.settled(&["a", "b"], Script::default()).await;
        let script = Script { load: MOMENT, ..warm(FOREVER) };
        let c = world.start_with("c", script, |it| it.prepare_timeout(5 * SECOND)).await.unwrap();
        hosts.remove(0).kill().await;
        until("all are served", LEASE + SECOND, || hosts[0].held().len() + c.held().len() == 6).await;
        world.drain("b", true).await;
        c.holds(6, 8 * SECOND).await;
        assert!(world.causes().await.iter().any(|(cause, _)| cause == "drained, cold: preparing took too long"));
    });
}

/// Case 81.
#[test]
fn a_target_that_is_killed_while_it_prepares_costs_no_service_and_frees_its_place() {
    cluster(4, async |world| {
        let _a = world.settled(&["a"], Script::default()).await;
        let b = world.start("b", warm(FOREVER)).await;
        sleep(MOMENT).await;
        b.kill().await;
        assert_eq!(world.outage(sleep(2 * LEASE)).await.0, 0);
        assert_eq!(world.status().await.placement.unwrap().planned_moves, 0);
    });
}

/// P5.
#[test]
fn a_stopping_process_serves_each_shard_until_its_turn_and_releases_each_as_its_own_calls_end() {
    cluster(8, async |world| {
        let hosts = world.settled(&["a", "b"], warm(SECOND)).await;
        let slow = hosts[0].shards.enter_shard(hosts[0].held()[3]).unwrap();
        let leaving = tokio::spawn({
            let shards = hosts[0].shards.clone();
            async move { shards.leave().await }
        });
        sleep(SECOND / 2).await;
        assert!(hosts[0].held().len() == 4 && !hosts[0].shards.ready());
        hosts[1].holds(7, SECOND).await;
        drop(slow);
        leaving.await.unwrap().unwrap();
        hosts[1].holds(8, MOMENT).await;
        assert_eq!(world.journal.all("b", Step::Promoted).len(), 8);
        assert_eq!(world.causes().await.pop().unwrap().0, "stopped");
    });
}

/// P5.
#[test]
fn a_stop_drains_for_its_time_at_most_and_then_flushes_what_is_left() {
    cluster(4, async |world| {
        let a = world.start_with("a", Script::default(), |it| it.stop_drain(2 * SECOND)).await.unwrap();
        let _b = world.start("b", warm(FOREVER)).await;
        let began = Instant::now();
        a.shards.leave().await.unwrap();
        assert_eq!((began.elapsed().as_secs(), world.journal.all("a", Step::Flushed).len()), (2, 4));
    });
}

/// P5.
#[test]
fn a_stop_does_not_drain_without_a_taker_or_without_a_manager_that_answers() {
    cluster(4, async |world| {
        for cut in [false, true] {
            let hosts = world.settled(&["a", "b"][..=usize::from(cut)], Script::default()).await;
            hosts[0].cut.send_replace(cut);
            let stopped = async { hosts[0].holds(0, if cut { SECOND + MOMENT } else { MOMENT }).await };
            tokio::join!(hosts[0].shards.leave(), stopped).0.unwrap();
        }
    });
}

/// C6.
#[test]
fn a_drain_goes_on_preparing_while_prepared_shards_wait_for_the_window() {
    cluster(64, async |world| {
        let hosts = world.settled(&["a", "b"], warm(SECOND)).await;
        // The first hand-over waits for these calls, and fills the window.
        let _calls: Vec<_> =
            hosts[0].held().into_iter().map(|shard| hosts[0].shards.enter_shard(shard).unwrap()).collect();
        world.drain("a", true).await;
        sleep(SECOND + MOMENT).await;
        assert_eq!(world.status().await.executors[1].preparing, 7 + 8);
    });
}

/// Case 83, P6.
#[test]
fn a_rolling_restart_loads_no_shard_more_than_twice_and_ends_where_it_began() {
    for (shards, script) in [(100, warm(2 * SECOND)), (103, cold(2 * SECOND))] {
        cluster(shards, async |world| {
            let mut hosts = world.settled(&NAMES, script.clone()).await;
            let (before, lines): (Vec<_>, _) = (hosts.iter().map(Process::held).collect(), world.journal.steps().len());
            let restart = async {
                for (host, name) in hosts.iter_mut().zip(NAMES) {
                    host.shards.leave().await.unwrap();
                    *host = world.start(name, script.clone()).await;
                    host.settles().await;
                }
            };
            let longest = world.outage(restart).await.1;
            assert!(longest <= script.prepare.map_or(script.load, |_| Duration::ZERO) + MOMENT, "{longest:?}");
            assert_eq!(hosts.iter().map(Process::held).collect::<Vec<_>>(), before);
            assert_eq!(world.loads_since(lines), vec![2; shards as usize]);
        });
    }
}

/// P6.
#[test]
fn the_shard_that_has_stayed_longest_moves_first() {
    cluster(6, async |world| {
        let hosts = world.settled(&["a", "b"], Script::default()).await;
        let longest = hosts[0].held();
        hosts[1].shards.leave().await.unwrap();
        assert_eq!(world.settled(&["c"], Script::default()).await[0].held(), longest);
    });
}

/// P1.
#[test]
fn the_history_tells_a_crash_that_the_successor_reports_from_a_stop() {
    cluster(1, async |world| {
        let folder = tempfile::tempdir().unwrap();
        let start = async || {
            let host =
                world.start_with("a", cold(SECOND), |it| it.identity_file(folder.path().join("id"))).await.unwrap();
            host.settles().await;
            host
        };
        start().await.kill().await;
        sleep(SECOND).await;
        let second = start().await;
        let (cause, gap) = world.causes().await.pop().unwrap();
        assert!(cause == "restarted" && gap.unwrap() >= 2000, "{cause} {gap:?}");
        second.shards.leave().await.unwrap();
        assert_eq!(world.causes().await.pop().unwrap().0, "stopped");
    });
}
