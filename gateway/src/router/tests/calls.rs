//! Routes, retries and deadlines of single calls.

use super::*;

/// F5, F6: the stale owner says so, the new one does it; and it is harmless to ask twice.
#[tokio::test(start_paused = true)]
async fn a_call_and_a_deletion_that_were_fenced_resume_at_the_new_owner() {
    let (held, recorded) = (ShardEpoch::new(1).unwrap(), ShardEpoch::new(2).unwrap());
    for deletes in [true, false] {
        let scene = Scene::new(false, 5);
        let router = scene.ready().await;
        scene.executors[0].replies(&[Reply::Unknown, Reply::Refuse(Refusal::EpochFenced { held, recorded })]);
        let manager = Arc::clone(&scene.manager);
        tokio::spawn(async move {
            sleep(secs(1)).await;
            manager.table.send_replace(table(1, 2, owned(1, 2)));
        });
        let executor = if deletes {
            router.delete(call().agent, secs(10)).await.unwrap().executor
        } else {
            router.call(call(), secs(10)).await.unwrap().executor
        };
        assert_eq!((executor, scene.executors[1].calls()), (owner(1).name, 1));
        assert!(scene.executors[0].calls() >= 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_goes_to_the_owner_that_the_table_names() {
    let scene = Scene::new(false, 1);
    let router = scene.router();
    // The table is not there yet: the call waits for it.
    let answer = router.call(call(), secs(5)).await.unwrap();
    assert_eq!((answer.executor.as_str(), answer.payload.as_slice()), ("executor-0", &b"1"[..]));
    let located = router.route(&call().agent).unwrap();
    assert_eq!((located.shard, located.owner.unwrap().0), (SHARD, owner(0)));
}

/// Case 40: the route is corrected after a refusal, a connection error, a time-out and an unknown outcome alike.
#[tokio::test(start_paused = true)]
async fn every_kind_of_failure_corrects_the_route() {
    for failure in [Reply::Refuse(not_ready()), Reply::Unreachable, Reply::Unknown, Reply::Silence] {
        let scene = Scene::new(false, 1);
        let router = scene.ready().await;
        scene.executors[0].replies(std::slice::from_ref(&failure));
        scene.tell(table(1, 2, owned(1, 2)));
        let answer = router.call(call(), secs(10)).await.unwrap();
        assert_eq!(answer.executor.as_str(), "executor-1", "{failure:?}");
        assert_eq!(scene.executors[0].calls(), 1, "{failure:?}");
    }
}

/// Case 40, and L2 for callers: refreshes are shared, whatever the number of refused calls.
#[tokio::test(start_paused = true)]
async fn a_stampede_of_refused_calls_shares_one_refresh_at_a_time() {
    let scene = Scene::new(false, 20);
    let router = scene.ready().await;
    scene.executors[0].replies(&[Reply::Refuse(wrong_owner(None))]);
    scene.tell(table(1, 2, owned(1, 2)));
    let asked_before = scene.manager.asked.load(Ordering::SeqCst);
    let calls = (0..500).map(|_| router.call(call(), secs(10)));
    let answers = futures::future::join_all(calls).await;
    assert!(answers.iter().all(|answer| answer.as_ref().unwrap().executor.as_str() == "executor-1"));
    assert_eq!(scene.manager.most_at_once.load(Ordering::SeqCst), 1);
    let asked = scene.manager.asked.load(Ordering::SeqCst) - asked_before;
    assert!(asked <= 2, "{asked} refreshes for one change");
    assert!(scene.executors[0].calls() <= 1500, "backed off while the refresh was under way");
}

#[tokio::test(start_paused = true)]
async fn a_shard_without_owner_for_a_minute_costs_the_manager_a_bounded_number_of_refreshes() {
    let scene = Scene::new(false, 0);
    let router = scene.ready().await;
    scene.tell(table(1, 2, Route::Unassigned));
    scene.executors[0].replies(&[Reply::Refuse(not_ready())]);
    let calls = (0..200).map(|_| router.call(call(), secs(60)));
    let answers = futures::future::join_all(calls).await;
    assert!(answers.iter().all(Result::is_err));
    let asked = scene.manager.asked.load(Ordering::SeqCst);
    assert!(asked <= 60 * 2 + 10, "{asked} refreshes in a minute");
}

#[tokio::test(start_paused = true)]
async fn a_hint_is_followed_at_once_even_while_no_manager_answers() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    scene.away(true);
    scene.executors[0].replies(&[Reply::Refuse(wrong_owner(Some(2)))]);
    let began = Instant::now();
    let answer = router.call(call(), secs(5)).await.unwrap();
    assert_eq!(answer.executor.as_str(), "executor-2");
    assert_eq!(began.elapsed(), Duration::ZERO, "no back-off before a hint");
}

/// Case 12: two executors each naming the other.
#[tokio::test(start_paused = true)]
async fn executors_that_name_each_other_do_not_keep_a_call_spinning() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    scene.executors[0].replies(&[Reply::Refuse(wrong_owner(Some(1)))]);
    scene.executors[1].replies(&[Reply::Refuse(wrong_owner(Some(0)))]);
    let error = router.call(call(), secs(10)).await.unwrap_err();
    let times = error.attempts().times();
    assert!((20..400).contains(&times), "{times} attempts in 10 s: {error}");
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_is_repeated_with_the_same_key() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    scene.executors[0].replies(&[Reply::Unknown, Reply::Silence, Reply::Unknown, Reply::Answer]);
    router.call(call(), secs(10)).await.unwrap();
    let keys = scene.executors[0].keys.lock().unwrap().clone();
    assert_eq!(keys.len(), 4);
    assert!(keys.iter().all(|key| *key == keys[0] && !key.is_empty()), "{keys:?}");
    let given = Invocation { idempotency_key: Some("mine".into()), ..call() };
    router.call(given, secs(10)).await.unwrap();
    assert_eq!(scene.executors[0].keys.lock().unwrap().last().unwrap(), "mine");
    router.call(call(), secs(10)).await.unwrap();
    assert_ne!(*scene.executors[0].keys.lock().unwrap().last().unwrap(), keys[0], "each call has a key of its own");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_retried_after_the_deadline_and_the_error_tells_what_was_tried() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    scene.executors[0].replies(&[Reply::Refuse(not_ready())]);
    let began = Instant::now();
    let error = router.call(call(), secs(3)).await.unwrap_err();
    assert!(began.elapsed() <= secs(3));
    assert!(began.elapsed() >= secs(3) - Duration::from_millis(20), "gave up after {:?}", began.elapsed());
    let calls = scene.executors[0].calls();
    let tried = &error.attempts().tried;
    assert_eq!(tried.len(), 1);
    assert_eq!((tried[0].executor.as_deref(), tried[0].times as usize), (Some("executor-0"), calls));
    assert_eq!(tried[0].answers["SHARDING_NOT_READY"] as usize, calls);
    assert_eq!(CallError::from(error), CallError::Refused(not_ready()));
    sleep(secs(60)).await;
    assert_eq!(scene.executors[0].calls(), calls, "nothing after the deadline");
}

#[tokio::test(start_paused = true)]
async fn a_call_without_time_asks_nobody() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    let error = router.call(call(), Duration::ZERO).await.unwrap_err();
    assert!(matches!(error, RouterError::DeadlineExceeded { .. }));
    assert_eq!(scene.executors[0].calls(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_final_refusal_ends_the_call_at_once() {
    let scene = Scene::new(false, 1);
    let router = scene.ready().await;
    let refusal = Refusal::InvocationRejected { why: "below zero".into() };
    scene.executors[0].replies(&[Reply::Refuse(refusal.clone())]);
    let error = router.call(call(), secs(10)).await.unwrap_err();
    assert_eq!(CallError::from(error), CallError::Refused(refusal));
    assert_eq!(scene.executors[0].calls(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_last_table_serves_while_no_manager_answers() {
    let scene = Scene::new(true, 1);
    let router = scene.ready().await;
    scene.away(true);
    scene.executors[0].replies(&[Reply::Unreachable, Reply::Answer]);
    let answer = router.call(call(), secs(5)).await.unwrap();
    assert_eq!(answer.executor.as_str(), "executor-0");
    sleep(secs(600)).await;
    router.call(call(), secs(5)).await.unwrap();
    assert!(router.subscribe().borrow().is_some());
}

/// A planned move seen by a caller: latency, no error.
#[tokio::test(start_paused = true)]
async fn a_call_during_a_hand_off_goes_on_as_soon_as_the_watch_names_the_new_owner() {
    let scene = Scene::new(true, 1);
    let router = scene.ready().await;
    scene.tell(table(1, 2, Route::Releasing(0)));
    scene.executors[0].replies(&[Reply::Refuse(Refusal::HandoffInProgress { shard: SHARD, why: "draining".into() })]);
    sleep(Duration::from_millis(1)).await;
    let began = Instant::now();
    let calling = tokio::spawn(async move { router.call(call(), secs(30)).await });
    sleep(Duration::from_millis(7_777)).await;
    scene.tell(table(1, 3, owned(1, 2)));
    let answer = calling.await.unwrap().unwrap();
    assert_eq!(answer.executor.as_str(), "executor-1");
    assert!(began.elapsed() <= Duration::from_millis(7_780), "waited {:?}", began.elapsed());
}

/// Case 9: an executor that accepts connections and never answers.
#[tokio::test(start_paused = true)]
async fn a_silent_owner_is_left_as_soon_as_its_shard_is_served_elsewhere() {
    let scene = Scene::new(true, 1);
    let router = scene.ready().await;
    scene.executors[0].replies(&[Reply::Silence]);
    let began = Instant::now();
    let calling = tokio::spawn(async move { router.call(call(), secs(60)).await });
    sleep(Duration::from_millis(3_500)).await;
    scene.tell(table(1, 2, owned(1, 2)));
    calling.await.unwrap().unwrap();
    assert!(began.elapsed() <= Duration::from_millis(3_510), "waited {:?}", began.elapsed());
    let keys = scene.executors[0].keys.lock().unwrap().clone();
    assert_eq!(*scene.executors[1].keys.lock().unwrap(), keys[..1]);
}

/// Case 9, with the watch down: the first attempt is bounded and the refresh finds the new owner.
#[tokio::test(start_paused = true)]
async fn a_silent_former_owner_costs_one_bounded_attempt() {
    for (within_ms, at_most_ms) in [(30_000, 2_050), (900, 350)] {
        let scene = Scene::new(false, 1);
        let router = scene.ready().await;
        scene.executors[0].replies(&[Reply::Silence]);
        scene.tell(table(1, 2, owned(1, 2)));
        let began = Instant::now();
        router.call(call(), Duration::from_millis(within_ms)).await.unwrap();
        assert!(began.elapsed() <= Duration::from_millis(at_most_ms), "waited {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_method_slower_than_one_attempt_comes_to_its_end() {
    let scene = Scene::new(true, 1);
    let router = scene.ready().await;
    scene.executors[0].replies(&[Reply::Slow(7_000)]);
    router.call(call(), secs(60)).await.unwrap();
    assert_eq!(scene.executors[0].calls(), 3, "2 s, 4 s, then 8 s were enough");
}
