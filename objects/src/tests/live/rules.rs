//! The life of an instance, its saves and its events.

use super::{Board, Canvas, Game, SECOND, Score, close_code, gauge, hear, join, start, strokes};
use crate::{
    Connection, Effects, Error, Instance, Live, Loading, MethodResult, Object, Payload, Service, live, object,
};
use leasehold_persistence::objects::Fault;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

#[tokio::test(start_paused = true)]
async fn n1_a_load_may_report_a_change_but_not_write() {
    let (test, _) = start().await;
    assert_eq!(close_code(&mut test.connect::<Canvas>("writing", "ann")).await, 1011);
    assert!(strokes(&test, "writing").await.is_empty());

    join(&test, "migrating", "ann").await;
    assert_eq!(strokes(&test, "migrating").await, ["migrated"]);
}

#[tokio::test(start_paused = true)]
async fn n1_a_hand_over_handles_the_input_and_saves_it_with_what_disconnect_changes() {
    let (test, counts) = start().await;
    let mut client = join(&test, "a", "polite").await;
    client.send("last").await;
    test.move_shard().await;

    assert_eq!(hear(&mut client).await, "last");
    assert_eq!(close_code(&mut client).await, 1012);
    assert_eq!(strokes(&test, "a").await, ["last", "goodbye"]);
    assert_eq!([counts.of("disconnect"), counts.of("dropped")], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn n3_a_handler_that_hangs_holds_a_hand_over_for_half_the_grace_at_most() {
    let (test, counts) = start().await;
    let mut client = join(&test, "a", "ann").await;
    client.send("hang").await;
    sleep(SECOND).await;

    assert_eq!(test.cluster().revoke(0).await, leasehold_shards::Over::HandedOver);
    assert_eq!(close_code(&mut client).await, 1012);
    sleep(2 * SECOND).await;
    assert_eq!([counts.of("disconnect"), counts.of("dropped")], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn n1_an_instance_ends_when_the_database_goes_back() {
    let (test, _) = start().await;
    let mut client = join(&test, "a", "ann").await;
    test.store.cache.drop_rows();
    assert_eq!(close_code(&mut client).await, 1012);
}

#[tokio::test(start_paused = true)]
async fn case_110_a_deleted_object_that_must_exist_stays_deleted() {
    let (test, _) = start().await;
    test.to::<Score>("a").set(1).await.unwrap();
    let mut client = test.connect::<Game>("a", ());
    client.send("point").await;
    assert_eq!(hear(&mut client).await, "2");

    let scores = test.store().kind(Score::KIND).unwrap();
    let delete = async |score: &mut crate::Turn<Score>| {
        score.delete();
        Ok::<_, Error>(())
    };
    scores.open("a", delete).await.unwrap();
    assert_eq!(close_code(&mut client).await, 4410);

    let mut returned = test.connect::<Game>("a", ());
    returned.send("point").await;
    assert_eq!(close_code(&mut returned).await, 4404);
    sleep(60 * SECOND).await;
    assert!(test.client().keys(Score::KIND, None, 9).await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn case_111_failing_loads_slow_down_under_returning_clients_and_all_recover() {
    let (test, counts) = start().await;
    let stock_client = async || {
        loop {
            let mut client = test.connect::<Canvas>("failing", "ann");
            client.send("who").await;
            if futures::StreamExt::next(&mut client).await.is_some() {
                return;
            }
            sleep(SECOND / 10).await;
        }
    };
    let mend = async {
        sleep(60 * SECOND).await;
        counts.add("mended");
    };

    let began = Instant::now();
    tokio::join!(futures::future::join_all((0..200).map(|_| stock_client())), mend);
    assert!(counts.of("load") < 15, "{}", counts.of("load"));
    assert!(began.elapsed() < 71 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn case_112_a_game_stops_ticking_when_its_room_is_emptied_or_moves() {
    let (test, counts) = start().await;
    for ends in 1..=2 {
        let client = join(&test, "ticking", "ann").await;
        sleep(SECOND).await;
        if ends == 1 {
            drop(client)
        } else {
            test.move_shard().await
        }
        sleep(6 * SECOND).await;

        let ticks = counts.of("tick");
        sleep(SECOND).await;
        assert!(ticks > 0 && ticks == counts.of("tick"));
        assert_eq!([counts.of("dropped"), gauge(&test, "instances")], [ends, 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn case_113_a_client_that_leaves_during_load_or_connect_joins_and_leaves_once() {
    let (test, counts) = start().await;
    drop(test.connect::<Canvas>("slow", "ann"));
    let connecting = test.connect::<Canvas>("a", "slow");
    sleep(SECOND / 2).await;
    drop(connecting);

    sleep(2 * SECOND).await;
    assert_eq!([counts.of("connect"), counts.of("disconnect"), gauge(&test, "connections")], [2, 2, 0]);
}

#[tokio::test(start_paused = true)]
async fn case_109_a_late_close_does_not_remove_the_same_users_next_connection() {
    let (test, _) = start().await;
    let old = join(&test, "a", "ann").await;
    let mut new = join(&test, "a", "ann").await;
    drop(old);
    sleep(SECOND).await;

    new.send("who").await;
    assert_eq!(hear(&mut new).await, "ann");
}

#[tokio::test(start_paused = true)]
async fn n2_with_a_delay_sends_leave_at_once_and_the_save_follows() {
    let (test, _) = start().await;
    let score = test.to::<Score>("a");
    score.set(1).await.unwrap();
    let mut client = test.connect::<Game>("a", ());
    client.send("point").await;

    assert_eq!((hear(&mut client).await.as_str(), score.read().await.unwrap().0), ("2", 1));
    sleep(11 * SECOND).await;
    assert_eq!(score.read().await.unwrap().0, 2);

    client.send("point").await;
    hear(&mut client).await;
    test.move_shard().await;
    assert_eq!(score.read().await.unwrap().0, 3);
}

#[tokio::test(start_paused = true)]
async fn n3_a_refused_commit_is_sent_again_without_running_save_again_and_nothing_leaves_before() {
    let (test, counts) = start().await;
    let mut client = join(&test, "a", "ann").await;
    for _ in 0..50 {
        test.rows.fail_next_write(Fault::Delayed, false);
    }

    let began = Instant::now();
    client.send("line").await;
    assert_eq!(hear(&mut client).await, "line");
    assert!(began.elapsed() > test.store.cache.storage.timeout(), "one request has sufficed: {:?}", began.elapsed());
    assert_eq!((strokes(&test, "a").await, counts.of("save")), (vec!["line".to_owned()], 1));
}

#[tokio::test(start_paused = true)]
async fn n3_a_save_that_the_database_refuses_for_too_long_drops_its_output() {
    let (test, _) = start().await;
    let mut client = join(&test, "a", "ann").await;
    for _ in 0..1000 {
        test.rows.fail_next_write(Fault::Delayed, false);
    }
    client.send("line").await;
    assert_eq!(close_code(&mut client).await, 1013);
}

#[tokio::test(start_paused = true)]
async fn n3_no_save_overwrites_another_turns_state() {
    let (test, _) = start().await;
    let score = test.to::<Score>("a");
    score.set(1).await.unwrap();
    let mut client = test.connect::<Game>("a", ());
    client.send("point").await;
    hear(&mut client).await;

    score.set(100).await.unwrap();
    assert_eq!(close_code(&mut client).await, 1012);
    assert_eq!(score.read().await.unwrap().0, 100);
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

#[tokio::test(start_paused = true)]
async fn n4_an_event_follows_what_a_slow_connect_sends() {
    let (test, _) = start().await;
    let mut client = test.connect::<Canvas>("a", "slow");
    sleep(SECOND / 2).await;
    test.to::<Board>("a").announce("news".to_owned()).await.unwrap();
    assert_eq!([hear(&mut client).await, hear(&mut client).await], ["welcome", "\"news\""]);
}

#[tokio::test(start_paused = true)]
async fn n5_a_handler_may_call_its_own_object_and_one_that_hangs_closes_only_its_connection() {
    let (test, _) = start().await;
    let mut ann = join(&test, "a", "ann").await;
    let mut bob = join(&test, "a", "bob").await;
    bob.send("hang").await;
    ann.send("call").await;

    assert_eq!([hear(&mut ann).await, hear(&mut bob).await], ["\"called\""; 2]);
    assert_eq!(close_code(&mut bob).await, 1011);
    ann.send("who").await;
    assert_eq!(hear(&mut ann).await, "ann");
}

#[tokio::test(start_paused = true)]
async fn n5_a_route_at_another_process_is_refused_without_having_run() {
    let (test, _) = start().await;
    test.cluster().revoke(0).await;
    let used = test.client().live::<Canvas>("a").with(|_| panic!("it has run")).await;
    assert!(matches!(used, Err(Error::NotMine(_))));
}

#[tokio::test(start_paused = true)]
async fn n1_a_delayed_edit_is_saved_although_a_handler_outlasts_the_hand_over() {
    let (test, _) = start().await;
    test.to::<Score>("a").set(1).await.unwrap();
    let mut client = test.connect::<Game>("a", ());
    client.send("point").await;
    client.send("hang").await;
    assert_eq!(hear(&mut client).await, "2");

    test.move_shard().await;
    assert_eq!(test.to::<Score>("a").read().await.unwrap().0, 2);
}

#[tokio::test(start_paused = true)]
async fn n4_an_instance_whose_event_handler_fails_saves_and_ends() {
    let (test, _) = start().await;
    test.to::<Score>("a").set(1).await.unwrap();
    let mut client = test.connect::<Game>("a", ());
    client.send("point").await;
    hear(&mut client).await;

    let scores = test.store().kind(Score::KIND).unwrap();
    scores.open("a", async |score| score.publish(&0)).await.unwrap();
    assert_eq!(close_code(&mut client).await, 1011);
    assert_eq!(test.to::<Score>("a").read().await.unwrap().0, 2);
}

#[tokio::test(start_paused = true)]
async fn n4_the_event_of_a_turn_that_ends_the_instance_is_heard_and_an_unsaved_edit_is_not() {
    for (deletes, code) in [(true, 4410), (false, 1012)] {
        let (test, _) = start().await;
        let mut client = join(&test, "a", "ann").await;
        client.send("first").await;
        hear(&mut client).await;

        let boards = test.store().kind(Board::KIND).unwrap();
        let last_turn = boards.open("a", async |board| {
            if deletes {
                client.send("unsaved").await;
                sleep(SECOND).await;
                board.delete();
            } else {
                board.log("strokes").append(&0)?;
            }
            board.publish(&1)
        });
        last_turn.await.unwrap();
        assert_eq!((hear(&mut client).await.as_str(), close_code(&mut client).await), ("1", code));
    }
}

#[tokio::test(start_paused = true)]
async fn n2_the_output_of_a_save_that_deletes_its_object_is_heard() {
    let (test, _) = start().await;
    let mut client = join(&test, "a", "ann").await;
    client.send("erase").await;
    assert_eq!((hear(&mut client).await.as_str(), close_code(&mut client).await), ("erase", 4410));
}

#[tokio::test(start_paused = true)]
async fn n5_a_handler_that_uses_its_own_instance_holds_up_no_hand_over() {
    let (test, _) = start().await;
    let _client = join(&test, "a", "curious").await;
    let began = Instant::now();
    test.cluster().revoke(0).await;
    assert!(began.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_client_with_an_invalid_key_is_told_not_to_return() {
    let (test, _) = start().await;
    assert_eq!(close_code(&mut test.connect::<Canvas>("", "ann")).await, 4404);
}
