//! What a holder hears from its host and tells it, and how a follower answers its sets.

use super::bench::{
    Bench, GRACE, M1, M2, admission, calls, claim, grant, identity, life, ms, set, settings, shards, sweeps,
};
use leasehold_model::error::Refusal;
use leasehold_model::follow::ExecutorKind;
use leasehold_model::holder::{Effect, Event, Holder, HostEvent, Life, Loss, Purpose, Request, Settings};
use leasehold_model::host_report::HostReport;
use leasehold_model::{ShardEpoch, ShardId};

const SHARD: ShardId = ShardId(3);

fn epoch(number: u64) -> ShardEpoch {
    ShardEpoch::new(number).unwrap()
}

/// The report of the last call.
fn sent(bench: &Bench) -> &HostReport {
    match &bench.call.as_ref().unwrap().1 {
        Request::Register(registration) => &registration.report,
        Request::Renew(renewal) => &renewal.report,
        Request::Deregister(_) => panic!("a deregistration has no report"),
    }
}

fn follower() -> Bench {
    let mut bench = Bench::new(identity());
    bench.holder = Holder::new(
        settings(),
        identity(),
        Life { executor: life(1).executor.into_follower(), kind: ExecutorKind::Follower, ..life(1) },
    );
    bench.step(Event::Started { seed: 7 });
    bench
}

/// A holder that does not reuse epochs, with `SHARD` at epoch 5 since revision 10.
fn library_host() -> Bench {
    let mut bench = Bench::new(identity());
    bench.holder = Holder::new(Settings { reuse_epochs: false, ..settings() }, identity(), life(1));
    bench.step(Event::Started { seed: 7 });
    bench.answer(Ok(grant(1, set(M1, 10, &[(3, 5)]))));
    bench
}

/// E1, E4
#[test]
fn a_refused_shard_is_closed_reported_and_opened_again_only_by_a_new_offer() {
    let mut bench = Bench::holding(&[(3, 5), (4, 1)]);
    let refused = Event::Host(HostEvent::Refused { shard: SHARD, epoch: epoch(5), reason: "no tenant".to_owned() });
    let effects = bench.step(refused.clone());
    assert_eq!(admission(&effects), [Effect::CloseShard(SHARD)]);
    assert_eq!(sweeps(&effects), [(shards(&[(3, 5)]), GRACE)]);
    assert_eq!((sent(&bench).number, sent(&bench).refused_at(SHARD)), (1, Some(epoch(5))));
    assert_eq!(bench.renewal().claim, claim(M1, 10, &[(3, 5), (4, 1)]));
    assert_eq!(admission(&bench.swept()), []);

    let offer = bench.answer(Ok(grant(2, set(M1, 12, &[(3, 6), (4, 1)]))));
    assert!(offer.contains(&Effect::OpenShard(SHARD, epoch(6))));
    bench.step(Event::Host(HostEvent::Accepted { shard: SHARD, epoch: epoch(6) }));
    assert_eq!(*sent(&bench), HostReport { number: 2, ..HostReport::default() });
    assert_eq!(bench.step(refused), [], "a late refusal of the earlier offer");
}

/// E4
#[test]
fn an_unfit_host_is_reported_with_a_valid_reason_and_gains_nothing_until_it_is_fit() {
    let mut bench = Bench::holding(&[]);
    bench.step(Event::Host(HostEvent::Unfit(format!("\n{}", "é".repeat(500)))));
    assert_eq!(sent(&bench).unfit, Some(format!(" {}", "é".repeat(99))));
    assert_eq!(admission(&bench.push(set(M1, 11, &[(3, 5)])).1), []);
    assert_eq!(admission(&bench.step(Event::Host(HostEvent::Fit))), [Effect::OpenShard(SHARD, epoch(5))]);
}

/// E2, cases 65 and 67.
#[test]
fn a_loss_interrupts_a_hand_over_and_says_why() {
    type Fault = fn(&mut Bench) -> Vec<Effect>;
    let faults: [(Loss, Fault); 4] = [
        (Loss::Lapsed, |bench| bench.fire(Purpose::Lapse)),
        (Loss::Unregistered, |bench| bench.refuse(Refusal::UnknownExecutor)),
        (Loss::Leaving, |bench| bench.refuse(Refusal::Superseded)),
        (Loss::EpochChanged, |bench| bench.push(set(M1, 12, &[(3, 6), (4, 2)])).1),
    ];
    for (why, fault) in faults {
        let mut bench = Bench::holding(&[(3, 5), (4, 1)]);
        bench.push(set(M1, 11, &[(3, 5)])).0.unwrap();
        bench.fire(Purpose::Call);
        assert_eq!(bench.losses, [], "shard 4 is revoked, not lost");
        fault(&mut bench);
        assert_eq!(bench.losses, [(shards(&[(3, 5), (4, 1)]), why)]);
    }
}

/// E8
#[test]
fn after_a_lapse_a_library_host_opens_a_shard_only_at_a_higher_epoch() {
    let mut bench = library_host();
    assert_eq!(calls(&bench.fire(Purpose::Lapse)), 1);
    assert_eq!(bench.renewal().epoch_floors, shards(&[(3, 5)]));
    assert_eq!(calls(&bench.answer(Ok(grant(2, set(M1, 10, &[(3, 5)]))))), 0, "the floor has been heard");
    assert_eq!(admission(&bench.swept()), []);
    assert_eq!(admission(&bench.push(set(M1, 11, &[(3, 6)])).1), [Effect::OpenShard(SHARD, epoch(6))]);
    bench.fire(Purpose::Call);
    assert_eq!(bench.renewal().epoch_floors, []);
}

/// E8, R40
#[test]
fn a_library_host_opens_no_epoch_that_a_restored_store_repeats() {
    for (new_life, repeated) in [(false, 4), (false, 5), (true, 4), (true, 5)] {
        let mut bench = library_host();
        bench.push(set(M1, 11, &[])).0.unwrap();
        bench.swept();
        if new_life {
            bench.refuse(Refusal::UnknownExecutor);
            bench.step(Event::NewIdentity(life(2)));
        }
        let restored = bench.answer(Ok(grant(1, set(M2, 3, &[(3, repeated)]))));
        assert!(!restored.contains(&Effect::OpenShard(SHARD, epoch(repeated))));
        assert_eq!((calls(&restored), &bench.renewal().epoch_floors), (1, &shards(&[(3, 5)])));
        assert_eq!(admission(&bench.push(set(M2, 4, &[(3, 6)])).1), [Effect::OpenShard(SHARD, epoch(6))]);
    }
}

/// E4, E8
#[test]
fn a_library_host_asks_for_no_higher_epoch_of_a_shard_that_it_refused() {
    let mut bench = library_host();
    bench.step(Event::Host(HostEvent::Refused { shard: SHARD, epoch: epoch(5), reason: "no tenant".to_owned() }));
    bench.answer(Ok(grant(2, set(M1, 10, &[(3, 5)]))));
    bench.fire(Purpose::Call);
    assert_eq!(bench.renewal().epoch_floors, []);
}

/// R4, R22
#[test]
fn a_follower_answers_a_set_with_a_renewal_and_the_set_moves_no_deadline() {
    let mut bench = follower();
    bench.answer(Ok(grant(1, set(M1, 10, &[]))));
    let deadline = bench.holder.deadline();
    bench.wait(ms(500));
    assert_eq!(calls(&bench.push(set(M1, 11, &[(3, 5)])).1), 1);
    assert_eq!(bench.renewal().claim, claim(M1, 11, &[(3, 5)]));
    assert_eq!(bench.holder.deadline(), deadline);
}

/// R35
#[test]
fn a_follower_that_hears_that_its_name_is_taken_asks_again_with_a_higher_number() {
    let mut bench = follower();
    bench.refuse(Refusal::NameTaken { name: "a".to_owned(), why: "ask again".to_owned() });
    bench.fire(Purpose::Call);
    assert_eq!(sent(&bench).number, 1);
}

/// E4
#[test]
fn a_refusal_is_reported_with_the_hosts_reason_made_valid() {
    let mut bench = Bench::holding(&[(3, 5)]);
    let reason = "no tenant\nin the database".to_owned();
    bench.step(Event::Host(HostEvent::Refused { shard: SHARD, epoch: epoch(5), reason }));

    assert_eq!(sent(&bench).refusals[&SHARD].reason, "no tenant in the database");
}
