//! What callers are told of calls without an answer.

use super::*;
use rand::prelude::*;

#[tokio::test(start_paused = true)]
async fn may_have_run_false_is_never_wrong_for_an_agent_call() {
    let mut seen = std::collections::BTreeSet::new();
    let replies = [
        Reply::Refuse(not_ready()),
        Reply::Refuse(wrong_owner(Some(1))),
        Reply::Refuse(Refusal::UnknownMethod { what: "add".into() }),
        Reply::Unreachable,
        Reply::Unknown,
        Reply::Silence,
        Reply::Slow(3000),
    ];
    for seed in 0..500 {
        let (rng, scene) = (&mut StdRng::seed_from_u64(seed), Scene::new(true, 1));
        let router = scene.ready().await;
        let scripts: [[Reply; 3]; 3] = [(); 3].map(|()| [(); 3].map(|()| replies.choose(rng).unwrap().clone()));
        scene.executors.iter().zip(&scripts).for_each(|(executor, script)| executor.replies(script));
        let [within, moves_at] = [(); 2].map(|()| Duration::from_millis(rng.random_range(1..5000)));
        let (answer, ()) = tokio::join!(router.call(call(), within), async {
            sleep(moves_at).await;
            scene.tell(table(1, 2, owned(2, 2)));
        });
        let mut given = scene.executors.iter().zip(&scripts).flat_map(|(it, script)| script.iter().take(it.calls()));
        let ran = given.any(|reply| !matches!(reply, Reply::Refuse(_) | Reply::Unreachable));
        if let Err(error) = answer {
            assert_eq!(error.attempts().may_have_run, ran, "seed {seed}: {error}");
            seen.insert(ran);
        }
    }
    assert_eq!(seen.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_owner_is_not_reported_as_a_shard_without_an_owner() {
    let scene = Scene::new(true, 1);
    scene.executors[0].replies(&[Reply::Unreachable]);
    let error = CallError::from(scene.ready().await.call(call(), secs(5)).await.unwrap_err());
    assert!(matches!(&error, CallError::Unreachable(why) if why.why.contains("executor-0")), "{error}");
}
