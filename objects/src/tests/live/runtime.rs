//! What depends on tokio, on the owner's batches, or on a part of the API that only Rust has.

use super::{Board, Canvas, SECOND, Warnings, close_code, gauges, greet, hear, join, start, strokes};
use crate::{Connection, Effects, Instance, Live, Loading, MethodResult, Payload, Service, live, object};
use serde::{Deserialize, Serialize};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep};

#[tokio::test(start_paused = true)]
async fn n2_small_edits_that_arrive_together_share_a_save() {
    let (test, counts) = start().await;
    let mut clients = Vec::new();
    for _ in 0..10 {
        clients.push(join(&test, "a").await);
    }
    for client in &clients {
        client.send("dot").await;
    }

    for _ in 0..10 {
        hear(&mut clients[0]).await;
    }
    assert_eq!(counts.of("save"), 1);
}

#[tokio::test]
async fn n6_a_burst_of_blocking_messages_gives_other_tasks_turns() {
    let (test, _) = start().await;
    let mut client = join(&test, "a").await;
    for _ in 0..8 {
        client.send("block").await;
    }

    for turns in 0..8 {
        assert_eq!(hear(&mut client).await, turns.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn n6_nothing_is_left_of_rooms_that_have_opened_and_closed() {
    let (test, counts) = start().await;
    let clients = Vec::from_iter((0..1000).map(|room| test.connect::<Canvas>(&room.to_string(), None)));
    sleep(SECOND).await;
    assert_eq!(gauges(test.cluster(), "board"), [1000, 1000]);

    let tasks = tokio::runtime::Handle::current().metrics();
    let tasks_before = tasks.num_alive_tasks();
    drop(clients);
    sleep(6 * SECOND).await;
    assert_eq!((gauges(test.cluster(), "board"), counts.of("dropped")), ([0, 0], 1000));
    assert_eq!(test.store.cache.metrics.objects.get(), 0);
    assert!(tasks.num_alive_tasks() <= tasks_before - 1000);
}

#[tokio::test(start_paused = true)]
async fn n6_drain_waits_until_a_subscription_is_read_or_given_up() {
    let (test, counts) = start().await;
    let mut client = join(&test, "a").await;
    client.send("history").await;
    sleep(SECOND).await;
    assert_eq!(counts.of("drained"), 0);

    assert_eq!(hear(&mut client).await, "first");
    sleep(29 * SECOND).await;
    assert_eq!(counts.of("drained"), 1);
    sleep(2 * SECOND).await;
    assert_eq!((counts.of("drained"), close_code(&mut client).await), (2, 1013));
}

#[tokio::test(start_paused = true)]
async fn n1_an_instance_whose_run_fails_saves_and_ends() {
    let (test, _) = start().await;
    assert_eq!(close_code(&mut join(&test, "failing run").await).await, 1011);
    assert_eq!(strokes(&test, "failing run").await, ["last"]);
}

#[tokio::test(start_paused = true)]
async fn n1_a_load_that_returns_not_found_closes_with_4404() {
    let (test, _) = start().await;
    assert_eq!(close_code(&mut test.connect::<Canvas>("missing", None)).await, 4404);
}

#[tokio::test(start_paused = true)]
async fn n3_an_event_excuses_no_other_method_that_shares_its_commit() {
    let (test, _) = start().await;
    let mut client = join(&test, "a").await;
    let board = test.to::<Board>("a");
    tokio::try_join!(board.comment(true), board.comment(true)).unwrap();
    greet(&mut client).await;

    tokio::try_join!(board.comment(true), board.comment(false), board.comment(true)).unwrap();
    assert_eq!(close_code(&mut client).await, 1012);
}

#[tokio::test(start_paused = true)]
async fn n5_a_handler_that_uses_its_own_instance_holds_up_no_hand_over() {
    let (test, _) = start().await;
    let _client = join(&test, "curious").await;
    let began = Instant::now();
    test.cluster().revoke(0).await;
    assert!(began.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_close_code_that_a_websocket_cannot_send_is_logged_and_becomes_1011() {
    let warnings = Warnings::collect();
    let (test, _) = start().await;
    let mut client = join(&test, "plan").await;
    client.send("invalid close").await;
    assert_eq!(close_code(&mut client).await, 1011);
    assert_eq!(warnings.with(&["ERROR", "plan", "1005"]), 1);
}

#[derive(Default, Serialize, Deserialize)]
struct Total(u32);

#[object(live = Tally)]
impl Total {
    #[method]
    fn add(&mut self, more: u32) {
        self.0 += more;
    }
}

struct Tally {
    stored: u32,
    unsaved: u32,
}

#[live]
impl Live for Tally {
    type Object = Total;

    async fn load(total: &Total, _: &mut Effects<Total>, _: &mut Loading) -> MethodResult<Self> {
        Ok(Self { stored: total.0, unsaved: 0 })
    }

    fn save(&mut self, total: &mut Total, _: &mut Effects<Total>) -> MethodResult {
        self.stored += std::mem::take(&mut self.unsaved);
        total.0 = self.stored;
        Ok(())
    }

    async fn reload(tally: &Instance<Self>, total: &Total, _: &mut Effects<Total>) -> MethodResult {
        tally.model().stored = total.0;
        Ok(())
    }

    async fn message(tally: &Instance<Self>, from: &Connection<()>, _: Payload) -> MethodResult {
        tally.model().unsaved += 1;
        tally.changed();
        from.send("counted");
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn n3_case_114_reload_comes_before_each_save_so_neither_side_loses_a_change() {
    let test = Service::new("test").object::<Total>().test().await.unwrap();
    let mut client = test.connect::<Tally>("a", ());
    let messages = async {
        for _ in 0..200 {
            client.send("one").await;
            hear(&mut client).await;
        }
    };
    let calls = async {
        for _ in 0..200 {
            test.to::<Total>("a").add(1000).await.unwrap();
        }
    };

    tokio::join!(messages, calls);
    assert_eq!(test.to::<Total>("a").read().await.unwrap().0, 200_200);
}

#[derive(Default, Serialize, Deserialize)]
struct Hall;

#[object(live = Chatter)]
impl Hall {}

struct Chatter;

#[live]
impl Live for Chatter {
    type Object = Hall;

    async fn load(_: &Hall, _: &mut Effects<Hall>, _: &mut Loading) -> MethodResult<Self> {
        Ok(Self)
    }

    async fn connect(_: &Instance<Self>, connection: &Connection<()>) -> MethodResult {
        connection.send("snapshot");
        Ok(())
    }

    async fn message(hall: &Instance<Self>, _: &Connection<()>, payload: Payload) -> MethodResult {
        if payload.as_bytes() == b"slow edit" {
            crate::rest::count_step(SECOND);
        }
        hall.broadcast("change");
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn n5_a_connect_that_sends_at_once_is_heard_first_however_many_clients_arrive_together() {
    let test = Service::new("test").object::<Hall>().test().await.unwrap();
    // Tokio makes a busy task yield. Each size of the crowd moves the place at which that happens.
    for crowd in [10, 20, 50, 100, 150, 200, 300] {
        let key = crowd.to_string();
        let mut clients = Vec::from_iter((0..crowd).map(|_| test.connect::<Chatter>(&key, ())));
        for client in &clients {
            unconstrained(client.send("edit")).await;
        }

        for client in &mut clients {
            assert_eq!(hear(client).await, "snapshot", "among {crowd}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn n5_a_connect_that_waits_for_its_thread_to_rest_is_still_heard_first() {
    let test = Service::new("test").object::<Hall>().test().await.unwrap();
    let mut clients = Vec::from_iter((0..5).map(|_| test.connect::<Chatter>("a", ())));
    for client in &clients {
        client.send("slow edit").await;
    }

    for client in &mut clients {
        assert_eq!(hear(client).await, "snapshot");
    }
}
