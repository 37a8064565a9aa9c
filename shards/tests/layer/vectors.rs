//! The layer reads the key that the gateway reads (F9).

use crate::kit::{App, Notes, Page, get, problem, text, verdict};
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::routing::any;
use leasehold_shards::testkit::TestShards;
use serde_json::Value;
use tower::ServiceExt;

fn vectors() -> Vec<Value> {
    let file: Value = serde_json::from_str(include_str!("../../../tests/key-vectors.json")).unwrap();
    file["vectors"].as_array().unwrap().clone()
}

fn request(vector: &Value, root: &str) -> Request {
    let mut request = Request::get(format!("{root}{}", vector["target"].as_str().unwrap_or("/")));
    for field in vector["headers"].as_array().into_iter().flatten() {
        request = request.header(field[0].as_str().unwrap(), field[1].as_str().unwrap().as_bytes());
    }
    request.body(Body::empty()).unwrap()
}

/// Only the shard of the vector's key is served, so another key would be refused.
async fn serving(vector: &Value) -> TestShards<Notes> {
    let test = TestShards::new(Notes::default(), 4096);
    if let Some(key) = vector["key"].as_str() {
        test.assign(test.shards().shard_of(key)).await.unwrap();
    }
    test
}

async fn has_entered(page: Option<Page>) -> String {
    page.is_some().to_string()
}

#[tokio::test(start_paused = true)]
async fn the_layer_finds_the_key_of_each_shared_vector() {
    for vector in vectors() {
        let test = serving(&vector).await;
        let layer = test.shards().layer().key_from(vector["source"].as_str().unwrap()).unwrap();
        let answer = Router::new().fallback(has_entered).layer(layer).oneshot(request(&vector, "")).await.unwrap();
        if vector["invalid"].is_string() {
            assert_eq!(answer.status(), 400, "{vector}");
            assert_eq!(problem(answer).await["field"], vector["invalid"], "{vector}");
        } else {
            assert_eq!(text(answer).await.unwrap(), vector["key"].is_string().to_string(), "{vector}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_layer_finds_the_same_key_around_a_nested_router_and_inside_it() {
    for vector in vectors() {
        let (Some(root), Some(source)) = (vector["root"].as_str(), vector["source"].as_str()) else { continue };
        let test = serving(&vector).await;
        let layer = |source: &str| test.shards().layer().key_from(source).unwrap();
        let routes = || Router::new().route("/{*rest}", any(has_entered));
        let around = Router::new().nest(root, routes()).layer(layer(&source.replace(':', &format!(":{root}"))));
        for routes in [around, Router::new().nest(root, routes().layer(layer(source)))] {
            let answer = routes.oneshot(request(&vector, root)).await.unwrap();
            assert_eq!(text(answer).await.unwrap(), vector["key"].is_string().to_string(), "{vector}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_a_gateway_routed_by_another_key_does_not_run_also_in_a_nested_layer() {
    let mut app = App::new(async || "ran").await;
    for _ in 0..2 {
        for (in_query, in_header, status) in [(0, 1, 400), (1, 0, 400), (0, 0, 200)] {
            let (mut request, other) = (get(&app.path(in_query)), app.path(in_header));
            request.headers_mut().insert("leasehold-key", other.trim_start_matches("/?key=").parse().unwrap());
            request.headers_mut().insert("leasehold-member", app.test.shards().id().parse().unwrap());
            assert_eq!(verdict(&app.call(request).await), (status, None));
        }
        app.routes = app.routes.layer(app.test.shards().layer());
    }
}
