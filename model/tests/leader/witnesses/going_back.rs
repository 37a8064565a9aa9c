//! A leader that finds PostgreSQL on an earlier timeline than leases were granted on.

use super::*;
use leasehold_model::leader::Note;
use leasehold_model::state::ClusterState;
use leasehold_model::steering::Steer;
use leasehold_model::timeline::Timeline;
use std::sync::Arc;

/// Two executors on timeline 2 for this many seconds, and the state that the former primary has.
fn promoted_for(seconds: u32) -> (Cluster, Arc<ClusterState>) {
    let mut c = Cluster::new(witnessed("abc"), 2);
    c.promote(1);
    c.run(1);
    let former = Arc::clone(&c.w.stored);
    c.promote(2);
    c.run(seconds);
    (c, former)
}

fn go_back(c: &mut Cluster, former: Arc<ClusterState>) {
    c.w.stored = former;
    c.promote(1);
    c.run(1);
}

fn granted_timeline(c: &mut Cluster) -> Option<Timeline> {
    let request = c.renew(1);
    c.w.grant(request).timeline
}

fn restart_witnesses(c: &mut Cluster) {
    c.witnesses.iter_mut().for_each(|(address, it)| *it = Witness::start(address.clone(), c.w.now));
}

fn accept(c: &mut Cluster, number: u32) -> Reply {
    let request = RequestId(u64::MAX - u64::from(number));
    c.w.step(Event::Steer { request, steer: Steer::AcceptTimeline(number), by: None });
    c.w.replies.remove(&request).unwrap()
}

#[test]
fn w11_a_leader_grants_only_once_a_majority_has_noted_its_timeline() {
    let mut c = Cluster::new(witnessed("abc"), 2);
    let absent = [address('b'), address('c')].map(|it| c.witnesses.remove_entry(&it).unwrap());
    c.promote(1);
    c.run(100);
    assert!(c.objection(1).ends_with("have only just started: b:1, c:1"), "{}", c.objection(1));
    assert!(c.is_registered(1) && c.is_registered(2));
    c.witnesses.extend(absent.into_iter().take(1));
    c.run(1);
    assert_eq!(c.objection(1), "");
    c.run(20);
    c.w.pass_time(Duration::from_secs(2));
    assert_eq!(c.take_polls(), [], "witnesses hear nothing more while it grants");
}

#[test]
fn w11_nobody_grants_or_reaps_on_an_earlier_timeline_and_the_leader_says_why() {
    let (mut c, former) = promoted_for(100);
    go_back(&mut c, Arc::clone(&former));
    c.run(400);
    let why = "PostgreSQL has gone back to timeline 1, but leases were granted on timeline 2";
    assert!(c.objection(1).contains(why) && c.objection(1).contains("accept-timeline 1"));
    assert!(c.objection(9).contains(why), "an executor of the later timeline must not hear that it is unknown");
    let status = c.w.full_status();
    assert!(status.summary.unwrap().sentence.contains(why) && status.troubles.len() == 1, "{:?}", status.troubles);
    assert_eq!(c.w.stored.revision, former.revision);
    assert!(c.w.core.published(former).is_outranked, "gateways keep their tables");
    assert!(!c.has_yielded());
}

#[test]
fn w11_a_promotion_that_is_given_up_before_the_first_grant_binds_nobody() {
    let (mut c, former) = promoted_for(29);
    go_back(&mut c, former);
    assert_eq!(c.objection(1), "");
}

#[test]
fn w11_restarted_witnesses_count_only_after_executors_could_tell_them_the_timeline() {
    let (mut c, former) = promoted_for(100);
    let timeline = granted_timeline(&mut c);
    restart_witnesses(&mut c);
    go_back(&mut c, former);
    c.run(4);
    assert!(c.objection(1).contains("only just started"));
    let request = ExtensionRequest { timeline, ..request('b') };
    c.witnesses.get_mut(&address('b')).unwrap().extend(c.w.now, &request, key_hash(2)).unwrap();
    c.run(10);
    assert!(c.objection(1).contains("has gone back"));
}

#[test]
fn w11_an_executor_tells_the_leader_what_all_witnesses_have_forgotten() {
    for registers in [false, true] {
        let (mut c, former) = promoted_for(100);
        let timeline = granted_timeline(&mut c);
        restart_witnesses(&mut c);
        go_back(&mut c, former);
        c.run(10);
        let request = if registers {
            c.w.ask_to_register(3, Registration { timeline, ..World::registration(3, "e3", "e3:1") })
        } else {
            c.w.ask_to_renew(Renewal { timeline, ..c.renewal(1) })
        };
        assert!(c.w.refusal(request).to_string().contains("has gone back"));
    }
}

#[test]
fn w11_an_earlier_timeline_of_another_system_is_no_way_back() {
    let (mut c, _) = promoted_for(100);
    c.start_on(ServerTimeline { system: 2, number: 1 }, witnessed("abc"));
    c.run(1);
    assert_eq!(c.objection(1), "");
}

#[test]
fn w11_an_accepted_timeline_begins_a_higher_era_with_higher_epochs_after_the_steps_of_a_failover() {
    let (mut c, former) = promoted_for(100);
    let later = Arc::clone(&c.w.stored);
    assert!(matches!(accept(&mut c, 2), Reply::Refused(_)), "nothing has gone back");
    go_back(&mut c, former);
    assert!(matches!(accept(&mut c, 2), Reply::Refused(it) if it.to_string().contains("1, the timeline of")));
    assert_eq!(accept(&mut c, 1), Reply::Done);
    assert!(c.w.other.iter().any(|effect| matches!(effect, Effect::EndLeadership(_))));
    c.promote(1);
    c.renewing.pop();
    c.run(29);
    assert!(c.objection(1).contains("has gone back to timeline 1 and may have lost commits"));
    c.run(70);
    assert_eq!((c.w.owned(1), c.w.epochs().into_iter().max().unwrap().get()), (20, 2 * BASE + 1));
    c.w.stored = later;
    c.promote(2);
    c.run(1);
    assert!(c.objection(1).contains("granted on timeline 1 of era 1"));
}

#[test]
fn w11_without_a_demotion_time_the_leader_goes_back_with_one_warning() {
    let unguarded = Settings { witnesses: Some(terms("abc")), ..settings() };
    let mut c = Cluster::new(unguarded.clone(), 2);
    c.start_on(ServerTimeline { system: 1, number: 2 }, unguarded.clone());
    let timeline = granted_timeline(&mut c);
    c.start_on(ServerTimeline { system: 1, number: 1 }, unguarded);
    for n in [1, 2] {
        let request = c.w.ask_to_renew(Renewal { timeline, ..c.renewal(n) });
        assert_eq!(c.w.grant(request).set.shards.len(), 10);
    }
    let note = c.w.full_status().notes.into_iter().find(|it| it.contains("from timeline 2 to timeline 1")).unwrap();
    assert_eq!(c.w.noted(&Note::WentBack(note)), 1);
}
