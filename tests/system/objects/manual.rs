//! The samples of the manual's pages on objects, in Rust. The pages link this file, and print a few of them.
//! `tests/docs` compares those with this.

#![allow(dead_code, unused_variables, clippy::let_unit_value, reason = "samples are compiled, and not all are run")]

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use axum::response::sse::{Event, Sse};
use futures::{Stream, TryStreamExt};
use leasehold_objects::{
    Appended, CallError, Client, Effects, Error, Failure, Kind, Method, MethodError, MethodResult, Methods, Object,
    Objects, Page, Secret, Service, Start, Task, TaskRef, Timer, Turn, object,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

type Done = Result<(), Box<dyn std::error::Error>>;

#[derive(Serialize, Deserialize)]
struct Stock {
    left: u32,
}

impl Default for Stock {
    fn default() -> Self {
        Self { left: 10 }
    }
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("not enough left")]
struct SoldOut {
    left: u32,
}

#[object]
impl Stock {
    #[method]
    fn take(&mut self, count: u32) -> Result<u32, Failure<SoldOut>> {
        if count > self.left {
            return Err(SoldOut { left: self.left }.into());
        }
        self.left -= count;
        Ok(self.left)
    }
}

#[derive(Serialize, Deserialize)]
struct Line {
    user: String,
    text: String,
}

#[derive(Default, Serialize, Deserialize)]
struct Room;

#[object]
impl Room {
    #[method]
    fn say(&mut self, turn: &mut Effects<Self>, user: String, text: String) -> MethodResult<u64> {
        let number = turn.log("chat").append(&Line { user: user.clone(), text })?;
        turn.map("latest").put(&user, &number)?;
        Ok(number)
    }

    #[method]
    async fn trim(&mut self, turn: &mut Effects<Self>, keep: u64) -> MethodResult<usize> {
        let mut chat = turn.log::<Line>("chat");
        let oldest = Page::first(1000).before((chat.last() + 1).saturating_sub(keep));
        Ok(chat.delete_range(oldest).await?)
    }
}

#[derive(Serialize, Deserialize)]
struct Account {
    balance: i64,
}

impl Default for Account {
    fn default() -> Self {
        Self { balance: 100 }
    }
}

#[object]
impl Account {
    #[method]
    fn deposit(&mut self, amount: i64) {
        self.balance += amount;
    }

    #[method]
    fn transfer(&mut self, turn: &mut Effects<Self>, to: String, amount: i64) -> MethodResult {
        if !(1..=self.balance).contains(&amount) {
            return Err(MethodError::rejected("REJECTED", "the amount is not covered"));
        }
        self.balance -= amount;
        Ok(turn.to::<Account>(&to).deposit(amount)?)
    }

    #[method]
    fn charge(&mut self, turn: &mut Effects<Self>, fee: i64) -> MethodResult {
        self.balance -= fee;
        let at = turn.due().unwrap_or(turn.now()) + Duration::from_secs(30 * 86_400);
        Ok(turn.timer(Timer::at(at).name("fee")).to_self().charge(fee)?)
    }

    #[method]
    fn waive(&mut self, turn: &mut Effects<Self>) -> MethodResult {
        Ok(turn.cancel("fee")?)
    }
}

async fn join(routes: axum::Router<Client>) -> Done {
    Service::new("shop")
        .object::<Stock>()
        .cluster(leasehold_shards::join("m1:7470").address("10.0.0.7:8080"))
        .database(leasehold_objects::connect("postgres://app@db/shop"))
        .listen("0.0.0.0:8080")
        .serve(|client| routes.with_state(client))
        .await?;
    Ok(())
}

async fn call(client: Client) -> Done {
    let tea = client.to::<Stock>("tea");
    let left = tea.take(2).await?; // 8
    let left = tea.take(1).idempotency_key("order-17").timeout(Duration::from_secs(5)).await?; // 7
    Ok(())
}

async fn refusal(client: Client) -> Done {
    match client.to::<Stock>("tea").take(99).await {
        Ok(left) => println!("{left} are left"),
        Err(CallError::Refused(SoldOut { left })) => println!("only {left} are left"),
        Err(CallError::Other(error)) => return Err(error.into()),
    }
    Ok(())
}

async fn work() -> Done {
    let secret = Secret::store(leasehold_objects::connect("postgres://app@db/shop")); // or Secret::file(path)
    let client = Client::for_worker(leasehold_shards::join("m1:7470"), secret).await?;
    client.to::<Stock>("tea").take(1).await?;
    Ok(())
}

async fn read(client: Client) -> Done {
    let lobby = client.to::<Room>("lobby");
    let state = lobby.read_cached().await?;
    let newest = lobby.log::<Line>("chat").page(Page::last(20)).await?;
    let number = lobby.map::<u64>("latest").get("ann").await?;
    let everybody = lobby.map::<u64>("latest").all().await?;
    Ok(())
}

async fn follow(client: Client, seen: Option<Arc<str>>) -> Done {
    let start = seen.map_or(Start::Last(50), Start::After);
    let mut lines = client.to::<Room>("lobby").log::<Line>("chat").follow(start).await?;
    while let Some(Appended { cursor, value, .. }) = lines.try_next().await? {
        println!("{cursor}: {}", value.text);
    }
    Ok(())
}

#[tokio::test]
async fn the_manuals_transfer_arrives() -> Done {
    let test = Service::new("bank").object::<Account>().test().await?;

    test.to::<Account>("ann").transfer("bob".into(), 30).await?;
    test.deliver().await;
    assert_eq!(test.to::<Account>("bob").read().await?.balance, 130);
    Ok(())
}

struct Model;

impl Model {
    fn stream(&self, prompt: String) -> impl Stream<Item = std::io::Result<String>> + Unpin {
        futures::stream::iter([Ok(prompt), Ok(", ".into())])
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Chat {
    text: String,
}

#[object]
impl Chat {
    #[method]
    fn ask(&mut self, turn: &mut Effects<Self>, prompt: String) -> MethodResult {
        turn.timer(Timer::now().name("answer")).tasks().think(prompt)?;
        Ok(())
    }

    #[task(tries = 3, then = answered)]
    async fn think(task: Task<Self>, #[shared] model: &Model, prompt: String) -> MethodResult<String> {
        if task.may_have_begun() {
            task.to_self().append("<restart>".into()).await?;
        }
        let mut answer = model.stream(prompt);
        while let Some(text) = answer.try_next().await? {
            task.to_self().append(text).await?;
        }
        Ok("done".into())
    }

    #[method]
    fn append(&mut self, text: String) {
        self.text += &text;
    }

    #[method]
    fn answered(&mut self, result: String) {
        self.text += &result;
    }

    #[task(tries = 3, output)]
    async fn reply(task: Task<Self>, #[shared] model: &Model, prompt: String) -> MethodResult {
        let mut answer = model.stream(prompt);
        while let Some(text) = answer.try_next().await? {
            task.emit(text).await?;
        }
        Ok(())
    }

    #[method]
    fn prompt(&mut self, turn: &mut Effects<Self>, text: String) -> MethodResult<String> {
        Ok(turn.timer(Timer::now().name("answer")).tasks().reply(text)?) // the task's id
    }
}

#[tokio::test]
async fn the_manuals_task_streams_its_answer_and_ends() -> Done {
    let test = Service::new("chat").object::<Chat>().with(Model).test().await?;

    test.to::<Chat>("ann").ask("hello".into()).await?;
    test.deliver().await;
    assert_eq!(test.to::<Chat>("ann").read().await?.text, "hello, done");
    Ok(())
}

async fn answer(client: Client, key: &str, id: &str, headers: HeaderMap) -> Result<impl IntoResponse + use<>, Error> {
    let after = headers.get("last-event-id").and_then(|it| it.to_str().ok());
    let events = client.to::<Chat>(key).output_of::<String>(Chat::REPLY, TaskRef::Id(id), after).await?;
    let lines = events.map_ok(|it| Event::default().id(it.cursor).data(json!(it.event).to_string()));
    Ok(([("x-accel-buffering", "no")], Sse::new(lines)))
}

#[derive(Default, Serialize, Deserialize)]
struct Cart {
    items: Vec<String>,
}

#[object]
impl Cart {
    #[alarm]
    async fn expire(carts: Objects<Self>, key: String) -> Result<(), Error> {
        let delete_if_due = async |cart: &mut Turn<Self>| {
            if cart.alarm().is_some_and(|at| at <= cart.now()) {
                cart.delete();
            }
            Ok(())
        };
        carts.open(&key, delete_if_due).await
    }
}

#[tokio::test]
async fn the_manuals_cart_is_deleted_at_its_alarm() -> Done {
    let test = Service::new("shop").object::<Cart>().test().await?;
    let carts = test.store().kind(Cart::KIND)?;
    let add_tea = async |cart: &mut Turn<Cart>| {
        cart.state.items.push("tea".into());
        cart.set_alarm(cart.now() + Duration::from_secs(3600));
        Ok::<_, Error>(())
    };
    carts.open("ann", add_tea).await?;

    test.advance(Duration::from_secs(3599)).await;
    assert_eq!(carts.read("ann").await?.items, ["tea"]);

    test.advance(Duration::from_secs(1)).await;
    assert!(carts.read("ann").await?.items.is_empty());
    Ok(())
}

#[derive(Default)]
struct Mailer {}

impl Mailer {
    async fn send(&self, text: &str) -> std::io::Result<()> {
        Ok(())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Order {
    is_paid: bool,
    is_mailed: bool,
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
enum Refusal {
    #[error("the order is paid already")]
    PaidAlready,
}

#[object]
impl Order {
    #[method]
    fn place(&mut self, turn: &mut Effects<Self>) -> MethodResult {
        let in_an_hour = Timer::after(Duration::from_secs(3600)).name("expiry");
        Ok(turn.timer(in_an_hour).to_self().expire()?) // a timer
    }

    #[method(must_exist)]
    fn pay(&mut self, turn: &mut Effects<Self>, amount: i64) -> Result<(), Failure<Refusal>> {
        if self.is_paid {
            return Err(Refusal::PaidAlready.into());
        }
        self.is_paid = true;
        turn.cancel("expiry")?;
        turn.to::<Account>("shop").deposit(amount)?; // a message
        turn.tasks().mail(format!("Thank you for {amount}"))?; // a task
        Ok(())
    }

    #[method]
    fn expire(&mut self, turn: &mut Effects<Self>) {
        turn.delete();
    }

    #[task(tries = 3, then = mailed)]
    async fn mail(#[shared] mailer: &Mailer, text: String) -> MethodResult {
        Ok(mailer.send(&text).await?)
    }

    #[method]
    fn mailed(&mut self) {
        self.is_mailed = true;
    }
}

async fn pay(State(client): State<Client>, Path(id): Path<String>) -> Result<(), CallError<Refusal>> {
    client.to::<Order>(&id).pay(25).await
}

fn service(mailer: Mailer) -> Service {
    Service::new("shop").object::<Order>().object::<Account>().with(mailer)
}

#[tokio::test]
async fn a_paid_order_is_mailed_and_does_not_expire() -> Result<(), Box<dyn std::error::Error>> {
    let test = service(Mailer::default()).test().await?;
    let order = test.to::<Order>("17");
    order.place().await?;
    order.pay(25).await?;
    assert!(matches!(order.pay(25).await, Err(CallError::Refused(Refusal::PaidAlready))));

    test.advance(Duration::from_secs(7200)).await;
    assert!(order.read().await?.is_mailed);
    Ok(())
}

const NOTES: Kind<String> = Kind::new("note");
const WRITE: Method<String, (String,), u64> = NOTES.method("write"); // state, arguments, result

fn write(turn: &mut Turn<String>, text: String) -> MethodResult<u64> {
    let (note, effects) = turn.split();
    *note = text;
    Ok(effects.log("versions").append(note)?)
}

fn methods() -> Methods {
    Methods::new().method(WRITE, write)
}

async fn steps(routes: axum::Router<Client>, listener: tokio::net::TcpListener) -> Done {
    let database = leasehold_objects::connect_from_env().await?;
    let shards = leasehold_shards::join_from_env().start(()).await?;
    let store = database.start(&shards).await?;
    store.serve(methods().object::<Stock>())?; // once, with all methods
    let routes = routes.layer(store.layer()).layer(shards.layer()).with_state(store.client());
    shards.serve_until_signal(listener, routes).await?;
    Ok(())
}
