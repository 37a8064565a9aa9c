//! Uses each form of the attributes, in a library whose own code passes the strictest lints.

#![allow(clippy::missing_errors_doc, clippy::unused_async, reason = "these concern the functions below")]

use leasehold_objects::{
    Client, Effects, Error, Failure, Live, MethodResult, Objects, Table, Task, TaskFailure, live, object,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A kind that other crates can call.
#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

/// A refusal.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("it is closed")]
pub struct Closed;

#[derive(Serialize, Deserialize)]
struct Balance {
    cents: u64,
}

const HISTORY: Table<Balance> = Table::new("history");

#[object(name = "bank.account", inserts = [HISTORY], options = |options| options.store_initial(true))]
impl Account {
    /// Its arguments have the names of the generated code's variables.
    #[method]
    pub fn add(&mut self, state: u64, context: u64, shared: u64, turn: u64, (low, high): (u64, u64)) -> u64 {
        self.0 += state + context + shared + turn + low + high;
        self.0
    }

    /// Its name is a keyword.
    #[method(must_exist)]
    pub async fn r#move(&self, turn: &mut Effects<Self>, mut to: String) -> Result<(), Failure<Closed>> {
        to.push('!');
        Ok(turn.to::<Secret>(&to).keep(Hidden)?)
    }

    /// A task with every option.
    #[task(name = "sum", tries = 3, timeout = Duration::from_secs(9), limit = 2, then = done, on_failure = failed, output)]
    pub async fn count(task: Task<Self>, #[shared] client: &Client, #[shared] limit: &u64) -> MethodResult {
        Ok(task.emit(client.to::<Self>("all").read().await?.0.min(*limit)).await?)
    }

    #[method]
    fn done(&mut self) {
        self.0 = 0;
    }

    #[method]
    fn failed(&mut self, failure: TaskFailure) -> String {
        self.0 = 0;
        failure.message
    }

    #[alarm]
    async fn wake(objects: Objects<Self>, key: String) -> Result<(), Error> {
        objects.read(&key).await.map(drop)
    }

    #[table(name = "balances", key = "account", version = 2)]
    fn balance(&self, key: &str) -> Option<Balance> {
        key.starts_with("shop").then_some(Balance { cents: self.0 })
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Secret(Vec<Hidden>);

#[derive(Serialize, Deserialize)]
struct Hidden;

#[object]
impl Secret {
    #[method]
    pub fn keep(&mut self, value: Hidden) {
        self.0.push(value);
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Mailbox(Vec<Sender>);

#[derive(Serialize, Deserialize)]
struct Sender;

#[derive(Serialize, Deserialize)]
struct Returned;

#[derive(Serialize, Deserialize)]
struct Way;

#[object(live = Reader)]
impl Mailbox {
    /// Its types and arguments have names that generated code might use.
    #[method]
    fn deliver(&mut self, sender: Sender, (_low, _high): (u8, u8), argument_2: Way) -> (Returned, Way) {
        self.0.push(sender);
        (Returned, argument_2)
    }
}

#[derive(Default)]
struct Reader;

#[live(must_exist)]
impl Live for Reader {
    type Object = Mailbox;
}
