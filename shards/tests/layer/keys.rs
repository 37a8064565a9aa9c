//! Where the layer finds a key, and keys that the service invents (F8).

use crate::kit::{App, Handle, Notes, Page, SECOND, get, problem, text, verdict};
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use leasehold_shards::testkit::TestShards;
use leasehold_shards::{NotMine, RequestBody};
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep};
use tower::{BoxError, Layer, ServiceExt, service_fn};

#[tokio::test(start_paused = true)]
async fn plain_hyper_gets_the_entry_of_a_key_in_a_path_a_header_a_query_or_a_function() {
    let test = TestShards::new(Notes::default(), 4096);
    let (shards, shard) = (test.shards(), test.shards().shard_of("a/é"));
    test.assign(shard).await.unwrap();
    let layer = ["path:/rooms/{key}", "query:room", "header:Leasehold-Key"]
        .into_iter()
        .fold(shards.layer().key(|head| (head.uri == "/own").then(|| "a/é".into())), |it, at| {
            it.key_from(at).unwrap()
        });
    let service = layer.layer(service_fn(async |request: Request<RequestBody>| {
        Response::builder().header("shard", Page::of(request.extensions()).unwrap().lease().shard()).body(String::new())
    }));
    let (ours, theirs) = tokio::io::duplex(1024);
    let server = hyper::server::conn::http1::Builder::new();
    tokio::spawn(server.serve_connection(TokioIo::new(theirs), TowerToHyperService::new(service)));
    let (mut client, connection) = hyper::client::conn::http1::handshake(TokioIo::new(ours)).await.unwrap();
    tokio::spawn(connection);
    for (path, header) in [("/rooms/a%2F%C3%A9/x", "b"), ("/?room=a/%C3%A9", "b"), ("/own", "b"), ("/", "a/%C3%A9")] {
        let request = Request::get(path).header("leasehold-key", header).body(String::new()).unwrap();
        client.ready().await.unwrap();
        assert_eq!(client.send_request(request).await.unwrap().headers()["shard"], shard.to_string(), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_source_and_a_malformed_key_are_refused_by_name() {
    let app = App::new(async || "ran").await;
    let error = app.test.shards().layer().key_from("/rooms/{room}").unwrap_err().to_string();
    assert!(error.contains("/rooms/{room}") && error.contains("path:/PREFIX/{key}"), "{error}");
    for path in ["/?key=%FF", "/?key=&key=a", "/?key=a&key=b"] {
        let answer = app.call(get(path)).await;
        assert_eq!(verdict(&answer), (400, None));
        assert_eq!(problem(answer).await["field"], "key");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_without_a_key_has_no_entry() {
    let optional = App::new(async |page: Option<Page>| page.is_some().to_string()).await;
    assert_eq!(text(optional.call(get("/")).await).await.unwrap(), "false");
    let answer = optional.call(get(&optional.path(0))).await;
    assert_eq!(answer.headers()["content-length"], "4");
    assert_eq!(text(answer).await.unwrap(), "true");
    assert_eq!(App::new(async |_: Page| "ran").await.call(get("/")).await.status(), 500);
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_its_shard_for_the_patience_also_with_expect_but_a_gateway_hears_a_refusal_soon() {
    let (test, began) = (TestShards::new(Notes::default(), 1), Instant::now());
    let layer = test.shards().layer().key(|_| Some("k".into())).patience(5 * SECOND);
    let service = layer.layer(axum::Router::new().fallback(async || "ran"));
    assert_eq!(verdict(&service.clone().oneshot(get("/")).await.unwrap()), (503, Some("0")));
    assert_eq!(began.elapsed(), 5 * SECOND);
    let mut forwarded = get("/");
    forwarded.headers_mut().insert("leasehold-member", test.shards().id().parse().unwrap());
    assert_eq!(verdict(&service.clone().oneshot(forwarded).await.unwrap()), (503, Some("0")));
    assert_eq!(began.elapsed(), 5 * SECOND + SECOND / 2);
    let upload = Request::post("/").header("expect", "100-continue").body(axum::body::Body::empty()).unwrap();
    let waiting = tokio::spawn(service.oneshot(upload));
    sleep(4 * SECOND).await;
    test.assign(0).await.unwrap();
    assert_eq!(waiting.await.unwrap().unwrap().status(), 200);
}

#[tokio::test(start_paused = true)]
async fn new_keys_differ_and_fall_on_every_served_shard_and_no_other() {
    for (count, served, tries) in [(1, vec![0], 2), (8, vec![1, 2, 7], 200), (65_536, vec![40_000], 3)] {
        let test = TestShards::new(Notes::default(), count);
        for shard in &served {
            test.assign(*shard).await.unwrap();
        }
        let keys: BTreeSet<_> = (0..tries).map(|_| test.shards().new_key().unwrap()).collect();
        assert_eq!(keys.len(), tries);
        assert!(keys.iter().all(|key| key.len() >= 32 && key.bytes().all(|byte| byte.is_ascii_alphanumeric())));
        assert_eq!(
            BTreeSet::from_iter(keys.iter().map(|key| test.shards().shard_of(key))),
            BTreeSet::from_iter(served)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn new_key_without_a_served_shard_is_a_refusal_of_none() {
    for stop in [|app: &App| app.test.freeze(), |app: &App| app.test.shards().held()[0].give_back("enough")] {
        let app = App::new(async || ()).await;
        stop(&app);
        let shards = app.test.shards();
        let refusal = shards.new_key().unwrap_err();
        assert_eq!((refusal.shard(), refusal.reason()), (u32::MAX, "SHARDING_NOT_READY"));
        let create = service_fn(move |_| std::future::ready(shards.new_key().map(Response::new)));
        let layer = app.test.shards().layer();
        assert_eq!(verdict(&layer.layer(create.clone()).oneshot(get("/")).await.unwrap()), (503, Some("none")));
        let boxed = layer.layer(create.map_err(BoxError::from));
        assert_eq!(verdict(&boxed.oneshot(get("/")).await.unwrap()), (503, Some("none")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_key_whose_shard_moves_before_it_is_entered_is_a_refusal_of_none() {
    let create = async |shards: Handle| -> Result<(), NotMine> {
        let key = shards.new_key()?;
        sleep(SECOND).await;
        shards.enter(&key).map(drop)
    };
    let app = App::new(create).await;
    let call = app.begin(get("/")).await;
    app.hand_over().await;
    assert_eq!(verdict(&call.await.unwrap()), (503, Some("none")));
}

#[tokio::test(start_paused = true)]
async fn a_long_body_without_a_key_is_refused_unread_while_no_shard_is_served() {
    let test = TestShards::new(Notes::default(), 1);
    let service = test.shards().layer().layer(axum::Router::new().fallback(async || "ran"));
    let send = async || {
        let mut request = get("/");
        request.headers_mut().insert("leasehold-member", test.shards().id().parse().unwrap());
        request.headers_mut().insert("expect", "100-continue".parse().unwrap());
        request.headers_mut().insert("leasehold-expect", "added".parse().unwrap());
        service.clone().oneshot(request).await.unwrap()
    };
    assert_eq!(verdict(&send().await), (503, Some("none")));
    test.assign(0).await.unwrap();
    assert_eq!(send().await.status(), 200);
}
