//! A leader that finds PostgreSQL on a later timeline.

use super::*;
use leasehold_model::error::Refusal;
use leasehold_model::leader::Note;
use leasehold_model::set::Holdings;
use leasehold_model::{ShardEpoch, ShardId};

/// Two executors, just after a failover from timeline 1 to 2.
fn failed_over() -> Cluster {
    let mut c = Cluster::new(witnessed("abc"), 2);
    c.promote(1);
    c.run(1);
    c.promote(2);
    c
}

#[test]
fn w9_nothing_is_granted_and_nobody_is_reaped_for_the_demotion_time() {
    let mut c = Cluster { renewing: vec![1], ..failed_over() };
    c.run(29);
    for request in [c.renew(1), c.register(3)] {
        let refusal = c.w.refusal(request);
        assert!(matches!(refusal, Refusal::LeadershipUnconfirmed { why } if why.contains("timeline 2")), "{refusal}");
    }
    assert_eq!(c.reaped_after(2), 7, "the former leader may have granted until the end");
    c.run(53);
    assert_eq!(c.w.owned(1), 10, "a host of the lost history may serve the others");
    c.run(6);
    assert_eq!(c.w.owned(1), 20);
    assert_eq!(c.w.epochs().iter().filter(|epoch| epoch.get() == BASE + 1).count(), 10);
}

#[test]
fn w9_only_shards_that_were_admitted_all_along_are_confirmed_and_the_others_get_epochs_above_the_base() {
    let mut c = Cluster { renewing: Vec::new(), ..failed_over() };
    c.run(30);
    let (mut renewal, before) = (c.renewal(1), c.w.epochs());
    let stored = Vec::from_iter(renewal.claim.shards.iter());
    let (mut claimed, foreign) = (stored.clone(), c.renewal(2).claim.shards.iter().next().unwrap().0);
    // In the lost history the first went away for another, the second came back, and the third is being handed over.
    claimed[0] = (foreign, ShardEpoch::new(50).unwrap());
    claimed[1].1 = ShardEpoch::new(50).unwrap();
    claimed.sort();
    renewal.claim.shards = Holdings::new(claimed).unwrap();
    renewal.progress.as_mut().unwrap().loading.insert(stored[2].0, 0);
    for request in [c.w.ask_to_renew(renewal), c.renew(1)] {
        assert!(c.w.grant(request).keep_only);
        assert_eq!(Vec::from_iter(c.w.grant(request).set.shards.iter()), stored[3..]);
    }
    let sentence = c.w.full_status().summary.unwrap().sentence;
    assert!(sentence.starts_with("3 of 20 shards are not served") && sentence.contains("timeline 2"), "{sentence}");
    c.renewing = vec![1, 2];
    c.run(62);
    for (shard, epoch) in (0..).map(ShardId).zip(c.w.epochs()) {
        let was_withheld = stored[..3].iter().any(|(withheld, _)| *withheld == shard);
        assert_eq!(epoch.get(), if was_withheld { BASE + 1 } else { before[shard.index()].get() });
    }
    let request = c.renew(1);
    assert_eq!((c.w.grant(request).keep_only, c.w.grant(request).set.shards.len()), (false, 10));
}

#[test]
fn w9_nothing_is_given_out_while_a_stored_executor_may_hold_a_lost_set() {
    let mut c = Cluster { renewing: vec![1], ..failed_over() };
    c.run(30);
    c.witnesses.clear();
    c.run(170);
    let request = c.renew(1);
    assert!(c.w.grant(request).keep_only);
}

#[test]
fn w9_a_second_leader_begins_anew_until_the_timeline_is_stored() {
    for (led_for, waits) in [(80, true), (100, false)] {
        let mut c = failed_over();
        c.run(led_for);
        c.promote(2);
        assert_eq!(c.w.full_status().troubles.iter().any(|it| it.contains("no lease is granted for 30.0 s")), waits);
    }
}

#[test]
fn w9_the_base_goes_on_rising_after_an_upgrade_has_restarted_the_timelines() {
    let mut c = failed_over();
    for number in [1, 2] {
        c.run(100);
        c.start_on(ServerTimeline { system: 2, number }, witnessed("abc"));
    }
    c.renewing.pop();
    c.run(100);
    assert_eq!(c.w.epochs().into_iter().max().unwrap().get(), 2 * BASE + 1);
}

/// Executor 9 is not stored. Returns whether these witnesses extend it now.
fn extends_lost_host(c: &mut Cluster, witnesses: &str) -> bool {
    let mut extends = |it| c.witnesses.get_mut(&address(it)).unwrap().extend(c.w.now, &request(it), key_hash(9));
    witnesses.chars().filter(|it| extends(*it).unwrap()).count() == witnesses.len()
}

/// After how many seconds shards move again.
fn reconciled_after(c: &mut Cluster) -> u32 {
    let is_over = |_: &u32| {
        c.run(1);
        c.w.noted(&Note::Reconciled) > 0
    };
    (1..1000).find(is_over).unwrap()
}

#[test]
fn w9_witnesses_refuse_an_executor_that_the_store_does_not_know_for_a_lease_at_a_time() {
    let mut c = failed_over();
    c.run(29);
    assert!(extends_lost_host(&mut c, "abc"), "the promotion may still be given up");
    c.run(1);
    assert!(["a", "b", "c"].iter().all(|witness| !extends_lost_host(&mut c, witness)));
    assert_eq!(reconciled_after(&mut c), 60);
    c.run(6);
    assert!(extends_lost_host(&mut c, "abc"));
}

#[test]
fn w9_an_executor_that_joined_on_the_new_timeline_is_not_refused() {
    let mut c = failed_over();
    c.run(31);
    let registration = c.register(9);
    let request = ExtensionRequest { timeline: c.w.grant(registration).timeline, ..request('a') };
    assert_eq!(c.witnesses.get_mut(&address('a')).unwrap().extend(c.w.now, &request, key_hash(9)), Ok(true));
}

#[test]
fn w9_nothing_is_given_out_until_a_majority_has_been_silent_towards_unknown_executors() {
    let mut c = failed_over();
    c.run(88);
    for name in "ab".chars() {
        c.witnesses.insert(address(name), Witness::start(address(name), c.w.now));
    }
    assert!(extends_lost_host(&mut c, "ab"));
    assert_eq!(reconciled_after(&mut c), 6);
}
