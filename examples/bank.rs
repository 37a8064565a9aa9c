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
use leasehold_objects::{
    Client, Error, Kind, KindOptions, Method, MethodError, MethodResult, Methods, Start, Turn, connect,
    connect_from_env,
};
use leasehold_shards::{join, join_from_env};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::env::{args, var};
use std::num::NonZeroU32;
use tokio::net::TcpListener;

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

const ACCOUNTS: Kind<Account> = Kind::new("account").options(|| KindOptions::default().strict(true));
const TRANSFER: Method<Account, (String, u32), u64> = ACCOUNTS.method("transfer");
const DEPOSIT: Method<Account, (String, u32, u64)> = ACCOUNTS.method("deposit");

fn book(account: &mut Turn<Account>, entry: &Entry) -> MethodResult {
    account.state.balance += entry.amount;
    account.state.last = account.log("ledger").append(entry)?;
    Ok(())
}

/// The withdrawal and the message are stored together, or not at all.
fn transfer(account: &mut Turn<Account>, to: String, amount: u32) -> MethodResult<u64> {
    if account.state.balance < amount.into() {
        return Err(MethodError::rejected("INSUFFICIENT_FUNDS", "the balance is too low"));
    }

    let number = account.state.last + 1;
    account.send(DEPOSIT, &to, (account.key().to_string(), amount, number))?;
    book(account, &Entry { other: to, amount: -i64::from(amount), transfer: number })?;
    Ok(number)
}

fn deposit(account: &mut Turn<Account>, sender: String, amount: u32, number: u64) -> MethodResult {
    book(account, &Entry { other: sender, amount: amount.into(), transfer: number })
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

    let call = client.call(TRANSFER, &key, (to, amount.get())).idempotency_key(header(&headers, "Idempotency-Key")?);
    Ok(Json(json!({ "number": call.await? })))
}

async fn show(State(client): State<Client>, Path(key): Path<String>) -> Result<Json<Account>, Error> {
    client.at(ACCOUNTS, &key).read().await.map(Json)
}

async fn follow(
    State(client): State<Client>,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<impl IntoResponse> {
    let cursor = header(&headers, "Last-Event-ID")?.filter(|it| !it.is_empty());
    let start = cursor.map_or(Start::Oldest, |cursor| Start::After(cursor.into()));
    let entries = client.at(ACCOUNTS, &key).log::<Entry>("ledger").follow(start).await?;
    let events = entries.filter_map(async |entry| {
        let entry = entry.inspect_err(|error| tracing::warn!(%error, "a follower of a ledger ends")).ok()?;
        Some(Event::default().id(&entry.cursor).json_data(&entry.value))
    });

    // Without the header, nginx holds events back.
    Ok(([("x-accel-buffering", "no")], Sse::new(events)))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr).init();
    let (cluster, database, listener) = match &args().skip(1).collect::<Vec<_>>()[..] {
        [] => (
            join_from_env(),
            connect_from_env().await?,
            TcpListener::bind((var("HOST")?, var("PORT")?.parse()?)).await?,
        ),
        [managers, address, store] => {
            let identity = std::env::temp_dir().join(format!("bank-{address}.identity"));
            let cluster = join(managers).address(address).identity_file(identity);
            (cluster, connect(store).await?, TcpListener::bind(address).await?)
        }
        _ => return Err("usage: bank [MANAGERS ADDRESS STORE]".into()),
    };

    let shards = cluster.service("bank").start(()).await?;
    let store = database.start(&shards).await?;
    store.strict_idempotency(true);
    store.serve(Methods::new().method(TRANSFER, transfer).method(DEPOSIT, deposit))?;

    let routes = Router::new()
        .route("/accounts/{key}", get(show))
        .route("/accounts/{key}/transfers", post(send))
        .route("/accounts/{key}/ledger", get(follow));
    let routes = routes.layer(store.layer()).layer(shards.layer()).with_state(store.client());
    Ok(shards.serve_until_signal(listener, routes).await?)
}
