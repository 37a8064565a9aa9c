//! The bounds on input, output and memory.

use super::{Canvas, SECOND, close_code, gauge, hear, join, start, strokes};
use futures::StreamExt;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn n6_two_large_edits_do_not_share_a_save() {
    let (test, counts) = start().await;
    let mut ann = join(&test, "a", "ann").await;
    let bob = join(&test, "a", "bob").await;
    ann.send("a".repeat(3_000_000)).await;
    bob.send("b".repeat(3_000_000)).await;

    hear(&mut ann).await;
    hear(&mut ann).await;
    assert_eq!((strokes(&test, "a").await.concat().len(), counts.of("save")), (6_000_000, 2));
}

#[tokio::test(start_paused = true)]
async fn n2_small_edits_that_arrive_together_share_a_save() {
    let (test, counts) = start().await;
    let mut clients = Vec::new();
    for _ in 0..10 {
        clients.push(join(&test, "a", "ann").await);
    }
    for client in &clients {
        client.send("dot").await;
    }

    for _ in 0..10 {
        hear(&mut clients[0]).await;
    }
    assert_eq!(counts.of("save"), 1);
}

#[tokio::test(start_paused = true)]
async fn n6_a_reader_that_falls_behind_is_closed_and_holds_up_nobody() {
    let (test, _) = start().await;
    let mut stuck = join(&test, "a", "stuck").await;
    let mut reader = join(&test, "a", "reader").await;
    let mut ann = join(&test, "a", "ann").await;
    for _ in 0..20 {
        ann.send("flood").await;
        assert_eq!(reader.next().await.unwrap().as_bytes().len(), 1 << 20);
    }

    assert_eq!(close_code(&mut stuck).await, 1013);
    ann.send("who").await;
    assert_eq!(hear(&mut ann).await, "reader ann");
}

#[tokio::test(start_paused = true)]
async fn n6_a_reader_that_makes_no_progress_is_closed_and_an_idle_one_is_not() {
    let (test, _) = start().await;
    let mut stuck = join(&test, "a", "stuck").await;
    let mut ann = join(&test, "a", "ann").await;
    for _ in 0..2 {
        sleep(60 * SECOND).await;
        ann.send("dot").await;
        assert_eq!(hear(&mut ann).await, "dot");
    }
    assert_eq!(close_code(&mut stuck).await, 1013);
}

#[tokio::test(start_paused = true)]
async fn n6_nothing_is_left_of_rooms_that_have_opened_and_closed() {
    let (test, counts) = start().await;
    let clients = Vec::from_iter((0..1000).map(|room| test.connect::<Canvas>(&room.to_string(), "ann")));
    sleep(SECOND).await;
    assert_eq!([gauge(&test, "instances"), gauge(&test, "connections")], [1000, 1000]);

    let tasks = tokio::runtime::Handle::current().metrics();
    let tasks_before = tasks.num_alive_tasks();
    drop(clients);
    sleep(6 * SECOND).await;
    assert_eq!([gauge(&test, "instances"), gauge(&test, "connections"), counts.of("dropped")], [0, 0, 1000]);
    assert_eq!(test.store.cache.metrics.objects.get(), 0);
    assert!(tasks.num_alive_tasks() <= tasks_before - 1000);
}

#[tokio::test(start_paused = true)]
async fn n6_the_messages_before_one_that_is_too_large_are_stored_and_answered() {
    let (test, _) = start().await;
    let mut client = join(&test, "a", "ann").await;
    client.send("dot").await;
    client.send("x".repeat(5 << 20)).await;
    assert_eq!((hear(&mut client).await.as_str(), close_code(&mut client).await), ("dot", 1009));
}
