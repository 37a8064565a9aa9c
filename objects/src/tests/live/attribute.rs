//! What `#[live]` and `#[object]` make of items that `#[cfg]` removes.

use super::{SECOND, close_code, hear};
use crate::{Connection, Effects, Instance, Live, MethodResult, Payload, Service, live, object};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Score(u32);

#[object(live = Game)]
impl Score {
    #[method]
    fn begin(&self, turn: &mut Effects<Self>) -> MethodResult {
        turn.tasks().count()?;
        Ok(())
    }

    #[task(then = counted)]
    async fn count() {}

    #[cfg(not(test))]
    #[method]
    fn counted(&mut self) {}

    #[cfg(test)]
    #[method]
    fn counted(&mut self) {
        self.0 += 1;
    }

    #[cfg_attr(test, cfg(not(test)))]
    #[method]
    fn removed(&self) {}
}

#[derive(Default)]
struct Game;

#[live]
impl Live for Game {
    type Object = Score;
    #[cfg(not(test))]
    type Peer = String;

    #[cfg(not(test))]
    async fn load() {}

    #[cfg(not(test))]
    fn save() {}

    async fn message(game: &Instance<Self>, _: &Connection<()>, _: Payload) -> MethodResult {
        game.changed();
        game.broadcast("stored");
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Total(u32);

#[object(live = Tally)]
impl Total {
    #[method]
    fn set(&mut self, total: u32) {
        self.0 = total;
    }
}

#[derive(Default)]
struct Tally;

#[live]
impl Live for Tally {
    type Object = Total;

    #[cfg(not(test))]
    fn save() {}

    #[cfg(test)]
    fn save(&mut self, total: &mut Total, _: &mut Effects<Total>) -> MethodResult {
        total.0 = 1;
        Ok(())
    }

    #[cfg_attr(test, inline, cfg(not(test)))]
    async fn reload() {}

    async fn connect(tally: &Instance<Self>, connection: &Connection<()>) -> MethodResult {
        tally.changed();
        connection.send("stored");
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_of_a_model_whose_save_is_removed_fails() {
    let test = Service::new("test").object::<Score>().test().await.unwrap();
    let mut client = test.connect::<Game>("a", ());
    client.send("point").await;
    assert_eq!(close_code(&mut client).await, 1011);
}

#[tokio::test(start_paused = true)]
async fn a_model_whose_reload_is_removed_ends_when_another_turn_changes_what_it_saves() {
    let test = Service::new("test").object::<Total>().test().await.unwrap();
    let mut client = test.connect::<Tally>("a", ());
    assert_eq!(hear(&mut client).await, "stored");

    test.to::<Total>("a").set(2).await.unwrap();
    assert_eq!(close_code(&mut client).await, 1012);
}

#[tokio::test(start_paused = true)]
async fn a_task_is_followed_by_the_method_that_is_not_removed() {
    let test = Service::new("test").object::<Score>().test().await.unwrap();
    test.to::<Score>("a").begin().await.unwrap();
    test.advance(SECOND).await;
    assert_eq!(test.to::<Score>("a").read().await.unwrap().0, 1);
}
