//! Which generated idempotency keys the router declares spent.

use super::*;
use leasehold_model::generated_key::GeneratedKey;

/// Makes a call that meets `replies`, and then one that is answered. Returns whether the second key spends the first.
async fn is_spent_after(replies: &[Reply], caller_leaves: bool) -> bool {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    let executor = &scene.executors[0];

    executor.replies(replies);
    let patience = if caller_leaves { secs(1) } else { secs(100) };
    let has_left = tokio::time::timeout(patience, router.call(call(), secs(60))).await.is_err();
    assert_eq!(has_left, caller_leaves);
    executor.replies(&[Reply::Answer]);
    router.call(call(), secs(60)).await.unwrap();

    let keys = executor.keys.lock().unwrap();
    let [first, second] =
        [keys.first(), keys.last()].map(|key| GeneratedKey::parse(key.unwrap(), &call().agent).unwrap());
    assert_ne!(first, second);
    first.series() == second.series()
}

#[tokio::test(start_paused = true)]
async fn a_generated_key_is_spent_when_each_attempt_was_answered() {
    let rejected = Reply::Refuse(Refusal::InvocationRejected { why: "no".into() });
    let repeated = vec![Reply::Unreachable, Reply::Refuse(not_ready()), Reply::Answer];

    for replies in [vec![Reply::Answer], vec![rejected], repeated] {
        assert!(is_spent_after(&replies, false).await, "{replies:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_generated_key_is_never_spent_if_an_attempt_may_still_arrive() {
    let rejected = Reply::Refuse(Refusal::InvocationRejected { why: "no".into() });

    for lost in [Reply::Unknown, Reply::Silence] {
        for last in [Reply::Answer, rejected.clone()] {
            assert!(!is_spent_after(&[lost.clone(), last.clone()], false).await, "{lost:?}, {last:?}");
        }
    }
    assert!(!is_spent_after(&[Reply::Silence], true).await, "the caller has left");
}

#[tokio::test(start_paused = true)]
async fn a_generated_key_is_never_spent_if_the_error_shows_it_to_the_caller() {
    assert!(!is_spent_after(&[Reply::Refuse(not_ready())], false).await);
}

#[tokio::test(start_paused = true)]
async fn calls_at_the_same_time_have_keys_of_different_series() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    scene.executors[0].replies(&[Reply::Slow(100)]);

    for _round in 0..3 {
        futures::future::try_join_all((0..5).map(|_| router.call(call(), secs(10)))).await.unwrap();
    }

    let keys = scene.executors[0].keys.lock().unwrap();
    for (round, number) in keys.chunks(5).zip(0..) {
        let keys: Vec<_> = round.iter().map(|key| GeneratedKey::parse(key, &call().agent).unwrap()).collect();
        let series: std::collections::BTreeSet<_> = keys.iter().map(|key| key.series()).collect();
        assert_eq!(series.len(), 5);
        assert!(keys.iter().all(|key| key.number() == number), "{keys:?}");
    }
}
