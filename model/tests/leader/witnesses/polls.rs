//! When a lease with witnesses has ended, and what becomes of executors that stay away.

use super::*;
use leasehold_model::GrantSeq;
use leasehold_model::error::Refusal;
use leasehold_model::leader::Note;

/// Executor 2 of two has just renewed for the last time.
fn one_gone() -> Cluster {
    Cluster { renewing: vec![1], ..Cluster::new(witnessed("abc"), 2) }
}

#[test]
fn witnesses_cost_no_poll_and_no_write_while_the_leader_grants() {
    let mut c = Cluster::new(witnessed("abc"), 1);
    let revision = c.w.stored.revision;
    for _ in 0..400 {
        c.w.pass_time(Duration::from_secs(2));
        c.renew(1);
    }
    assert_eq!((c.take_polls().len(), c.w.stored.revision), (0, revision));
}

/// Case 88.
#[test]
fn w3_the_silent_are_reaped_after_one_short_lease_however_many_they_are() {
    let mut c = Cluster { renewing: vec![1, 2, 3, 4], ..Cluster::new(witnessed("abc"), 10) };
    c.witnesses.remove(&address('c'));
    assert_eq!(c.reaped_after(10), 6);
    c.run(1);
    assert_eq!((1..=4).map(|n| c.w.owned(n)).sum::<usize>(), 20);
    assert!(!c.has_yielded());
    assert_eq!(c.w.stored.witnessed_lease(executor(10)), None);
}

#[test]
fn w3_without_a_majority_a_lease_ends_at_the_ceiling() {
    let mut c = one_gone();
    c.witnesses.retain(|witness, _| *witness == address('a'));
    c.run(10);
    let sentence = c.w.full_status().summary.unwrap().sentence;
    assert!(sentence.contains("e2 is silent, and keeps its shards until a majority of the witnesses"), "{sentence}");
    assert_eq!(c.reaped_after(2), 290);
}

#[test]
fn w3_a_silence_must_cover_the_time_since_the_poll_began() {
    let mut c = one_gone();
    c.run(2);
    c.extend(2, "ab");
    c.w.pass_time(Duration::from_secs(4));
    let polls = c.take_polls();
    c.answer(&polls[2..]);
    c.extend(2, "bc");
    c.w.pass_time(Duration::from_secs(2));
    c.answer(&polls[..1]);
    assert!(c.is_registered(2), "a and c were each silent for a lease, but never both at once");
}

#[test]
fn w3_a_grant_voids_the_poll() {
    let mut c = one_gone();
    c.w.pass_time(Duration::from_secs(6));
    let polls = c.take_polls();
    c.renew(2);
    c.answer(&polls);
    c.riding = vec![(2, "abc")];
    c.run(10);
    assert!(c.is_registered(2));
}

#[test]
fn w3_a_new_leader_starts_both_lengths_afresh() {
    for (answering, lasts) in [(5, 6), (1, 300)] {
        let mut c = one_gone();
        c.witnesses = c.witnesses.into_iter().take(answering).collect();
        c.run(5);
        c.fail_over(witnessed("abc"));
        assert_eq!(c.reaped_after(2), lasts);
    }
}

#[test]
fn w4_a_witness_that_starts_counts_everybody_as_just_answered() {
    let mut c = one_gone();
    c.run(4);
    c.witnesses.extend("ab".chars().map(|it| (address(it), Witness::start(address(it), c.w.now))));
    assert_eq!(c.reaped_after(2), 6);
}

#[test]
fn w4_a_witness_answers_only_under_its_own_address() {
    let mut witness = Witness::start(address('a'), Tick::ZERO);
    let poll = Poll::empty(address('b'), seconds(6));
    assert!(witness.extend(Tick(1), &request('b'), key_hash(1)).unwrap_err().to_string().contains("a:1"));
    assert!(witness.poll(Tick(1), &poll).is_err());
}

#[test]
fn w4_a_witness_that_forgets_reports_no_longer_silence_than_there_was() {
    let minute = |n: u64| Tick::ZERO.plus(Duration::from_secs(60 * n));
    let mut witness = Witness::start(address('a'), Tick::ZERO);
    for n in [15, 35, 40] {
        witness.extend(minute(n), &request('a'), key_hash(n.into())).unwrap();
    }
    let executors = vec![key_hash(15), key_hash(35)];
    let poll = Poll { executors, ..Poll::empty(address('a'), seconds(6)) };
    let silences = witness.poll(minute(40), &poll).unwrap().silences;
    assert_eq!(Vec::from_iter(silences.iter().map(|it| it.span.as_secs() / 60)), [20, 5]);
}

#[test]
fn w6_a_leader_that_half_reach_has_the_others_refused_for_a_lease_at_a_time() {
    let mut c = Cluster { riding: vec![(2, "abc")], ..one_gone() };
    assert_eq!(c.reaped_after(2), 18, "its grant, a lease of staying away, and its last extension");
    assert_eq!((c.w.noted(&Note::StaysAway(executor(2))), c.has_yielded()), (1, false));
    let (witness, later) = (c.witnesses.get_mut(&address('a')).unwrap(), c.w.now.plus(Duration::from_secs(6)));
    assert_eq!([c.w.now, later].map(|at| witness.extend(at, &request('a'), key_hash(2))), [Ok(false), Ok(true)]);
}

#[test]
fn w6_nobody_is_refused_until_the_leader_was_able_to_grant_for_two_leases() {
    let mut c = Cluster { riding: vec![(2, "abc")], ..one_gone() };
    c.w.prompt = false;
    c.run(30);
    c.w.be_prompt();
    assert!(!c.has_yielded());
    assert_eq!(c.reaped_after(2), 18);
}

#[test]
fn w7_a_leader_that_fewer_reach_yields_to_a_live_standby_and_refuses_nobody() {
    for has_standby in [true, false] {
        let mut c = Cluster { has_standby, riding: vec![(2, "abc"), (3, "abc")], ..Cluster::new(witnessed("abc"), 3) };
        // Their deadlines differ, as those of one cut do.
        c.renewing.pop();
        c.run(2);
        c.renewing.pop();
        c.run(9);
        assert!(!c.has_yielded());
        c.run(60);
        assert_eq!((c.has_yielded(), c.is_registered(2), c.is_registered(3)), (has_standby, true, true));
    }
}

#[test]
fn w7_a_leader_that_hears_only_its_store_yields() {
    let mut c = Cluster { renewing: Vec::new(), witnesses: BTreeMap::new(), ..one_gone() };
    c.run(13);
    assert!(c.has_yielded());
}

#[test]
fn w8_the_leader_and_each_witness_say_who_rides_through_and_for_how_long() {
    let mut c = Cluster { riding: vec![(2, "abc")], ..one_gone() };
    c.run(8);
    let told = "e2 has no grant from the leader, and is riding through on witnesses for 4 min at most";
    assert_eq!(c.w.full_status().troubles, [told]);
    let witness = &c.witnesses[&address('a')];
    let told = "1 executor is riding through on witnesses, and can serve for another 3 min without a leader";
    assert_eq!(witness.riding_through(c.w.now).unwrap().to_string(), told);
    assert_eq!(witness.riding_through(c.w.now.plus(Duration::from_secs(6))), None);
}

#[test]
fn r46_a_grant_that_was_lost_before_riding_through_costs_no_shard() {
    let mut c = Cluster { renewing: Vec::new(), riding: vec![(1, "abc")], ..Cluster::new(witnessed("abc"), 1) };
    c.run(100);
    let unheard = Renewal { heard: GrantSeq(1), ..c.renewal(1) };
    let request = c.w.ask_to_renew(unheard.clone());
    c.w.grant(request);
    let request =
        c.w.ask_to_renew(Renewal { progress: Some(Progress { lapsed: true, ..Progress::default() }), ..unheard });
    assert_eq!(c.w.refusal(request), &Refusal::Unheard, "one that has lapsed has nothing to lose");
}

#[test]
fn r46_a_leader_whose_grants_reach_few_refuses_nobody_that_rides_through() {
    for (hearing, is_refused) in [(vec![1, 2], true), (vec![1], false)] {
        let mut c = Cluster { renewing: hearing.clone(), ..Cluster::new(witnessed("abc"), 3) };
        for _ in 0..62 {
            c.run(1);
            for n in (1..=3).filter(|n| !hearing.contains(n)) {
                c.w.ask_to_renew(Renewal { heard: GrantSeq(1), ..c.renewal(n) });
            }
        }
        assert_eq!(c.w.noted(&Note::Unheard(executor(3))) > 0, is_refused);
    }
}
