//! The Rust samples of the manual's pages on objects. `tests/docs` compares them with this.

#![allow(dead_code, unused_variables, clippy::let_unit_value, reason = "samples are compiled, and not all are run")]

use axum::http::HeaderMap;
use axum::response::IntoResponse;
use axum::response::sse::{Event, Sse};
use futures::{Stream, TryStreamExt};
use leasehold_objects::testkit::TestStore;
use leasehold_objects::{
    Appended, Client, Error, Kind, Method, MethodError, MethodResult, Methods, Page, Secret, Start, Task,
    TaskDefinition, TaskRef, Timer, Turn,
};
use leasehold_shards::testkit::TestShards;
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

const STOCK: Kind<Stock> = Kind::new("stock");
const TAKE: Method<Stock, (u32,), u32> = STOCK.method("take"); // state, arguments, result

fn take(item: &mut Turn<Stock>, count: u32) -> MethodResult<u32> {
    if count > item.state.left {
        return Err(MethodError::rejected("SOLD_OUT", "not enough left"));
    }
    item.state.left -= count;
    Ok(item.state.left)
}

#[derive(Serialize, Deserialize)]
struct Line {
    user: String,
    text: String,
}

const ROOMS: Kind<()> = Kind::new("room");
const SAY: Method<(), (String, String), u64> = ROOMS.method("say");

fn say(room: &mut Turn<()>, user: String, text: String) -> MethodResult<u64> {
    let number = room.log("chat").append(&Line { user: user.clone(), text })?;
    room.map("latest").put(&user, &number)?;
    Ok(number)
}

const TRIM: Method<(), (u64,), usize> = ROOMS.method("trim"); // serve it with `async_method`

async fn trim(room: &mut Turn<()>, keep: u64) -> MethodResult<usize> {
    let mut chat = room.log::<Line>("chat");
    let oldest = Page::first(1000).before((chat.last() + 1).saturating_sub(keep));
    Ok(chat.delete_range(oldest).await?)
}

#[derive(Serialize, Deserialize)]
struct Balance(i64);

impl Default for Balance {
    fn default() -> Self {
        Self(100)
    }
}

const ACCOUNTS: Kind<Balance> = Kind::new("account");
const DEPOSIT: Method<Balance, (i64,)> = ACCOUNTS.method("deposit");
const TRANSFER: Method<Balance, (String, i64)> = ACCOUNTS.method("transfer");

fn deposit(account: &mut Turn<Balance>, amount: i64) -> MethodResult {
    account.state.0 += amount;
    Ok(())
}

fn transfer(account: &mut Turn<Balance>, to: String, amount: i64) -> MethodResult {
    if !(1..=account.state.0).contains(&amount) {
        return Err(MethodError::rejected("REJECTED", "the amount is not covered"));
    }
    account.state.0 -= amount;
    Ok(account.send(DEPOSIT, &to, (amount,))?) // method, key, arguments
}

const CHARGE: Method<Balance, (i64,)> = ACCOUNTS.method("charge");

fn charge(account: &mut Turn<Balance>, fee: i64) -> MethodResult {
    account.state.0 -= fee;
    let at = account.due().unwrap_or(account.now()) + Duration::from_secs(30 * 86_400);
    Ok(account.schedule(Timer::at(at).name("fee"), CHARGE, &account.key(), (fee,))?)
}

fn waive(account: &mut Turn<Balance>) -> MethodResult {
    Ok(account.cancel("fee")?)
}

async fn join(routes: axum::Router<Client>) -> Done {
    let database = leasehold_objects::connect("postgres://app@db/shop").await?;
    let shards = leasehold_shards::join("m1:7470").address("10.0.0.7:8080").start(()).await?;
    let store = database.start(&shards).await?;
    store.serve(Methods::new().method(TAKE, take))?; // once, with all methods
    let app = routes.layer(store.layer()).layer(shards.layer()).with_state(store.client());
    let _: axum::Router = app;
    Ok(())
}

async fn call(client: Client) -> Done {
    let left = client.call(TAKE, "tea", (2,)).await?; // 8
    let left = client.call(TAKE, "tea", (1,)).idempotency_key("order-17").timeout(Duration::from_secs(5)).await?; // 7
    Ok(())
}

async fn work() -> Done {
    let secret = Secret::store(leasehold_objects::connect("postgres://app@db/shop")); // or Secret::file(path)
    let client = Client::for_worker(leasehold_shards::join("m1:7470"), secret).await?;
    client.call(TAKE, "tea", (1,)).await?;
    Ok(())
}

async fn read(client: Client) -> Done {
    let lobby = client.at(ROOMS, "lobby");
    let state = lobby.read_cached().await?;
    let newest = lobby.log::<Line>("chat").page(Page::last(20)).await?;
    let number = lobby.map::<u64>("latest").get("ann").await?;
    Ok(())
}

async fn follow(client: Client, seen: Option<Arc<str>>) -> Done {
    let start = seen.map_or(Start::Last(50), Start::After);
    let mut lines = client.at(ROOMS, "lobby").log::<Line>("chat").follow(start).await?;
    while let Some(Appended { cursor, value, .. }) = lines.try_next().await? {
        println!("{cursor}: {}", value.text);
    }
    Ok(())
}

#[tokio::test]
async fn the_manuals_transfer_arrives() -> Done {
    let cluster = TestShards::new((), 1);
    cluster.assign(0).await?;
    let test = TestStore::start(&cluster.shards()).await.exact_time();
    test.store().serve(Methods::new().method(TRANSFER, transfer).method(DEPOSIT, deposit))?;
    let client = test.store().client();

    client.call(TRANSFER, "ann", ("bob".into(), 30)).await?;
    test.deliver().await;
    assert_eq!(client.at(ACCOUNTS, "bob").read().await?.0, 130);
    Ok(())
}

const CHATS: Kind<String> = Kind::new("chat");
const ASK: Method<String, (String,)> = CHATS.method("ask");
const APPEND: Method<String, (String,)> = CHATS.method("append");
const ANSWERED: Method<String, (String,)> = CHATS.method("answered");

fn add_text(chat: &mut Turn<String>, text: String) -> MethodResult {
    chat.state.extend([text]);
    Ok(())
}

fn model(prompt: String) -> impl Stream<Item = std::io::Result<String>> + Unpin {
    futures::stream::iter([Ok(prompt), Ok(", ".into())])
}

// Beside the methods; serve it with `Methods::task(THINK, think)`.
const THINK: TaskDefinition<String, (String,), String> = CHATS.task("think").tries(3).then(ANSWERED);

async fn think(task: Task<String>, prompt: String) -> MethodResult<String> {
    if task.may_have_begun() {
        task.call(APPEND, ("<restart>".into(),)).await?;
    }
    let mut answer = model(prompt);
    while let Some(text) = answer.try_next().await? {
        task.call(APPEND, (text,)).await?;
    }
    Ok("done".into())
}

fn ask(chat: &mut Turn<String>, prompt: String) -> MethodResult {
    Ok(chat.start_with(Timer::now().name("answer"), THINK, (prompt,))?)
}

#[tokio::test]
async fn the_manuals_task_streams_its_answer_and_ends() -> Done {
    let cluster = TestShards::new((), 1);
    cluster.assign(0).await?;
    let test = TestStore::start(&cluster.shards()).await.exact_time();
    let methods = Methods::new().method(ASK, ask).method(APPEND, add_text).method(ANSWERED, add_text);
    test.store().serve(methods.task(THINK, think))?;
    let client = test.store().client();

    client.call(ASK, "ann", ("hello".into(),)).await?;
    test.deliver().await;
    assert_eq!(client.at(CHATS, "ann").read().await?, "hello, done");
    Ok(())
}

const REPLY: TaskDefinition<String, (String,)> = CHATS.task("reply").tries(3).output();

async fn reply(task: Task<String>, prompt: String) -> MethodResult {
    let mut answer = model(prompt);
    while let Some(text) = answer.try_next().await? {
        task.emit(text).await?;
    }
    Ok(())
}

fn prompt(chat: &mut Turn<String>, text: String) -> MethodResult<String> {
    Ok(chat.start_with_id(Timer::now().name("answer"), REPLY, (text,))?)
}

async fn answer(client: Client, key: &str, id: &str, headers: HeaderMap) -> Result<impl IntoResponse + use<>, Error> {
    let after = headers.get("last-event-id").and_then(|it| it.to_str().ok());
    let events = client.at(CHATS, key).output_of::<String>(REPLY, TaskRef::Id(id), after).await?;
    let lines = events.map_ok(|it| Event::default().id(it.cursor).data(json!(it.event).to_string()));
    Ok(([("x-accel-buffering", "no")], Sse::new(lines)))
}
