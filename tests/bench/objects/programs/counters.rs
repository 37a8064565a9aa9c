//! The twin of unit.py. With the arguments `PORT STORE`, it is that of stateless.py.

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router, http::StatusCode};
use leasehold_objects::{Client, Error, Kind, Method, MethodResult, Methods, Turn};
use sqlx::{PgPool, postgres::PgPoolOptions};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;

const COUNTERS: Kind<u64> = Kind::new("counter");
const ADD: Method<u64, (), u64> = COUNTERS.method("add");
const SEND: Method<u64, (), u64> = COUNTERS.method("send");
const SLOW: Method<u64, (), u64> = COUNTERS.method("slow");
const SLOW_WAIT: Duration = Duration::from_millis(200);
const UPSERT: &str = "INSERT INTO plain VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = plain.n + 1 RETURNING n";
const SELECT: &str = "SELECT n FROM plain WHERE key = $1";
const LOCK: &str = "SELECT n FROM plain WHERE key = $1 FOR UPDATE";
const UPDATE: &str = "UPDATE plain SET n = $2 WHERE key = $1";
const ROUTE: &str = "/{way}/{key}/{work}";

type Work = Path<(String, String, String)>;

fn add(counter: &mut Turn<u64>) -> MethodResult<u64> {
    counter.state += 1;
    Ok(counter.state)
}

fn send(counter: &mut Turn<u64>) -> MethodResult<u64> {
    counter.send(ADD, &format!("to-{}", counter.key()), ())?;
    add(counter)
}

async fn slow(counter: &mut Turn<u64>) -> MethodResult<u64> {
    sleep(SLOW_WAIT).await;
    add(counter)
}

async fn by_objects(State(client): State<Client>, Path((_, key, work)): Work) -> Result<Json<u64>, Error> {
    Ok(Json(match &*work {
        "read" => client.at(COUNTERS, &key).read_cached().await?,
        "add" => client.call(ADD, &key, ()).await?,
        "slow" => client.call(SLOW, &key, ()).await?,
        _ => client.call(SEND, &key, ()).await?,
    }))
}

async fn query(pool: &PgPool, statement: &'static str, key: &str) -> sqlx::Result<i32> {
    // `fetch_one` may return before the commit.
    let rows: Vec<i32> = sqlx::query_scalar(statement).bind(key).fetch_all(pool).await?;
    Ok(rows[0])
}

async fn transact(pool: &PgPool, key: &str) -> sqlx::Result<i32> {
    let mut transaction = pool.begin().await?;
    let count: i32 = sqlx::query_scalar(LOCK).bind(key).fetch_one(&mut *transaction).await?;
    sqlx::query(UPDATE).bind(key).bind(count + 1).execute(&mut *transaction).await?;
    transaction.commit().await?;
    Ok(count + 1)
}

async fn by_sql(State(pool): State<PgPool>, Path((_, key, work)): Work) -> Result<Json<i32>, (StatusCode, String)> {
    if work == "slow" {
        sleep(SLOW_WAIT).await;
    }
    let count = match &*work {
        // A caller that leaves during `begin` would return an open transaction to the pool.
        "transact" => tokio::spawn(async move { transact(&pool, &key).await }).await.expect("it does not panic"),
        "read" => query(&pool, SELECT, &key).await,
        _ => query(&pool, UPSERT, &key).await,
    };
    count.map(Json).map_err(|why| (StatusCode::SERVICE_UNAVAILABLE, why.to_string()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    if let [_, port, store] = &Vec::from_iter(std::env::args())[..] {
        let pool = PgPoolOptions::new().max_connections(16).test_before_acquire(false).connect(store).await?;
        let routes = Router::new().route(ROUTE, post(by_sql)).route("/ready", get(())).with_state(pool);
        return Ok(axum::serve(TcpListener::bind(("127.0.0.1", port.parse()?)).await?, routes).await?);
    }
    let database = leasehold_objects::connect_from_env().await?;
    let shards = leasehold_shards::join_from_env().start(()).await?;
    let store = database.start(&shards).await?;
    store.serve(Methods::new().method(ADD, add).method(SEND, send).async_method(SLOW, slow))?;
    let routes = Router::new().route(ROUTE, post(by_objects)).with_state(store.client());
    let listener = TcpListener::bind((std::env::var("HOST")?, std::env::var("PORT")?.parse()?)).await?;
    Ok(axum::serve(listener, routes.layer(store.layer()).layer(shards.layer())).await?)
}
