//! Exhausted quotas and reservations, as a caller sees them.

use super::*;
use leasehold_model::refusal::QuotaExhausted;
use tokio::time::Instant;

/// The answer to `DELETE` of a reservation that the executor has in `state`.
pub(super) async fn cancel_in_state(state: ReservationState) -> Answer {
    let scene = Scene::new().await;
    *scene.executor.answers.lock().unwrap() = Some(serde_json::to_vec(&state).unwrap());
    scene.send(Request::delete("/v1/quotas/api/reservations/1-2-3").body(Body::empty()).unwrap()).await
}

#[tokio::test(start_paused = true)]
async fn an_exhausted_quota_is_429_at_once_or_after_waiting_until_the_deadline() {
    for (waited, attempts) in [(false, 1), (true, 10)] {
        let (scene, began, attempt) = (Scene::new().await, Instant::now(), Duration::from_millis(995));
        *scene.executor.takes.lock().unwrap() = attempt;
        let exhausted =
            QuotaExhausted { resource: "api".into(), used: 9, limit: 10, retry_after_ms: 7_200_001, waited };
        scene.fail(Refusal::from(exhausted));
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
    assert!(scene.executor.last.lock().unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_reservation_with_an_unknown_outcome_names_the_key_to_repeat_it_with() {
    let scene = Scene::new().await;
    scene.fail(CallError::Unknown("reset".into()));
    let answer = scene.post("/v1/quotas/api/reservations", &[], "").await;
    assert_eq!((answer.status.as_u16(), answer.problem()["may_have_run"].as_bool()), (504, Some(true)));
    let sent = scene.executor.last.lock().unwrap().take().unwrap().idempotency_key.unwrap();
    assert_eq!(answer.header("idempotency-key"), Some(sent.as_str()));
}
