//! The executor's side of witnesses.

use super::bench::*;
use leasehold_model::error::Refusal;
use leasehold_model::holder::{Effect, Event, HostEvent, Purpose, WitnessCall};
use leasehold_model::protocol::Grant;
use leasehold_model::timeline::{ServerTimeline, Timeline};
use leasehold_model::witness::{ExtensionAnswer, Terms, Witnessing};
use leasehold_model::{ShardEpoch, ShardId, Ttl};

const YES: ExtensionAnswer = ExtensionAnswer { extended: true, has_leader: false };

fn witnessed(seq: u64, list: [&str; 3]) -> Grant {
    let managers = list.map(|it| it.parse().unwrap()).to_vec().try_into().unwrap();
    let terms = Terms { managers, lease: Ttl::from_ms(6000).unwrap(), ride_through: Ttl::from_ms(60_000).unwrap() };
    Grant { ttl: terms.lease, witnessing: Witnessing::On(terms), ..grant(seq, set(M1, 10, &[(1, 1)])) }
}

const LIST: [&str; 3] = ["a:1", "b:1", "c:1"];

/// A holder of shard 1 whose first renewal is unanswered.
fn waiting() -> Bench {
    let mut bench = Bench::started();
    bench.answer(Ok(witnessed(1, LIST)));
    bench.fire(Purpose::Call);
    bench
}

fn ask(bench: &mut Bench) -> Vec<WitnessCall> {
    let call = |effect| if let Effect::AskWitness { call, .. } = effect { Some(call) } else { None };
    bench.fire(Purpose::Witnesses).into_iter().filter_map(call).collect()
}

fn answer(bench: &mut Bench, calls: &[WitnessCall], answer: ExtensionAnswer) -> Vec<Effect> {
    calls.iter().flat_map(|call| bench.step(Event::Witnessed(call.clone(), answer))).collect()
}

#[test]
fn w2_all_witnesses_are_asked_with_half_the_lease_left_and_again_every_sixth() {
    let mut bench = waiting();
    assert_eq!(bench.call.as_ref().unwrap().2, ms(3000), "call deadlines follow the short lease");
    for left in [3000, 2000, 1000] {
        assert_eq!(ask(&mut bench).len(), 3);
        assert_eq!(bench.holder.deadline().since(bench.now), ms(left));
    }
    assert_eq!(ask(&mut bench), [], "a lapse ends the asking");
}

#[test]
fn u15_no_witness_is_asked_while_the_host_steps_aside() {
    let mut bench = waiting();
    for (steps_aside, asked) in [(true, 0), (false, 3)] {
        bench.step(Event::Host(HostEvent::StepsAside(steps_aside)));
        assert_eq!(ask(&mut bench).len(), asked);
    }
}

/// Case 86: the third witness is not waited for.
#[test]
fn w2_a_majority_extends_the_lease_from_before_the_asking_and_changes_no_set() {
    let mut bench = waiting();
    let calls = ask(&mut bench);
    let extended = bench.now.plus(ms(5994));
    bench.wait(ms(700));
    assert_eq!(answer(&mut bench, &[calls[0].clone(), calls[0].clone()], YES), [], "one witness counts once");
    assert_eq!(answer(&mut bench, &calls[2..], ExtensionAnswer { extended: false, ..YES }), []);
    let effects = answer(&mut bench, &calls[1..2], YES);
    assert_eq!(admission(&effects), [Effect::ArmFence(extended)]);
    assert!(effects.contains(&Effect::Extended(extended)));
}

#[test]
fn w2_witnesses_do_not_revive_a_lapsed_lease() {
    let mut bench = waiting();
    let calls = ask(&mut bench);
    bench.now = bench.holder.deadline();
    assert_eq!(admission(&answer(&mut bench, &calls, YES)), [Effect::CloseFence, Effect::CloseShard(ShardId(1))]);
}

#[test]
fn w2_extensions_go_on_through_unconfirmed_leadership_and_end_at_the_ceiling() {
    let ceiling = Bench::started().now.plus(ms(59_940));
    let mut bench = waiting();
    bench.refuse(Refusal::LeadershipUnconfirmed { why: "the store is down".into() });
    for _ in 0..30 {
        let calls = ask(&mut bench);
        answer(&mut bench, &calls, YES);
    }
    assert_eq!((bench.holder.deadline(), bench.losses.len()), (ceiling, 0));
}

#[test]
fn w2_a_slow_grant_keeps_a_later_extension() {
    let mut bench = waiting();
    let calls = ask(&mut bench);
    answer(&mut bench, &calls, YES);
    let extended = bench.holder.deadline();
    bench.answer(Ok(witnessed(2, LIST)));
    assert_eq!(bench.holder.deadline(), extended);
}

#[test]
fn w1_answers_count_only_under_the_list_of_the_last_grant() {
    let off = Grant { witnessing: Witnessing::Off, ..witnessed(2, LIST) };
    for next in [off, witnessed(2, ["c:1", "d:1", "e:1"])] {
        let mut bench = waiting();
        let calls = ask(&mut bench);
        bench.answer(Ok(next));
        assert_eq!(answer(&mut bench, &calls, YES), []);
    }
}

#[test]
fn a_failed_renewal_is_tried_again_after_the_witnesses_were_asked_and_several_times_before_the_lease_ends() {
    let mut bench = waiting();
    bench.wait(bench.holder.deadline().since(bench.now).saturating_sub(ms(4000)));
    for _ in 0..3 {
        bench.refuse(Refusal::NotLeader { leader: None });
        let left = bench.holder.deadline().since(bench.armed(Purpose::Call));
        assert!((ms(300)..ms(3000)).contains(&left), "{left:?}");
        bench.fire(Purpose::Call);
    }
}

#[test]
fn a_renewal_that_fails_early_in_the_lease_is_repeated_before_any_witness_is_asked() {
    let mut bench = Bench::started();
    bench.answer(Ok(Grant { renew_after: Some(ms(500)), ..witnessed(1, LIST) }));
    bench.fire(Purpose::Call);
    bench.refuse(Refusal::NotLeader { leader: None });
    assert_eq!(bench.armed(Purpose::Call).since(bench.now), ms(500));
}

#[test]
fn renewals_pause_while_no_witness_knows_a_leader_and_resume_when_one_does() {
    let mut bench = waiting();
    let calls = ask(&mut bench);
    answer(&mut bench, &calls, YES);
    bench.refuse(Refusal::NotLeader { leader: None });
    assert!(bench.armed(Purpose::Call).since(bench.now) >= ms(12_000));
    let calls = ask(&mut bench);
    answer(&mut bench, &calls[..1], ExtensionAnswer { has_leader: true, ..YES });
    assert!(bench.armed(Purpose::Call).since(bench.now) <= ms(2000));
}

#[test]
fn w9_a_grant_that_only_confirms_opens_no_shard_that_was_closed_meanwhile() {
    let mut bench = waiting();
    bench.push(set(M1, 11, &[])).0.unwrap();
    bench.swept();
    let effects = bench.answer(Ok(Grant { keep_only: true, set: set(M2, 10, &[(1, 1)]), ..witnessed(1, LIST) }));
    assert!(matches!(admission(&effects)[..], [Effect::ArmFence(_)]), "{effects:?}");
    let effects = bench.answer(Ok(Grant { set: set(M2, 11, &[(1, 9)]), ..witnessed(2, LIST) }));
    assert!(matches!(admission(&effects)[..], [_, Effect::OpenShard(..)]), "{effects:?}");
}

#[test]
fn w11_the_timeline_of_a_grant_goes_to_witnesses_and_leaders_also_in_the_next_life() {
    let server = ServerTimeline { system: 7, number: 2 };
    let timeline = Some(Timeline { server, era: 0, epoch_base: ShardEpoch::NEVER_OWNED, is_binding: true });
    let mut bench = Bench::started();
    bench.answer(Ok(Grant { timeline, ..witnessed(1, LIST) }));
    bench.fire(Purpose::Call);
    assert_eq!(bench.renewal().timeline, timeline);
    let request = |effect| if let Effect::AskWitness { request, .. } = effect { Some(request) } else { None };
    let request = bench.fire(Purpose::Witnesses).into_iter().find_map(request).unwrap();
    assert_eq!((request.timeline, request.serving), (timeline, vec![ShardId(1)]));
    bench.answer(Err(Refusal::UnknownExecutor.into()));
    bench.step(Event::NewIdentity(life(2)));
    assert_eq!(bench.registration().timeline, timeline);
}
