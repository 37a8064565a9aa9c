//! The ways out.

use super::bench::*;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::holder::{
    DEREGISTER_LIMIT, Effect, Event, Holder, HostEvent, Purpose, Request, SWEEP_SLACK, Settings,
};
use leasehold_model::progress::Advice;
use leasehold_model::protocol::Grant;
use leasehold_model::refusal::Credential;
use leasehold_model::{ShardId, Tick};

/// R37: admission closes, running invocations get their grace, then everything is given back, then exit 0.
#[test]
fn a_shutdown_drains_deregisters_and_exits_with_success() {
    let mut bench = Bench::holding(&[(1, 7)]);
    let effects = bench.step(Event::Shutdown);
    let [Effect::CloseShard(ShardId(1)), Effect::Sweep { grace, .. }, Effect::Arm { purpose: Purpose::Leave, at }] =
        effects[..]
    else {
        panic!("{effects:?}")
    };
    assert_eq!((grace, at), (GRACE, bench.now.plus(GRACE).plus(SWEEP_SLACK)));
    let effects = bench.swept();
    assert_eq!((effects[0].clone(), calls(&effects)), (Effect::CloseFence, 1));
    let (attempt, request, within) = bench.call.clone().unwrap();
    let Request::Deregister(deregistration) = request else { panic!("{request:?}") };
    assert_eq!((deregistration.executor, deregistration.lease_key), (life(1).executor, life(1).lease_key));
    assert_eq!(within, DEREGISTER_LIMIT / 2);
    let effects = bench.step(Event::Deregistered { attempt, result: Ok(()) });
    let exit = exits(&effects).unwrap();
    assert_eq!((exit.code, effects.len()), (0, 1));
}

fn fail_deregistration(bench: &mut Bench, error: CallError) -> Vec<Effect> {
    let Some((attempt, Request::Deregister(_), _)) = bench.call.take() else { panic!("it does not deregister") };
    bench.step(Event::Deregistered { attempt, result: Err(error) })
}

/// R37
#[test]
fn a_deregistration_that_fails_is_repeated_for_five_seconds() {
    let mut bench = Bench::holding(&[]);
    bench.step(Event::Shutdown);
    let (end, mut attempts) = (bench.now.plus(DEREGISTER_LIMIT), 1);
    while exits(&fail_deregistration(&mut bench, CallError::Unknown("lost".to_owned()))).is_none() {
        assert_eq!(calls(&bench.fire(Purpose::Call)), 1);
        attempts += 1;
        assert!(bench.now < end && attempts < 100);
    }
    assert!(end.since(bench.now) < DEREGISTER_LIMIT / 10);
}

#[test]
fn a_deregistration_that_hangs_ends_after_five_seconds() {
    let mut bench = Bench::holding(&[]);
    bench.step(Event::Shutdown);
    assert_eq!(bench.armed(Purpose::Leave), bench.now.plus(DEREGISTER_LIMIT));
    assert_eq!(exits(&bench.fire(Purpose::Leave)).unwrap().code, 0);
}

#[test]
fn a_deregistration_is_not_repeated_when_that_cannot_help() {
    for (mut bench, error) in [
        (Bench::holding(&[]), Refusal::UnknownExecutor.into()),
        (Bench::holding(&[]), Refusal::BadCredential(Credential::LeaseKey).into()),
        (Bench::started(), CallError::unreachable("nobody ever answered")),
    ] {
        bench.step(Event::Shutdown);
        assert_eq!(exits(&fail_deregistration(&mut bench, error)).unwrap().code, 0);
    }
}

/// R17: neither a renewal nor a registration in flight is waited for.
#[test]
fn a_shutdown_does_not_wait_for_the_call_in_flight() {
    let mut bench = Bench::holding(&[]);
    bench.fire(Purpose::Call);
    let effects = bench.step(Event::Shutdown);
    assert_eq!(effects[1..3], [Effect::CloseFence, Effect::CancelCall]);
    assert!(matches!(bench.call, Some((_, Request::Deregister(_), _))), "{effects:?}");

    let mut bench = Bench::started();
    let effects = bench.step(Event::Shutdown);
    assert_eq!(effects[1], Effect::CancelCall);
    assert!(matches!(bench.call, Some((_, Request::Deregister(_), _))), "it may have been registered: {effects:?}");
}

#[test]
fn a_shutdown_before_the_start_just_ends() {
    let mut bench = Bench::new(identity());
    let effects = bench.step(Event::Shutdown);
    assert_eq!((exits(&effects).unwrap().code, calls(&effects)), (0, 0));
}

/// R37: the grace may be longer than what is left of the lease.
#[test]
fn the_lease_is_renewed_while_a_shutdown_drains_and_nothing_is_taken_on() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.step(Event::Shutdown);
    assert_eq!(calls(&bench.fire(Purpose::Call)), 1);
    assert_eq!(bench.renewal().claim, claim(M1, 10, &[(1, 7)]));
    let noted = bench.now;
    let effects = bench.answer(Ok(grant(2, set(M1, 11, &[(1, 7), (2, 1)]))));
    assert_eq!(admission(&effects), [Effect::ArmFence(ends(noted))], "case 11: nothing is given to it any more");
    let (answer, effects) = bench.push(set(M1, 12, &[(1, 7), (2, 1)]));
    let answer = answer.unwrap();
    assert_eq!((answer.applied, effects), (false, vec![]));
    assert_eq!(answer.claim.unwrap().shards.len(), 1);
}

/// R37, R15: the manager has not asked for anything back, so a claim without it would look as if pushes did not land.
#[test]
fn a_leaving_executor_claims_everything_until_all_of_it_is_swept() {
    let mut bench = Bench::holding(&[(1, 7), (2, 7)]);
    bench.step(Event::Shutdown);
    let id = bench.sweeps[0];
    assert_eq!(bench.step(Event::Cleared { id, shards: vec![ShardId(1)] }), []);
    bench.fire(Purpose::Call);
    assert_eq!(bench.renewal().claim, claim(M1, 10, &[(1, 7), (2, 7)]));
    bench.swept();
    assert!(matches!(bench.call, Some((_, Request::Deregister(_), _))), "{:?}", bench.call);
}

/// R37: unknown to the manager, there is nothing to give back.
#[test]
fn a_leaving_executor_that_is_unknown_leaves_without_deregistering() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.step(Event::Shutdown);
    bench.fire(Purpose::Call);
    let effects = bench.refuse(Refusal::UnknownExecutor);
    assert_eq!((admission(&effects), calls(&effects)), (vec![Effect::CloseFence], 0));
    assert_eq!(bench.swept(), [], "it was asked for again, without grace");
    let effects = bench.swept();
    assert_eq!((exits(&effects).unwrap().code, calls(&effects)), (0, 0));
}

/// R37, R36: whoever is not believed has nothing to give back; that it was asked to stop stays why it ends.
#[test]
fn a_leaving_executor_that_is_refused_for_good_keeps_its_end_and_gives_nothing_back() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.step(Event::Shutdown);
    bench.fire(Purpose::Call);
    let effects = bench.refuse(Refusal::BadCredential(Credential::LeaseKey));
    assert_eq!((admission(&effects), calls(&effects)), (vec![Effect::CloseFence], 0));
    assert_eq!(bench.swept(), [], "it was asked for again, without grace");
    let effects = bench.swept();
    assert_eq!((exits(&effects).unwrap().code, calls(&effects)), (0, 0));
}

/// S1, R16: what is swept for good is not brought back by an answer that comes late.
#[test]
fn an_executor_that_was_refused_for_good_takes_no_grant_any_more() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.fire(Purpose::Call);
    let (first, ..) = bench.call.clone().unwrap();
    bench.answer(Err(CallError::Unknown("deadline".to_owned())));
    bench.fire(Purpose::Call);
    bench.refuse(Refusal::Superseded);
    let effects = bench.step(Event::Answered { attempt: first, result: Ok(grant(2, set(M1, 10, &[(1, 7)]))) });
    assert!(effects.is_empty(), "{effects:?}");
}

/// R37: the sweep of the life before still runs, the next one was asked for and is not wanted any more.
#[test]
fn a_registration_that_is_answered_after_the_shutdown_brings_no_lease() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.fire(Purpose::Call);
    bench.refuse(Refusal::UnknownExecutor);
    bench.step(Event::NewIdentity(life(2)));
    assert_eq!(bench.registration().executor, life(2).executor);
    let effects = bench.step(Event::Shutdown);
    assert_eq!((calls(&effects), exits(&effects)), (0, None), "the sweep is waited for");
    let effects = bench.answer(Ok(grant(1, set(M1, 11, &[(2, 1)]))));
    assert!(effects.is_empty(), "{effects:?}");
    bench.swept();
    assert!(matches!(bench.call, Some((_, Request::Deregister(_), _))), "it may have been registered");
}

/// R37: the timer only says when to look.
#[test]
fn a_leaving_executor_waits_until_its_instant_and_not_longer_however_late_the_timer() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.step(Event::Shutdown);
    bench.now = Tick(bench.armed(Purpose::Leave).0 - 1);
    let effects = bench.step(Event::Timer(Purpose::Leave));
    assert_eq!(exits(&effects), None, "{effects:?}");
    bench.wait(ms(5_000));
    assert_eq!(exits(&bench.step(Event::Timer(Purpose::Leave))).unwrap().code, 1);
}

/// Case 32: what was not let go of is not given back.
#[test]
fn a_sweep_that_does_not_end_is_left_to_the_lease() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.step(Event::Shutdown);
    let effects = bench.fire(Purpose::Leave);
    let exit = exits(&effects).unwrap();
    assert_eq!((exit.code, calls(&effects)), (1, 0));
    assert!(exit.why.contains("1 shards"), "{}", exit.why);
}

#[test]
fn a_deregistration_that_is_never_answered_does_not_hold_it_up() {
    let mut bench = Bench::holding(&[]);
    bench.step(Event::Shutdown);
    let effects = bench.fire(Purpose::Leave);
    assert_eq!(exits(&effects).unwrap().code, 0);
    assert!(effects.contains(&Effect::CancelCall));
}

/// R37: a second signal exits immediately.
#[test]
fn asked_a_second_time_it_stops_at_once() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.step(Event::Shutdown);
    let effects = bench.step(Event::Shutdown);
    assert_eq!(exits(&effects).unwrap().code, 1);
    assert!(bench.step(Event::Shutdown).is_empty(), "it ends once");
}

/// No process goes on renewing with a dead actor behind it.
#[test]
fn without_the_agents_host_the_fence_closes_and_the_process_ends() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.push(set(M1, 11, &[])).0.unwrap();
    bench.fire(Purpose::Call);
    let effects = bench.step(Event::HostGone);
    assert_eq!(effects[..2], [Effect::CloseFence, Effect::CancelCall]);
    assert!(matches!(bench.call, Some((_, Request::Deregister(_), _))));
    assert!(bench.step(Event::HostGone).is_empty(), "noticed once");
    let exit = exits(&bench.finish_deregistering(effects)).unwrap().clone();
    assert_eq!(exit.code, 1);
    assert!(exit.why.contains("host"), "{}", exit.why);
}

/// It died while a shutdown waited for it.
#[test]
fn without_the_agents_host_a_shutdown_is_a_failure() {
    let mut bench = Bench::holding(&[(1, 7)]);
    bench.step(Event::Shutdown);
    let effects = bench.step(Event::HostGone);
    assert_eq!(exits(&bench.finish_deregistering(effects)).unwrap().code, 1);
}

#[test]
fn once_it_is_gone_it_does_nothing_and_refuses_pushes() {
    let mut bench = Bench::holding(&[]);
    bench.step(Event::Shutdown);
    let effects = bench.fire(Purpose::Leave);
    assert!(exits(&effects).is_some());
    let (answer, effects) = bench.push(set(M1, 11, &[(1, 7)]));
    assert_eq!((answer, effects), (Err(Refusal::UnknownExecutor), vec![]));
    assert!(bench.fire(Purpose::Call).is_empty());
    assert!(bench.step(Event::HostGone).is_empty());
}

/// R20, R37: whoever is refused for good gives everything back, also what was being handed off with time for its running invocations.
#[test]
fn whoever_is_superseded_in_the_middle_of_a_handoff_waits_for_no_grace_and_deregisters() {
    let mut bench = Bench::holding(&[(1, 5), (2, 5)]);
    let (_, effects) = bench.push(set(M1, 11, &[(2, 5)]));
    assert_eq!(sweeps(&effects), [(shards(&[(1, 5)]), GRACE)]);
    bench.fire(Purpose::Call);
    let effects = bench.refuse(Refusal::Superseded);
    assert_eq!(sweeps(&effects), [(shards(&[(1, 5), (2, 5)]), ms(0))]);
    assert_eq!(bench.swept(), [], "it was asked for again");
    bench.swept();
    assert!(matches!(bench.call, Some((_, Request::Deregister(_), _))));
}

/// It has no shard left, and its host still needs quotas.
fn stopping_with_last_work(advice: Advice) -> Bench {
    let (mut bench, mut advised) = (Bench::holding(&[]), grant(2, set(M1, 11, &[])));
    advised.advice = Some(advice);
    bench.fire(Purpose::Call);
    bench.answer(Ok(advised));
    bench.step(Event::Host(HostEvent::NeedsQuotas(true)));
    bench.step(Event::Shutdown);
    bench
}

fn deregisters(bench: &Bench) -> bool {
    matches!(bench.call, Some((_, Request::Deregister(_), _)))
}

#[test]
fn j12_a_stop_keeps_its_lease_and_opens_no_shard_until_the_host_needs_no_quotas() {
    let mut bench = stopping_with_last_work(Advice::default());
    assert_eq!(admission(&bench.push(set(M1, 12, &[(1, 7)])).1), []);
    bench.step(Event::RenewNow);
    assert_eq!(bench.renewal().claim, claim(M1, 12, &[]));
    bench.step(Event::Host(HostEvent::NeedsQuotas(false)));
    assert!(deregisters(&bench));
}

#[test]
fn a_stop_keeps_no_quotas_without_a_lease_or_another_executor() {
    assert!(deregisters(&stopping_with_last_work(Advice { no_taker: true, ..Advice::default() })));
    let mut bench = stopping_with_last_work(Advice::default());
    bench.fire(Purpose::Lapse);
    assert!(deregisters(&bench));
}

/// A grant of shard 1 that says that another executor could take it.
fn grant_with_a_taker(seq: u64) -> Grant {
    let mut advised = grant(seq, set(M1, 10, &[(1, 7)]));
    advised.advice = Some(Advice::default());
    advised
}

/// It serves shard 1, and has just called the manager to be drained before it stops.
fn asking_to_be_drained() -> Bench {
    let mut bench = Bench::new(identity());
    bench.holder = Holder::new(Settings { stop_drain: ms(30_000), ..settings() }, identity(), life(1));
    bench.step(Event::Started { seed: 7 });
    bench.answer(Ok(grant_with_a_taker(1)));

    let effects = bench.step(Event::Shutdown);
    assert_eq!(admission(&effects), []);
    assert_eq!(calls(&effects), 1);
    bench
}

#[test]
fn a_drain_whose_first_call_fails_ends_at_once_with_an_orderly_stop() {
    let mut bench = asking_to_be_drained();
    let effects = bench.answer(Err(CallError::unreachable("no manager runs")));

    assert_eq!(admission(&effects), [Effect::CloseShard(ShardId(1))]);
    assert_eq!(sweeps(&effects), [(shards(&[(1, 7)]), GRACE)]);
}

#[test]
fn a_drain_that_a_manager_has_answered_outlasts_a_failed_call_and_ends_after_a_second_without_an_answer() {
    let mut bench = asking_to_be_drained();
    bench.answer(Ok(grant_with_a_taker(2)));
    assert_eq!(calls(&bench.step(Event::RenewNow)), 1);
    let asked_at = bench.now;

    let effects = bench.answer(Err(CallError::unreachable("the leader changes")));
    assert_eq!(admission(&effects), []);

    let effects = bench.fire(Purpose::Leave);
    assert_eq!(admission(&effects), [Effect::CloseShard(ShardId(1))]);
    assert_eq!(bench.now.since(asked_at), ms(1_000));
}
