//! Panics outside the handlers: in a `Drop`, in a route's function, and in the options.

use super::{Canvas, Fragile, SECOND, Warnings, close_code, gauges, greet, hear, join, start};
use crate::{Live, Service, live, object};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn n5_a_panic_in_the_drop_of_a_model_is_logged_and_the_next_instance_runs() {
    let warnings = Warnings::collect();
    let (test, _) = start().await;
    drop(join(&test, "fragile model").await);
    sleep(6 * SECOND).await;
    assert_eq!((warnings.with(&["fragile model", "clean-up"]), gauges(test.cluster(), "board")), (1, [0, 0]));

    join(&test, "fragile model").await;
}

#[tokio::test(start_paused = true)]
async fn n5_all_arrivals_are_closed_although_a_failed_load_drops_a_model_and_peers_that_panic() {
    let (test, _) = start().await;
    for mut client in [(); 2].map(|()| test.connect::<Canvas>("fragile model, writing", Some(Fragile))) {
        assert_eq!(close_code(&mut client).await, 1011);
    }
}

#[tokio::test(start_paused = true)]
async fn n5_a_panic_in_the_drop_of_run_leaves_no_connection_open() {
    let (test, _) = start().await;
    let mut client = join(&test, "fragile run").await;
    test.cluster().lose(0).await;
    assert_eq!(close_code(&mut client).await, 1011);
}

#[tokio::test(start_paused = true)]
async fn n5_a_panic_in_the_drop_of_a_peer_or_of_an_overdue_handler_disturbs_nobody() {
    let (test, _) = start().await;
    let mut other = join(&test, "a").await;
    let mut client = test.connect::<Canvas>("a", Some(Fragile));
    client.send("fragile").await;
    assert_eq!(close_code(&mut client).await, 1011);

    greet(&mut other).await;
    assert_eq!(gauges(test.cluster(), "board"), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn n5_a_panic_in_a_routes_function_reaches_only_the_route() {
    let (test, _) = start().await;
    let mut client = join(&test, "a").await;
    let route = test.client().live::<Canvas>("a").with(|board| {
        let _model = board.model();
        panic!("a user's bug")
    });
    assert!(tokio::spawn(route).await.is_err_and(|it| it.is_panic()));

    // This message needs the model, and the whole budget.
    client.send("x".repeat(300_000)).await;
    assert_eq!(hear(&mut client).await, "x".repeat(20));
}

#[derive(Default, Serialize, Deserialize)]
struct Room;

#[object(live = Misconfigured)]
impl Room {}

#[derive(Default)]
struct Misconfigured;

#[live(max_message_bytes = "many".parse().expect("the limit is a number"))]
impl Live for Misconfigured {
    type Object = Room;
}

#[tokio::test]
#[should_panic = "the limit is a number"]
async fn a_panic_in_the_options_stops_the_start_of_the_service() {
    Service::new("test").object::<Room>().test().await.unwrap();
}
