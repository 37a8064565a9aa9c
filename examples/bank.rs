//! Accounts that send each other money by messages. The Python and TypeScript banks can join the same cluster.
//!
//! Run it with `shard-manager dev -- bank`, with `up`, or as `bank MANAGERS ADDRESS STORE`. Then
//! ask any executor: `POST /accounts/alice/transfers` with `{"to":"bob","amount":5}` and an `Idempotency-Key`,
//! `GET /accounts/bob`, or `GET /accounts/bob/ledger` for server-sent events. It checks nobody's identity.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Result};
use axum::{Json, Router, routing::get, routing::post};
use futures::StreamExt;
use leasehold_objects::{Client, Effects, Error, Failure, MethodResult, Service, ServiceError, Start, connect, object};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::num::NonZeroU32;

#[derive(Serialize, Deserialize)]
struct Account {
    balance: i64,
    /// The number of the ledger's last entry.
    last: u64,
}

impl Default for Account {
    fn default() -> Self {
        Self { balance: 1000, last: 0 }
    }
}

#[derive(Serialize, Deserialize)]
struct Entry {
    other: String,
    /// Negative for money that left.
    amount: i64,
    /// The number of the entry in the sender's ledger.
    transfer: u64,
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
enum Refusal {
    #[error("the balance is too low")]
    InsufficientFunds { balance: i64 },
}

#[object]
impl Account {
    /// The withdrawal and the message are stored together, or not at all.
    #[method]
    fn transfer(&mut self, turn: &mut Effects<Self>, to: String, amount: u32) -> Result<u64, Failure<Refusal>> {
        if self.balance < amount.into() {
            return Err(Refusal::InsufficientFunds { balance: self.balance }.into());
        }

        let number = self.last + 1;
        let sender = turn.key().to_string();
        turn.to::<Account>(&to).deposit(sender, amount, number)?;
        self.book(turn, &Entry { other: to, amount: -i64::from(amount), transfer: number })?;
        Ok(number)
    }

    #[method]
    fn deposit(&mut self, turn: &mut Effects<Self>, sender: String, amount: u32, number: u64) -> MethodResult {
        self.book(turn, &Entry { other: sender, amount: amount.into(), transfer: number })
    }

    fn book(&mut self, turn: &mut Effects<Self>, entry: &Entry) -> MethodResult {
        self.balance += entry.amount;
        self.last = turn.log("ledger").append(entry)?;
        Ok(())
    }
}

#[derive(Deserialize)]
struct Order {
    to: String,
    amount: NonZeroU32,
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Error> {
    let value = headers.get(name).map(|it| it.to_str()).transpose();
    value.map_err(|_| Error::InvalidField(format!("{name}: expected ASCII")))
}

async fn send(
    State(client): State<Client>,
    Path(key): Path<String>,
    headers: HeaderMap,
    Json(Order { to, amount }): Json<Order>,
) -> Result<Json<Value>> {
    if !(1..=64).contains(&to.len()) || !to.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it)) {
        return Err((StatusCode::BAD_REQUEST, "to: expected 1 to 64 letters, digits, - or _\n").into());
    }

    let request_id = header(&headers, "Idempotency-Key")?;
    let number = client.to::<Account>(&key).transfer(to, amount.get()).idempotency_key(request_id).await?;
    Ok(Json(json!({ "number": number })))
}

async fn show(State(client): State<Client>, Path(key): Path<String>) -> Result<Json<Account>, Error> {
    client.to::<Account>(&key).read().await.map(Json)
}

async fn follow(
    State(client): State<Client>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<impl IntoResponse> {
    let cursor = header(&headers, "Last-Event-ID")?.filter(|it| !it.is_empty());
    let start = cursor.map_or(Start::Oldest, |cursor| Start::After(cursor.into()));
    let entries = client.to::<Account>(&key).log::<Entry>("ledger").follow(start).await?;
    let events = entries.filter_map(async |entry| {
        let entry = entry.inspect_err(|error| tracing::warn!(%error, "a follower of a ledger ends")).ok()?;
        Some(Event::default().id(&entry.cursor).json_data(&entry.value))
    });

    // Without the header, nginx holds events back.
    Ok(([("x-accel-buffering", "no")], Sse::new(events)))
}

/// Without arguments, `up` or `dev` says where the cluster and the database are.
fn service() -> Result<Service, Error> {
    let service = Service::new("bank").object::<Account>();
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => Ok(service),
        [managers, address, store] => {
            let cluster = leasehold_shards::join(managers).address(address);
            Ok(service.cluster(cluster).database(connect(store)).listen(address))
        }
        _ => Err(Error::InvalidField("usage: bank [MANAGERS ADDRESS STORE]".to_owned())),
    }
}

#[tokio::main]
async fn main() -> Result<(), ServiceError> {
    let routes = Router::new()
        .route("/accounts/{key}", get(show))
        .route("/accounts/{key}/transfers", post(send))
        .route("/accounts/{key}/ledger", get(follow));
    service()?.serve(|client| routes.with_state(client)).await
}
