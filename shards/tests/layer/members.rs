//! Whom a request is meant for (F7).

use crate::kit::{App, get, problem, text, verdict};
use axum::extract::Request;
use http::HeaderMap;

const MEMBER: &str = "leasehold-member";
const PROBE: &str = "/.well-known/leasehold-member";

fn meant_for(id: &str, path: &str) -> Request {
    let mut request = get(path);
    request.headers_mut().insert(MEMBER, id.parse().unwrap());
    request
}

#[tokio::test(start_paused = true)]
async fn every_answer_is_marked_and_the_service_does_not_see_the_member_header() {
    let app = App::new(async |seen: HeaderMap| ([(MEMBER, "relayed")], seen.contains_key(MEMBER).to_string())).await;
    let id = app.test.shards().id();
    for path in ["/", "/missing", "/?key=%FF", &app.path(0), &app.path(1)] {
        assert_eq!(Vec::from_iter(app.call(get(path)).await.headers().get_all(MEMBER)), [&id], "{path}");
    }
    assert_eq!(text(app.call(meant_for(&id, "/")).await).await.unwrap(), "false");
}

#[tokio::test(start_paused = true)]
async fn a_request_for_an_earlier_registration_is_refused() {
    let app = App::new(async || "ran").await;
    let earlier = app.test.shards().id();
    app.test.freeze();
    app.test.thaw().await;
    for path in ["/", PROBE, &app.path(0)] {
        let answer = app.call(meant_for(&earlier, path)).await;
        assert_eq!(verdict(&answer), (421, None));
        assert_eq!(answer.headers()[MEMBER], app.test.shards().id());
        assert_eq!(problem(answer).await["reason"], "WRONG_MEMBER");
    }
}

#[tokio::test(start_paused = true)]
async fn the_probe_is_answered_before_a_key_is_read() {
    let app = App::new(async || "ran").await;
    let id = app.test.shards().id();
    let answer = app.call(meant_for(&id, &format!("{PROBE}?key=%FF"))).await;
    assert_eq!(answer.status(), 204);
    assert_eq!(answer.headers()[MEMBER], id);
}
