//! A service written against 6d41bc3. It uses the calls that are new since 23515d3: tasks, bytes, keys, cached reads and methods
//! whose object must exist, on the testkit and on SQLite. It ends with a panic where the present libraries do otherwise.

use leasehold_objects::testkit::TestStore;
use leasehold_objects::{Bytes, Client, Error, Kind, KindOptions, Method, MethodError, MethodResult, Methods, Remote};
use leasehold_objects::{RemoteLog, Task, TaskDefinition, TaskFailure, Timer, Turn, connect};
use leasehold_shards::testkit::TestShards;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Chat {
    notes: Vec<String>,
}

const CHATS: Kind<Chat> = Kind::<Chat>::new("chat").options(options);
const ASK: Method<Chat, (String,)> = CHATS.method("ask");
const NOTE: Method<Chat, (String,)> = CHATS.method("note").must_exist();
const DONE: Method<Chat, (Bytes,)> = CHATS.method("done");
const GAVE_UP: Method<Chat, (TaskFailure,)> = CHATS.method("gave_up");
const THINK: TaskDefinition<Chat, (String, Bytes), Bytes> =
    CHATS.task("think").then(DONE).tries(2).timeout(MINUTE).limit(4).on_failure(GAVE_UP);

fn options() -> KindOptions {
    KindOptions::default().migrate_log("old", |_row| {}).migrate_map("old", |_row| {})
}

fn ask(chat: &mut Turn<Chat>, plan: String) -> MethodResult {
    let args = (plan.clone(), Bytes(vec![0, 255]));
    match plan.as_str() {
        "cancel" => chat.cancel("answer")?,
        "plain" => chat.start(THINK, args)?,
        "later" => chat.start_with(Timer::after(DAY), THINK, args)?,
        _ => chat.start_with(Timer::now().name("answer"), THINK, args)?,
    }
    Ok(())
}

fn note(chat: &mut Turn<Chat>, text: String) -> MethodResult {
    chat.state.notes.push(text);
    Ok(())
}

fn done(chat: &mut Turn<Chat>, data: Bytes) -> MethodResult {
    chat.log::<Bytes>("files").append(&data)?;
    note(chat, "done".to_owned())
}

fn gave_up(chat: &mut Turn<Chat>, it: TaskFailure) -> MethodResult {
    note(chat, format!("{} {} {} {}", it.name.unwrap_or_default(), it.error, it.code.unwrap_or_default(), it.message))
}

async fn think(task: Task<Chat>, plan: String, data: Bytes) -> MethodResult<Bytes> {
    assert!(!task.id().is_empty());
    let text = format!("{} {} {} {}", task.key(), task.name().unwrap_or("-"), task.attempt(), task.may_have_begun());
    task.call(NOTE, (text,)).await?;
    if plan == "reject" {
        return Err(MethodError::rejected("NO", "no"));
    }
    if plan == "hang" {
        std::future::pending::<()>().await;
    }
    Ok(data)
}

fn methods() -> Methods {
    Methods::new().method(ASK, ask).method(NOTE, note).method(DONE, done).method(GAVE_UP, gave_up).task(THINK, think)
}

/// Waits for these notes.
async fn noted(client: &Client, key: &'static str, want: &[&str]) {
    let chat: Remote<Chat> = client.at(CHATS, key);
    for _ in 0..300 {
        if chat.read_cached().await.unwrap().notes.len() >= want.len() {
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(chat.read_cached().await.unwrap().notes.join("|"), want.join("|"));
}

/// The same on the testkit and on SQLite.
async fn a_day(client: &Client) {
    assert_eq!((THINK.kind().name(), THINK.name()), ("chat", "think"));
    let error = client.call(NOTE, "nobody", ("hello".to_owned(),)).await.unwrap_err();
    assert_eq!(error.status().as_u16(), 404);
    assert!(matches!(error, Error::NotFound(_)));

    client.call(ASK, "ann", ("plain".to_owned(),)).idempotency_key("once").await.unwrap();
    let other = client.call(ASK, "ann", ("other".to_owned(),)).idempotency_key("once").await;
    assert!(matches!(other, Err(Error::InvalidArgument(_))));
    noted(client, "ann", &["ann - 1 false", "done"]).await;
    let ann: Remote<Chat> = client.at(CHATS, "ann");
    let files: RemoteLog<Bytes> = ann.log("files");
    assert_eq!(files.get(1).await, Ok(Some(Bytes(vec![0, 255]))));

    client.call(ASK, "bob", ("reject".to_owned(),)).await.unwrap();
    noted(client, "bob", &["bob answer 1 false", "answer Rejected NO no"]).await;
    assert_eq!(client.keys(CHATS, None, 1).await, Ok(vec!["ann".to_owned()]));
    assert_eq!(client.keys(CHATS, Some("ann"), 100).await, Ok(vec!["bob".to_owned()]));
}

async fn one_shard() -> TestShards<()> {
    let cluster = TestShards::new((), 1);
    cluster.assign(0).await.unwrap();
    cluster
}

async fn on_the_testkit() {
    let cluster = one_shard().await;
    let test = TestStore::start(&cluster.shards()).await.exact_time();
    test.store().strict_idempotency(true);
    test.store().serve(methods()).unwrap();
    let client = test.store().client();
    a_day(&client).await;

    client.call(ASK, "eve", ("later".to_owned(),)).await.unwrap();
    test.advance(DAY - MINUTE).await;
    noted(&client, "eve", &[]).await;
    test.advance(MINUTE).await;
    noted(&client, "eve", &["eve - 1 false", "done"]).await;

    client.call(ASK, "fay", ("hang".to_owned(),)).await.unwrap();
    test.advance_without_waiting_for_tasks(Duration::ZERO).await;
    noted(&client, "fay", &["fay answer 1 false"]).await;
    assert_eq!(test.interrupt_tasks(CHATS, "fay").await, 1);
    noted(&client, "fay", &["fay answer 1 false", "fay answer 2 true"]).await;
    client.call(ASK, "fay", ("cancel".to_owned(),)).await.unwrap();
    test.advance(DAY).await;
    noted(&client, "fay", &["fay answer 1 false", "fay answer 2 true"]).await;
}

async fn on_sqlite() {
    let folder = std::env::temp_dir().join(format!("leasehold-compat-tasks-{}", std::process::id()));
    std::fs::create_dir(&folder).unwrap();
    let cluster = one_shard().await;
    let database = connect(format!("sqlite:{}", folder.join("objects.db").display())).store_timeout(MINUTE).await.unwrap();
    let store = database.start(&cluster.shards()).await.unwrap();
    store.strict_idempotency(true);
    store.serve(methods()).unwrap();
    a_day(&store.client()).await;
    std::fs::remove_dir_all(&folder).ok();
}

#[tokio::main]
pub async fn main() {
    timeout(2 * MINUTE, on_the_testkit()).await.expect("a step on the testkit never ended");
    timeout(2 * MINUTE, on_sqlite()).await.expect("a step on SQLite never ended");
    println!("the libraries do what 6d41bc3 did");
}
