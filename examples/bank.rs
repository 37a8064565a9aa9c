//! Transfers money between accounts by an outbox. The Python and TypeScript banks can join the same cluster.
//!
//! Usage: `bank MANAGERS ADDRESS STORE GATEWAY`, with a gateway that finds keys at `path:/accounts/{key}`. Then
//! `POST /accounts/alice/transfers` with an `Idempotency-Key` and `{"to":"bob","amount":5}`, and `GET /accounts/bob`.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, Request, StatusCode, header::CONTENT_TYPE};
use axum::{Json, Router, body::Body, response::Result, routing::get, routing::post};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use leasehold_objects::{Error, Objects};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{collections::BTreeMap, num::NonZeroU32, time::Duration};
use tokio::signal::{ctrl_c, unix::SignalKind, unix::signal};

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

type Accounts = Objects<Account>;
type AnyError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Serialize, Deserialize)]
struct Account {
    balance: u64,
    /// The number of its last message.
    sent: u64,
    outbox: Vec<Message>,
    /// The number of the last message from each sender.
    received: BTreeMap<String, u64>,
}

impl Default for Account {
    fn default() -> Self {
        Self { balance: 1000, sent: 0, outbox: Vec::new(), received: BTreeMap::new() }
    }
}

#[derive(Serialize, Deserialize)]
struct Message {
    number: u64,
    to: String,
    amount: NonZeroU32,
}

#[derive(Deserialize)]
struct Transfer {
    to: String,
    amount: NonZeroU32,
}

#[derive(Serialize, Deserialize)]
struct Deposit {
    from: String,
    number: u64,
    amount: NonZeroU32,
}

/// The money leaves the balance and enters the outbox in one commit.
async fn transfer(
    State(accounts): State<Accounts>,
    Path(key): Path<String>,
    headers: HeaderMap,
    Json(Transfer { to, amount }): Json<Transfer>,
) -> Result<Json<Value>> {
    let request = headers.get("idempotency-key").and_then(|it| it.to_str().ok());
    let request = request.ok_or((StatusCode::BAD_REQUEST, "Idempotency-Key: it is missing\n"))?;
    if !(1..=64).contains(&to.len()) || !to.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it)) {
        return Err((StatusCode::BAD_REQUEST, "to: expected 1 to 64 letters, digits, - or _\n").into());
    }
    let turn = accounts.once(&key, request, async |account| {
        let Some(balance) = account.state.balance.checked_sub(amount.get().into()) else {
            return Ok(json!({ "accepted": false }));
        };
        let number = account.state.sent + 1;
        (account.state.balance, account.state.sent) = (balance, number);
        account.state.outbox.push(Message { number, to, amount });
        account.set_alarm(accounts.now());
        Ok::<_, Error>(json!({ "accepted": true, "number": number }))
    });
    Ok(Json(turn.await?))
}

/// Sends the outbox in order. After a failure or a crash, the alarm runs again.
async fn deliver(
    accounts: Accounts,
    key: String,
    (client, gateway): (Client<HttpConnector, Body>, String),
) -> Result<(), AnyError> {
    let mut delivered = 0;
    for Message { number, to, amount } in accounts.read(&key).await?.outbox {
        let body = serde_json::to_string(&Deposit { from: key.clone(), number, amount })?;
        let request = Request::post(format!("http://{gateway}/accounts/{to}/deposits"));
        let request = request.header(CONTENT_TYPE, "application/json").body(body.into())?;
        let status = tokio::time::timeout(DELIVERY_TIMEOUT, client.request(request)).await??.status();
        if !status.is_success() {
            return Err(format!("the deposit to {to} got {status}").into());
        }
        delivered = number;
    }
    let turn = accounts.open(&key, async |account| {
        account.state.outbox.retain(|message| message.number > delivered);
        Ok(())
    });
    turn.await
}

/// A message may come twice.
async fn deposit(
    State(accounts): State<Accounts>,
    Path(key): Path<String>,
    Json(deposit): Json<Deposit>,
) -> Result<(), Error> {
    let turn = accounts.open(&key, async |account| {
        if deposit.number > account.state.received.get(&deposit.from).copied().unwrap_or(0) {
            account.state.balance += u64::from(deposit.amount.get());
            account.state.received.insert(deposit.from, deposit.number);
        }
        Ok(())
    });
    turn.await
}

async fn show(State(accounts): State<Accounts>, Path(key): Path<String>) -> Result<Json<Account>, Error> {
    accounts.read(&key).await.map(Json)
}

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let [_, managers, address, store, gateway] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: bank MANAGERS ADDRESS STORE GATEWAY".into());
    };
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr).init();
    let listener = tokio::net::TcpListener::bind(address).await?;
    let database = leasehold_objects::connect(store).await?;
    let identity = std::env::temp_dir().join(format!("bank-{address}.identity"));
    let shards =
        leasehold_shards::join(managers).address(address).service("bank").identity_file(identity).start(()).await?;
    let accounts: Accounts = database.start(&shards).await?.objects("account")?;
    let gateway = (Client::builder(hyper_util::rt::TokioExecutor::new()).build_http(), gateway.clone());
    accounts.on_alarm(256, move |accounts, key| deliver(accounts, key, gateway.clone()))?;
    let routes = Router::new()
        .route("/accounts/{key}", get(show))
        .route("/accounts/{key}/transfers", post(transfer))
        .route("/accounts/{key}/deposits", post(deposit));
    tokio::spawn(axum::serve(listener, routes.layer(shards.layer()).with_state(accounts)).into_future());
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async {
        tokio::select! { _ = terminate.recv() => {}, _ = ctrl_c() => {} }
    };
    Ok(shards.run_until(stop).await?)
}
