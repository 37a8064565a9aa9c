//! The twin of unit.py. With the arguments `PORT STORE`, it is that of stateless.py.

use axum::extract::{Path, State};
use axum::routing::{get, post};
use axum::{Json, Router, http::StatusCode};
use leasehold_objects::{Client, Error, Kind, Method, MethodResult, Methods, Turn};
use sqlx::{PgPool, postgres::PgPoolOptions};
use tokio::net::TcpListener;

const COUNTERS: Kind<u64> = Kind::new("counter");
const ADD: Method<u64, (), u64> = COUNTERS.method("add");
const SEND: Method<u64, (), u64> = COUNTERS.method("send");
const UPSERT: &str = "INSERT INTO plain VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = plain.n + 1 RETURNING n";
const SELECT: &str = "SELECT n FROM plain WHERE key = $1";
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

async fn by_objects(State(client): State<Client>, Path((_, key, work)): Work) -> Result<Json<u64>, Error> {
    Ok(Json(match &*work {
        "read" => client.at(COUNTERS, &key).read_cached().await?,
        "add" => client.call(ADD, &key, ()).await?,
        _ => client.call(SEND, &key, ()).await?,
    }))
}

async fn by_sql(State(pool): State<PgPool>, Path((_, key, work)): Work) -> Result<Json<i32>, (StatusCode, String)> {
    // `fetch_one` may return before the commit.
    let rows = sqlx::query_scalar(if work == "read" { SELECT } else { UPSERT }).bind(key).fetch_all(&pool).await;
    rows.map(|rows| Json(rows[0])).map_err(|why| (StatusCode::SERVICE_UNAVAILABLE, why.to_string()))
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
    store.serve(Methods::new().method(ADD, add).method(SEND, send))?;
    let routes = Router::new().route(ROUTE, post(by_objects)).with_state(store.client());
    let listener = TcpListener::bind((std::env::var("HOST")?, std::env::var("PORT")?.parse()?)).await?;
    Ok(axum::serve(listener, routes.layer(store.layer()).layer(shards.layer())).await?)
}
