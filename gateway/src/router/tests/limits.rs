//! Bounds on calls, and their counters.

use super::*;

#[tokio::test(start_paused = true)]
async fn calls_beyond_the_bound_are_refused_as_overload() {
    let scene = Scene::new(false, 1);
    scene.executors[0].replies(&[Reply::Silence]);
    let dial = {
        let executor = Arc::clone(&scene.executors[0]);
        move |_: &Address| Ok(Arc::clone(&executor) as Arc<dyn Invoker>)
    };
    let settings = RouterSettings::with_calls(2);
    let router = Router::new(list(&[scene.manager]), Arc::new(dial), settings);
    let outcomes = futures::future::join_all((0..3).map(|_| router.call(call(), secs(1)))).await;
    let overloaded =
        outcomes.iter().filter(|outcome| outcome.as_ref().is_err_and(|error| error.reason() == "OVERLOADED"));
    assert_eq!(overloaded.count(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_counters_tell_answers_from_failures() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    scene.executors[0].replies(&[Reply::Refuse(not_ready()), Reply::Unreachable, Reply::Answer]);
    router.call(call(), secs(5)).await.unwrap();
    scene.executors[0].replies(&[Reply::Refuse(not_ready())]);
    router.call(call(), secs(1)).await.unwrap_err();
    let mut registry = prometheus_client::registry::Registry::default();
    router.metrics().register(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    for line in [
        "router_calls_total{outcome=\"answered\"} 1",
        "router_calls_total{outcome=\"deadline\"} 1",
        "router_retries_total{reason=\"UNREACHABLE\"} 1",
        "router_call_seconds_count 2",
        "router_table_revision 1",
    ] {
        assert!(text.contains(line), "{line} in {text}");
    }
    assert_eq!(router.metrics().retries()["UNREACHABLE"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_quotas_refusal_is_not_counted_as_a_failure() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    for waited in [false, true] {
        let exhausted = QuotaExhausted { resource: "api".into(), used: 1, limit: 1, retry_after_ms: 1, waited };
        scene.executors[0].replies(&[Reply::Refuse(exhausted.into())]);
        router.call(call(), Duration::from_millis(100)).await.unwrap_err();
    }
    let mut registry = prometheus_client::registry::Registry::default();
    router.metrics().register(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    assert!(text.contains("router_calls_total{outcome=\"quota_exhausted\"} 2"), "{text}");
}

/// A caller with less patience than the router: in an outage that is most of them.
#[tokio::test(start_paused = true)]
async fn a_call_that_its_caller_gave_up_is_counted_too() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    scene.executors[0].replies(&[Reply::Silence]);
    tokio::time::timeout(secs(1), router.call(call(), secs(30))).await.unwrap_err();
    let mut registry = prometheus_client::registry::Registry::default();
    router.metrics().register(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    for line in ["router_calls_total{outcome=\"abandoned\"} 1", "router_call_seconds_count 1"] {
        assert!(text.contains(line), "{line} in {text}");
    }
}

/// An agent of this shard.
fn on(router: &Router, shard: u32) -> AgentId {
    let mut agents = (0..).map(|number| AgentId::new(format!("counter/{number}")).unwrap());
    agents.find(|agent| router.route(agent).unwrap().shard == ShardId(shard)).unwrap()
}

/// A crash or a freeze takes the owner of some shards away for a lease. The others are served, and by default callers wait for half a
/// minute. Whoever is refused for that may repeat the call.
#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_a_dead_owner_do_not_keep_out_those_of_other_shards() {
    for death in [Reply::Unreachable, Reply::Silence] {
        let scene = Scene::new(false, 1);
        let routes = vec![owned(0, 1), owned(1, 1)];
        scene.tell(Arc::new(RoutingTable { routes, ..(*table(1, 2, owned(0, 1))).clone() }));
        scene.executors[0].replies(&[death]);
        let router = scene.ready().await;
        let (dead, alive) = (on(&router, 0), on(&router, 1));
        let mut calls = Vec::new();
        for _ in 0..25 {
            for _ in 0..200 {
                let (router, call) = (router.clone(), Invocation { agent: dead.clone(), ..call() });
                calls.push(tokio::spawn(async move { router.call(call, secs(30)).await }));
            }
            sleep(secs(1)).await;
        }
        router.call(Invocation { agent: alive, ..call() }, secs(5)).await.unwrap();
        let mut refused = 0;
        for call in calls {
            if let RouterError::Refused { refusal, attempts } = call.await.unwrap().unwrap_err() {
                assert!(!attempts.may_have_run, "{refusal}");
                refused += 1;
            }
        }
        assert!((1..2_500).contains(&refused), "{refused}");
    }
}

/// One call failed as its connection broke, say.
#[tokio::test(start_paused = true)]
async fn who_was_silent_for_a_moment_is_called_again_while_another_ones_callers_take_all_places() {
    let scene = Scene::new(false, 1);
    let routes = vec![owned(0, 1), owned(1, 1)];
    scene.tell(Arc::new(RoutingTable { routes, ..(*table(1, 2, owned(0, 1))).clone() }));
    scene.executors[0].replies(&[Reply::Unreachable]);
    scene.executors[1].replies(&[Reply::Unreachable, Reply::Answer]);
    let router = scene.router_with(RouterSettings::with_calls(4));
    router.subscribe().wait_for(Option::is_some).await.unwrap();
    let (dead, alive) = (on(&router, 0), on(&router, 1));
    for _ in 0..3 {
        let (router, call) = (router.clone(), Invocation { agent: dead.clone(), ..call() });
        tokio::spawn(async move { router.call(call, secs(30)).await });
    }
    sleep(secs(1)).await;
    router.call(Invocation { agent: alive, ..call() }, secs(5)).await.unwrap();
    assert_eq!(scene.executors[1].calls(), 2);
}

/// A method may take longer than one attempt.
#[tokio::test(start_paused = true)]
async fn calls_that_are_running_are_not_ended_for_want_of_a_place_to_wait() {
    let scene = Scene::new(false, 1);
    scene.executors[0].replies(&[Reply::Slow(3_000)]);
    let router = scene.router_with(RouterSettings::with_calls(4));
    router.subscribe().wait_for(Option::is_some).await.unwrap();
    let outcomes = futures::future::join_all((0..4).map(|_| router.call(call(), secs(60)))).await;
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
}
