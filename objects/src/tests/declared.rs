//! The attribute `object`, a `Service` in memory, refusals with a value, and entries without paging.

use crate::{
    CallError, Client, Effects, Error, Failure, Kind, Method, MethodResult, Object, Objects, Page, Service, Start,
    Task, TaskFailure, Timer, Turn, object, testkit::TestService,
};
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct PiggyBank {
    coins: u32,
    notes: Vec<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
enum Refusal {
    #[error("too few coins")]
    TooFewCoins { coins: u32 },
    #[error("a long story")]
    Story(String),
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("it is locked")]
struct IsLocked;

#[derive(Default)]
struct Mint(AtomicU32);

#[object(options = |options| options.migrate(|row| row["notes"] = row.get("notes").cloned().unwrap_or(json!([]))))]
impl PiggyBank {
    #[method(name = "put")]
    fn insert(&mut self, coins: u32) -> u32 {
        self.coins += coins;
        self.coins
    }

    #[method]
    fn give(&mut self, turn: &mut Effects<Self>, to: String, coins: u32) -> Result<u32, Failure<Refusal>> {
        turn.to::<Self>(&to).insert(coins)?;
        self.take(coins)?;
        Ok(self.coins)
    }

    fn take(&mut self, coins: u32) -> Result<(), Refusal> {
        self.coins = self.coins.checked_sub(coins).ok_or(Refusal::TooFewCoins { coins: self.coins })?;
        Ok(())
    }

    #[method]
    fn tell(&self, letters: usize) -> Result<(), Failure<Refusal>> {
        Err(Refusal::Story("x".repeat(letters)).into())
    }

    #[method]
    fn tell_later(&self, turn: &mut Effects<Self>, letters: usize) -> MethodResult {
        Ok(turn.to_self().tell(letters)?)
    }

    #[method]
    fn open(&self, text: String) -> Result<u32, Failure<IsLocked>> {
        if text.is_empty() {
            return Err(IsLocked.into());
        }
        Ok(text.parse()?)
    }

    #[method(must_exist)]
    fn copy(&self) -> Self {
        Self { coins: self.coins, notes: self.notes.clone() }
    }

    #[method]
    fn promise(&self, turn: &mut Effects<Self>, to: String) -> MethodResult {
        turn.set_alarm(turn.now() + 2 * HOUR);
        Ok(turn.timer(Timer::after(HOUR).name("gift")).to::<Self>(&to).insert(7)?)
    }

    #[alarm(limit = 2)]
    async fn ring(objects: Objects<Self>, key: String, #[shared] mint: &Mint) -> Result<(), Error> {
        let coins = mint.0.load(Ordering::Relaxed);
        let add = async |bank: &mut Turn<Self>| {
            bank.state.coins += coins;
            Ok(())
        };
        objects.open(&key, add).await
    }

    #[method]
    fn order(&self, turn: &mut Effects<Self>, coins: u32) -> MethodResult<String> {
        Ok(turn.tasks().spend(coins)?)
    }

    #[task(tries = 2, timeout = HOUR, then = spent, on_failure = failed)]
    async fn spend(task: Task<Self>, #[shared] client: &Client, coins: u32) -> MethodResult {
        task.to_self().give("shop".to_owned(), coins).await?;
        client.to::<Self>("till").insert(1).await?;
        Ok(())
    }

    #[method]
    fn spent(&mut self) {
        self.notes.push("spent".to_owned());
    }

    #[method]
    fn failed(&mut self, failure: TaskFailure) {
        self.notes.push(format!("{}: {}", failure.code.unwrap_or(failure.error), failure.message));
    }

    #[method]
    fn fill(&mut self, turn: &mut Effects<Self>, count: u32, letters: usize) -> MethodResult {
        for _ in 0..count {
            self.coins += 1;
            turn.log("log").append(&"x".repeat(letters))?;
            turn.map("map").put(&format!("{:05}", self.coins), &self.coins)?;
        }
        Ok(())
    }

    #[method]
    async fn count(&mut self, #[shared] mint: &Mint, turn: &mut Effects<Self>) -> MethodResult<(usize, u32)> {
        mint.0.fetch_add(1, Ordering::Relaxed);
        turn.map::<u32>("map").delete("00001")?;
        let sum = turn.map::<u32>("map").all().await?.iter().map(|(_, value)| value).sum();
        Ok((turn.log::<String>("log").all().await?.len(), sum))
    }

    #[method]
    fn grow(&mut self, letters: usize) -> String {
        self.notes.push("x".repeat(letters));
        String::new()
    }

    #[method]
    fn echo(&self, letters: usize) -> String {
        "x".repeat(letters)
    }

    #[cfg(not(test))]
    #[method]
    fn absent(&self, _: NoSuchType) {}
}

async fn start() -> TestService {
    Service::new("test").object::<PiggyBank>().with(Mint(100.into())).test().await.unwrap()
}

#[tokio::test]
async fn the_attribute_serves_the_names_and_rows_of_the_constants() {
    const BANKS: Kind<Value> = Kind::new("piggy_bank");
    const PUT: Method<Value, (u32,), u32> = BANKS.method("put");
    let test = start().await;

    assert_eq!(test.to::<PiggyBank>("ann").insert(2).await, Ok(2));
    assert_eq!(test.client().call(PUT, "ann", (3,)).await, Ok(5));
    assert_eq!(test.client().at(BANKS, "ann").read().await, Ok(json!({ "coins": 5, "notes": [] })));
    assert_eq!(test.client().keys(PiggyBank::KIND, None, 9).await.unwrap(), ["ann"]);
}

#[tokio::test]
async fn neither_a_helper_nor_a_renamed_function_can_be_called_by_its_name() {
    let test = start().await;
    for name in ["take", "insert", "spend", "ring"] {
        let called = test.to::<PiggyBank>("ann").call(name, &[json!(0)]).await;
        assert!(matches!(called, Err(Error::UnknownMethod(_))), "{name}: {called:?}");
    }
}

#[tokio::test]
async fn a_method_that_must_exist_refuses_a_missing_object() {
    let test = start().await;
    let bank = test.to::<PiggyBank>("ann");
    assert!(matches!(bank.copy().await, Err(Error::NotFound(_))));
    bank.insert(1).await.unwrap();
    assert_eq!(bank.copy().await.unwrap().coins, 1);
}

#[tokio::test]
async fn m16_a_refusal_reaches_its_caller_with_its_value_also_from_a_stored_outcome() {
    let test = start().await;
    let ann = test.to::<PiggyBank>("ann");
    ann.insert(2).await.unwrap();
    let give = || ann.give("bob".to_owned(), 5).idempotency_key("first");

    assert_eq!(give().await, Err(CallError::Refused(Refusal::TooFewCoins { coins: 2 })));
    ann.insert(9).await.unwrap();
    test.move_shard().await;
    assert_eq!(give().await, Err(CallError::Refused(Refusal::TooFewCoins { coins: 2 })));

    test.deliver().await;
    assert_eq!(test.to::<PiggyBank>("bob").read().await.unwrap().coins, 0, "the refused turn has sent its message");
}

#[tokio::test]
async fn m16_a_caller_without_the_type_gets_the_code_and_the_text() {
    let test = start().await;
    let give = || test.client().call(PiggyBank::GIVE, "ann", ("bob".to_owned(), 5));
    let rejected = Error::Rejected { code: "TOO_FEW_COINS".to_owned(), message: "too few coins".to_owned() };

    assert_eq!(give().await, Err(rejected.clone()));
    assert_eq!(give().refusable::<IsLocked>().await, Err(CallError::Other(rejected)));
}

#[tokio::test]
async fn m16_only_the_declared_type_is_a_refusal_and_it_may_have_no_fields() {
    let test = start().await;
    let ann = test.to::<PiggyBank>("ann");
    assert_eq!(ann.open(String::new()).await, Err(CallError::Refused(IsLocked)));

    let failed = ann.open("x".to_owned()).await;
    assert!(matches!(&failed, Err(CallError::Other(Error::MethodError { name, .. })) if name == "ParseIntError"));
}

#[test]
fn m16_a_refusal_becomes_a_422_with_its_code_and_its_value() {
    let response: http::Response<String> = CallError::Refused(Refusal::TooFewCoins { coins: 2 }).into();
    let body: Value = serde_json::from_str(response.body()).unwrap();
    assert_eq!(response.status(), 422);
    assert_eq!([&body["reason"], &body["code"], &body["detail"]], ["REJECTED", "TOO_FEW_COINS", "too few coins"]);
    assert_eq!(body["data"], json!({ "TooFewCoins": { "coins": 2 } }));
}

#[tokio::test]
async fn m16_each_value_beyond_a_limit_keeps_its_code_and_is_too_large() {
    let test = start().await;
    let ann = test.to::<PiggyBank>("ann");
    let other = |error| if let CallError::Other(error) = error { error } else { panic!("{error:?}") };

    let errors = [
        (ann.fill(1, 2 << 20).await.unwrap_err(), "INVALID_STATE"),
        (ann.fill(50, 100_000).await.unwrap_err(), "INVALID_STATE"),
        (ann.fill(6000, 0).await.unwrap_err(), "INVALID_STATE"),
        (ann.grow(5 << 20).await.unwrap_err(), "INVALID_STATE"),
        (ann.echo(2 << 20).await.unwrap_err(), "INVALID_STATE"),
        (other(ann.tell(600 << 10).await.unwrap_err()), "INVALID_STATE"),
        (ann.promise("x".repeat(2 << 20)).await.unwrap_err(), "INVALID_ARGUMENT"),
    ];
    for (error, code) in errors {
        assert!(error.is_too_large() && error.code() == code, "{error:?}");
    }

    let bug = ann.open("x".to_owned()).await.unwrap_err();
    assert!(matches!(bug, CallError::Other(error) if !error.is_too_large()));
}

#[tokio::test]
async fn m16_the_value_of_a_messages_refusal_is_not_checked() {
    let test = start().await;
    test.to::<PiggyBank>("ann").tell_later(600 << 10).await.unwrap();
    test.deliver().await;
    assert!(test.rows.waiting_messages().is_empty());
}

#[tokio::test]
async fn messages_timers_and_alarms_run_by_the_names_of_their_functions() {
    let test = start().await;
    let coins = async |key| test.to::<PiggyBank>(key).read().await.unwrap().coins;
    let ann = test.to::<PiggyBank>("ann");
    ann.insert(5).await.unwrap();
    ann.give("bob".to_owned(), 2).await.unwrap();
    ann.promise("bob".to_owned()).await.unwrap();

    test.deliver().await;
    assert_eq!([coins("ann").await, coins("bob").await], [3, 2]);
    test.advance(HOUR).await;
    assert_eq!([coins("ann").await, coins("bob").await], [3, 9]);
    test.advance(HOUR).await;
    assert_eq!([coins("ann").await, coins("bob").await], [103, 9]);
}

#[tokio::test]
async fn a_task_calls_objects_and_a_refusal_that_it_passes_on_ends_it() {
    let test = start().await;
    let ann = test.to::<PiggyBank>("ann");
    ann.insert(5).await.unwrap();
    for _ in 0..2 {
        ann.order(3).await.unwrap();
        test.deliver().await;
    }

    assert_eq!(ann.read().await.unwrap().notes, ["spent", "TOO_FEW_COINS: too few coins"]);
    assert_eq!(test.to::<PiggyBank>("till").read().await.unwrap().coins, 1);
}

#[tokio::test]
async fn a_service_without_a_shared_value_does_not_start_and_names_the_cure() {
    let error = Service::new("test").object::<PiggyBank>().test().await.unwrap_err().to_string();
    assert!(error.contains("piggy_bank.ring needs a shared") && error.contains("Mint") && error.contains(".with("));
}

#[tokio::test]
async fn a2_a_method_may_change_self_before_delete_and_not_after_it() {
    #[derive(Default, Serialize, Deserialize)]
    struct Jar(u32);

    #[object]
    impl Jar {
        #[method]
        fn empty(&mut self, turn: &mut Effects<Self>, left: u32) -> u32 {
            let coins = std::mem::take(&mut self.0);
            if coins > 0 {
                turn.delete();
            }
            self.0 = left;
            coins
        }

        #[method]
        fn break_up(&mut self, turn: &mut Effects<Self>, left: u32) {
            turn.erase();
            self.0 = left;
        }
    }

    let test = Service::new("test").object::<Jar>().test().await.unwrap();
    let jar = test.to::<Jar>("ann");
    jar.empty(5).await.unwrap();
    let refused = jar.empty(7).await;
    assert!(matches!(&refused, Err(Error::InvalidState(why)) if why.contains("delete()")), "{refused:?}");
    assert!(matches!(jar.break_up(7).await, Err(Error::InvalidState(_))));
    assert_eq!(jar.empty(0).await, Ok(5));
}

#[tokio::test]
async fn entries_are_iterated_beyond_a_page_in_a_turn_and_from_anywhere() {
    let test = start().await;
    let ann = test.to::<PiggyBank>("ann");
    ann.fill(2500, 1).await.unwrap();
    assert_eq!(ann.count().await, Ok((2500, (2..=2500).sum())));

    let map = ann.map::<u32>("map");
    assert_eq!(map.all().await.unwrap().len(), 2499);
    let values = map.entries(Page::last(7).after("02000").before("02100")).map_ok(|(_, value)| value);
    assert_eq!(values.try_collect::<Vec<_>>().await.unwrap(), Vec::from_iter((2001..2100).rev()));
}

#[tokio::test]
async fn entries_are_iterated_beyond_pages_that_their_size_has_cut_short() {
    let test = start().await;
    let ann = test.to::<PiggyBank>("ann");
    for _ in 0..3 {
        ann.fill(3, 1_000_000).await.unwrap();
    }
    assert_eq!(ann.log::<String>("log").all().await.unwrap().len(), 9);
}

#[tokio::test]
async fn m7_a_follower_knows_when_it_has_caught_up() {
    let test = start().await;
    let ann = test.to::<PiggyBank>("ann");
    let log = ann.log::<String>("log");

    let empty = log.follow_pages(Start::Oldest).await.unwrap().try_next().await.unwrap().unwrap();
    assert!(empty.entries.is_empty() && empty.caught_up);

    ann.fill(600, 1).await.unwrap();
    let mut pages = log.follow_pages(Start::After(empty.cursor)).await.unwrap();
    let mut seen = 0;
    while seen < 600 {
        let page = pages.try_next().await.unwrap().unwrap();
        seen += page.entries.len();
        assert_eq!(page.caught_up, seen == 600);
    }

    ann.fill(1, 1).await.unwrap();
    let later = pages.try_next().await.unwrap().unwrap();
    assert!(later.caught_up && later.entries[0].number == 601);
}
