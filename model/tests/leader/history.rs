//! The first sentence, the answer on restarts, and the history.

use super::world::{LEASE, World, executor, settings};
use leasehold_model::history::{Entry, KEPT, MAX_TRANSFERS, Query, Run, Transfer, not_served};
use leasehold_model::report::{Level, Summary};
use leasehold_model::{ManagerId, Revision, ShardId};
use std::sync::Arc;
use std::time::Duration;

fn settled(all: &[u128]) -> World {
    let mut w = World::new(6);
    w.settle(all);
    wait(&mut w, 0, all);
    w
}

/// Lets time pass, after which `alive` renew.
fn wait(w: &mut World, seconds: u64, alive: &[u128]) {
    w.pass_time(Duration::from_secs(seconds));
    for n in alive {
        w.renew(*n);
    }
}

fn summary(w: &World) -> Summary {
    w.core.view(w.now).overview(w.wall_ms(), w.history.history()).status.summary.unwrap()
}

fn entries(w: &World) -> Vec<Arc<Entry>> {
    w.history.history().entries().cloned().collect()
}

fn last_transfer(w: &World) -> Transfer {
    w.history.history().entries().next_back().unwrap().transfers[0].clone()
}

#[test]
fn the_sentence_says_what_is_in_doubt_or_not_served_since_when_and_why() {
    let mut w = settled(&[1, 2]);
    wait(&mut w, 20, &[1]);
    assert_eq!(summary(&w).sentence, "All 6 shards are served.");
    wait(&mut w, 1, &[]);
    assert_eq!(
        summary(&w).sentence,
        "3 of 6 shards are in doubt: e2 has been silent for 21.0 s. Without a renewal, others take over within 39.0 s."
    );
    wait(&mut w, 20, &[]);
    assert!(summary(&w).sentence.ends_with("No other executor can take over."));
    w.pass_time(LEASE);
    assert_eq!(summary(&w).sentence, "6 of 6 shards are not served (for 101.0 s): no executor is registered.");
}

#[test]
fn a_drained_executor_may_restart_only_while_nothing_else_is_wrong() {
    let (mut w, drained) = (settled(&[1, 2]), "e1".parse().unwrap());
    w.drain("e1", true);
    (0..3).for_each(|_| wait(&mut w, 1, &[1, 2]));
    let mut report = w.core.view(w.now).overview(w.wall_ms(), w.history.history()).status;
    assert_eq!(report.restart_blocker(Some(&drained)), None);
    report.add_trouble("a manager is missing".to_owned());
    assert_eq!(report.restart_blocker(Some(&drained)).unwrap(), "a manager is missing");
}

#[test]
fn no_restart_while_a_name_that_left_in_the_last_ten_minutes_is_missing() {
    let mut w = settled(&[1, 2, 3]);
    assert_eq!(summary(&w).may_restart(), "yes");
    w.deregister(3);
    (0..59).for_each(|_| wait(&mut w, 10, &[1, 2]));
    assert_eq!(summary(&w).may_restart(), "no: e3 left in the last 10 minutes and did not come back");
    wait(&mut w, 10, &[1, 2]);
    assert_eq!(summary(&w).may_restart(), "yes");
    assert_eq!(summary(&settled(&[1])).may_restart(), "no: e1 is the only executor");
}

#[test]
fn a_lapse_counts_from_the_last_renewal_to_the_acknowledgement_and_overlaps_count_once() {
    let mut w = settled(&[1, 2, 3]);
    let began = w.wall_ms();
    (0..5).for_each(|_| wait(&mut w, 10, &[1, 2]));
    wait(&mut w, 12, &[]);
    assert_eq!((&*last_transfer(&w).cause, last_transfer(&w).not_served_ms), ("lease lapsed", None));
    let writes = w.written.len();
    wait(&mut w, 0, &[1, 2]);
    assert_eq!((last_transfer(&w).not_served_ms, w.written.len()), (Some(62_000), writes));
    let sums =
        |since| not_served(&entries(&w), since).iter().map(|(name, ms)| format!("{name} {ms}")).collect::<Vec<_>>();
    assert_eq!([sums(began), sums(began + 60_000)], [["e3 62000"], ["e3 2000"]]);
}

#[test]
fn a_release_that_spans_a_failover_keeps_its_owner_and_cause_and_its_time_is_unknown() {
    let mut w = settled(&[1, 2]);
    w.drain("e2", true);
    assert_eq!(summary(&w).level, Level::Moving);
    let mut w = World::take_over(w.stored, settings(), ManagerId::from_u128(77), w.now);
    wait(&mut w, 1, &[1, 2, 1]);
    let moved = last_transfer(&w);
    assert_eq!((moved.from.unwrap().as_str(), &*moved.cause, moved.not_served_ms), ("e2", "drained", None));
}

#[test]
fn a_query_narrows_entries_to_a_shard_an_executor_and_a_time() {
    let mut w = settled(&[1, 2]);
    let shard = u32::try_from(w.owners().iter().position(|it| *it == Some(executor(2))).unwrap()).unwrap();
    wait(&mut w, 5, &[1, 2]);
    w.deregister(2);
    let (executor, since_ms) = ("e1".parse().ok(), Some(w.wall_ms()));
    let query = Query { shard: Some(ShardId(shard)), executor, since_ms, after: Revision(0) };
    let [found] = &query.page(&entries(&w))[..] else { panic!("not one entry") };
    assert_eq!(found.transfers[0].shards, [Run(shard, shard, w.epochs()[shard as usize].get())]);
    assert_eq!(Query { after: found.revision, ..query }.page(&entries(&w)), []);
}

#[test]
fn the_oldest_entries_make_room() {
    let mut state = (*settled(&[1, 2]).stored).clone();
    state.revision = Revision(KEPT as u64);
    let mut w = World::take_over(Arc::new(state), settings(), ManagerId::from_u128(77), leasehold_model::Tick(1));
    let empty = |revision| Entry { revision: Revision(revision), at_ms: 0, transfers: vec![], left: vec![] };
    w.history.restore((1..=KEPT as u64).map(empty).collect());
    w.deregister(2);
    assert_eq!((entries(&w).len(), entries(&w)[0].revision), (KEPT, Revision(2)));
}

#[test]
fn an_entry_with_too_many_owners_is_bounded_and_counts_every_shard() {
    // So short that no roll call splits the commit.
    let settle = Duration::from_millis(500);
    let mut w = World::with(300, leasehold_model::leader::Settings { settle, ..settings() });
    for n in 1..=300 {
        w.register(n);
    }
    w.pass_time(settle);
    let transfers = &entries(&w)[0].transfers;
    assert_eq!((transfers.len(), transfers.iter().map(|it| it.count).sum::<u32>()), (MAX_TRANSFERS + 1, 300));
}

#[test]
fn a_move_for_balance_that_spans_a_failover_is_recorded_as_rebalanced() {
    let mut w = settled(&[1]);
    w.register(2);
    assert_eq!(w.releasing(1).len(), 3);

    let mut w = World::take_over(w.stored, settings(), ManagerId::from_u128(77), w.now);
    wait(&mut w, 1, &[2, 1, 2]);

    let moved = last_transfer(&w);
    assert_eq!(moved.from.unwrap().as_str(), "e1");
    assert_eq!(moved.to.unwrap().as_str(), "e2");
    assert_eq!(moved.cause, "rebalanced");
}
