//! Exhausted quotas and reservations, as a caller sees them.

use super::*;
use leasehold_model::quota::{ReservationId, ReservationKey};
use leasehold_model::refusal::QuotaExhausted;
use tokio::time::Instant;

const RESERVATIONS: &str = "/v1/quotas/api/reservations";
const ID: ReservationId = ReservationId { key: ReservationKey(1), opened: 2 };
const OPEN: ReservationState = ReservationState::Open { id: ID, amount: 1200, ttl: Duration::from_secs(600) };

async fn with_leader(answers: Vec<Result<ReservationState, CallError>>) -> Scene {
    let scene = Scene::new().await;
    *scene.manager.reserves.lock().unwrap() = answers;
    scene
}

fn exhausted(retry_after_ms: u64, waited: bool) -> Refusal {
    QuotaExhausted { resource: "api".into(), used: 9, limit: 10, retry_after_ms, waited }.into()
}

/// The answer to `DELETE` of a reservation that the leader has in `state`.
pub(super) async fn cancel_in_state(state: ReservationState) -> Answer {
    let request = Request::delete(format!("{RESERVATIONS}/{ID}")).body(Body::empty()).unwrap();
    with_leader(vec![Ok(state)]).await.send(request).await
}

#[tokio::test(start_paused = true)]
async fn an_exhausted_quota_is_429_at_once_or_after_waiting_until_the_deadline() {
    for (waited, attempts) in [(false, 1), (true, 10)] {
        let (scene, began, attempt) = (Scene::new().await, Instant::now(), Duration::from_millis(995));
        *scene.executor.takes.lock().unwrap() = attempt;
        scene.fail(exhausted(7_200_001, waited));
        let answer = scene.post(ADD, &[("Leasehold-Timeout", "10s")], "1").await;
        assert_eq!(began.elapsed(), attempt * attempts, "no pause between attempts");
        assert_eq!((answer.status.as_u16(), answer.header("retry-after")), (429, Some("7201")));
        let details =
            ["reason", "resource", "used", "limit", "may_have_run"].map(|name| answer.problem()[name].clone());
        assert_eq!(json!(details), json!(["QUOTA_EXHAUSTED", "api", "9", "10", false]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_bad_reservation_is_refused_by_field_before_it_is_routed() {
    let scene = Scene::new().await;
    for (path, body, field) in [
        ("", "[1]", "body"),
        ("?amount=500", "", "query"),
        ("?trace=1&%74tl=1h", "", "query"),
        ("?used", "", "query"),
        ("/1-2-3?used=5", "", "query"),
        ("", r#"{"amount": 1e16}"#, "amount"),
        ("", r#"{"amout": 3}"#, "body"),
        ("", r#"{"amount": 0}"#, "amount"),
        ("", r#"{"amount": 1.5}"#, "amount"),
        ("", r#"{"ttl": 60}"#, "ttl"),
        ("", r#"{"ttl": "25h"}"#, "ttl"),
        ("/1-2-3", "", "used"),
        ("/1-2", r#"{"used": 1}"#, "id"),
    ] {
        let answer = scene.post(&format!("/v1/quotas/api/reservations{path}"), &[], body).await;
        assert_eq!((answer.status.as_u16(), answer.problem()["field"].as_str()), (400, Some(field)), "{body}");
    }
    assert!(scene.executor.last.lock().unwrap().is_none() && scene.manager.asked.lock().unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_budget_that_is_spent_for_good_has_no_retry_after() {
    for (path, body, waited) in
        [(ADD, "1", false), (ADD, "1", true), (RESERVATIONS, "", false), (RESERVATIONS, "", true)]
    {
        let scene = with_leader(vec![Err(exhausted(0, waited).into())]).await;
        *scene.executor.takes.lock().unwrap() = Duration::from_millis(995);
        scene.fail(exhausted(0, waited));
        let answer = scene.post(path, &[("Leasehold-Timeout", "10s")], body).await;
        assert_eq!((answer.status.as_u16(), answer.header("retry-after")), (429, None), "{answer:?}");
        assert!(answer.body.contains("does not renew") && answer.problem().get("retry_after_ms").is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_reservation_keeps_its_key_and_its_place_through_waits_and_a_failover() {
    let failures = [exhausted(1000, true).into(), CallError::Unknown("reset".into()), CallError::unreachable("away")];
    let scene = with_leader(failures.into_iter().map(Err).chain([Ok(OPEN)]).collect()).await;
    let answer = scene.post(RESERVATIONS, &[], "\u{feff}{\"amount\": 1200.0, \"ttl\": \"10m\"}\r\n").await;
    assert_eq!((answer.status.as_u16(), answer.header("location")), (201, Some(&*format!("{RESERVATIONS}/{ID}"))));
    let asked: Vec<_> = scene.manager.asked.lock().unwrap().iter().map(|request| request.action).collect();
    let [ReservationAction::Open { wanted: first, .. }, _, _, ReservationAction::Open { wanted, waited, .. }] =
        asked[..]
    else {
        panic!("{asked:?}");
    };
    assert!(wanted == first && wanted.amount == 1200 && waited >= Duration::from_secs(2), "{asked:?}");
}

#[tokio::test(start_paused = true)]
async fn a_reservation_that_no_leader_answers_says_whether_it_may_be_held() {
    for (first, status, held) in
        [(CallError::Unknown("reset".into()), 504, true), (CallError::unreachable("away"), 503, false)]
    {
        let scene = with_leader(vec![Err(first), Err(CallError::unreachable("away"))]).await;
        let answer = scene.post(RESERVATIONS, &[], "").await;
        assert_eq!((answer.status.as_u16(), answer.problem()["may_have_run"].as_bool()), (status, Some(held)));
        assert_eq!(answer.header("idempotency-key").is_some(), held);
    }
}

#[tokio::test(start_paused = true)]
async fn may_have_run_false_is_never_wrong_for_a_reservation() {
    let errors = [
        CallError::Unknown("reset".into()),
        CallError::unreachable("away"),
        Refusal::StoreUnavailable { why: "full".into() }.into(),
        Refusal::UnknownExecutor.into(),
    ];
    for (number, timeout) in (0..64).flat_map(|number| ["5ms", "30ms", "3s"].map(|timeout| (number, timeout))) {
        let script = [number % 4, number / 4 % 4, number / 16];
        let scene = with_leader(script.map(|at| Err(errors[at].clone())).into()).await;
        let answer = scene.post(RESERVATIONS, &[("Leasehold-Timeout", timeout)], "").await;
        let ran = script.iter().take(scene.manager.asked.lock().unwrap().len()).any(|at| *at == 0);
        assert_eq!(answer.problem()["may_have_run"], ran, "{script:?} {timeout}");
    }
}
