//! Shopping carts: read from memory, written to PostgreSQL, fenced by the table `shard_epoch`.
//!
//! Usage: `carts MANAGERS ADDRESS DATABASE_URL`. Then `PUT /carts/alice/milk` and `GET /carts/alice`.

use axum::extract::{Path, State};
use axum::{Json, Router, http::StatusCode, response::Result, routing::get, routing::put};
use leasehold_shards::{Entry, Handler, Lease, Lost, Refusal};
use sqlx::{PgPool, Postgres, Row, postgres::PgArguments, query::Query};
use std::{collections::BTreeSet, collections::HashMap, error::Error};
use tokio::{signal::unix::SignalKind, signal::unix::signal, sync::Mutex};

const SCHEMA: &str = "SELECT pg_advisory_xact_lock(7470);
    CREATE TABLE IF NOT EXISTS cluster (shard_count int NOT NULL, one bool PRIMARY KEY DEFAULT true);
    CREATE TABLE IF NOT EXISTS shard_epoch (shard bigint PRIMARY KEY, epoch bigint NOT NULL, writer text NOT NULL);
    CREATE TABLE IF NOT EXISTS cart_item (id bigserial, shard bigint, epoch bigint, writer text, cart text, item text,
        PRIMARY KEY (shard, cart, item))";
/// Records the shard count, $1, at the first start. It changes no row if another count is recorded.
const COUNT: &str = "INSERT INTO cluster AS old VALUES ($1) ON CONFLICT (one) DO UPDATE SET one = true
    WHERE old.shard_count = $1";
/// Records this lease as the shard's owner. It changes no row if a later owner is recorded.
const ACQUIRE: &str = "INSERT INTO shard_epoch AS old SELECT $1, $2, $3
    FROM set_config('transaction_isolation', 'read committed', true),
        pg_advisory_xact_lock(hashtextextended('shard_epoch', $1))
    ON CONFLICT (shard) DO UPDATE SET epoch = $2, writer = $3
    WHERE old.epoch < $2 OR (old.epoch = $2 AND old.writer = $3)";
/// Adds the item $5 to the cart $4 if this lease is the recorded owner. `mine` says whether it is.
const ADD: &str = "WITH owner AS (SELECT epoch, epoch = $2 AND writer = $3 AS mine
        FROM pg_advisory_xact_lock_shared(hashtextextended('shard_epoch', $1)), shard_epoch
        WHERE shard = $1 FOR SHARE OF shard_epoch),
    added AS (INSERT INTO cart_item (shard, epoch, writer, cart, item)
        SELECT $1, $2, $3, $4, $5 FROM owner WHERE mine ON CONFLICT DO NOTHING) SELECT epoch, mine FROM owner";

/// A statement with the lease's shard, epoch and writer as $1, $2 and $3.
fn query(sql: &'static str, lease: &Lease) -> Query<'static, Postgres, PgArguments> {
    sqlx::query(sql).bind(i64::from(lease.shard())).bind(lease.epoch().cast_signed()).bind(lease.writer().to_owned())
}

struct Carts(PgPool);
type Shard = Mutex<HashMap<String, BTreeSet<String>>>;

impl Handler for Carts {
    type State = Shard;

    async fn on_assigned(&self, lease: &Lease) -> Result<Self::State, Refusal> {
        // Acquire before loading: from here on the database refuses every earlier owner.
        if query(ACQUIRE, lease).execute(&self.0).await?.rows_affected() == 0 {
            let owner = query("SELECT epoch FROM shard_epoch WHERE shard = $1", lease).fetch_one(&self.0).await?;
            return Err(Refusal::fenced(owner.get::<i64, _>("epoch").cast_unsigned()));
        }

        let mut carts = HashMap::<String, BTreeSet<String>>::new();
        for row in query("SELECT cart, item FROM cart_item WHERE shard = $1", lease).fetch_all(&self.0).await? {
            carts.entry(row.get("cart")).or_default().insert(row.get("item"));
        }
        println!("loaded {lease}");
        Ok(Mutex::new(carts))
    }

    async fn on_revoked(&self, lease: &Lease, _: Self::State) {
        println!("handed over {lease}");
    }

    async fn on_lost(&self, lease: &Lease, why: Lost) {
        println!("lost {lease}: {why}");
    }
}

async fn show(carts: Entry<Shard>, Path(cart): Path<String>) -> Json<BTreeSet<String>> {
    Json(carts.lock().await.get(&cart).cloned().unwrap_or_default())
}

/// Adding twice is harmless. A caller that gets no 200 repeats the call, which also brings memory up to date.
async fn add(carts: Entry<Shard>, pool: State<PgPool>, Path((cart, item)): Path<(String, String)>) -> Result<String> {
    let lease = carts.lease();
    let write = query(ADD, lease).bind(&cart).bind(&item).fetch_one(&*pool);
    let owner = lease.write(write).await.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    if !owner.get::<bool, _>("mine") {
        lease.fenced(owner.get::<i64, _>("epoch").cast_unsigned());
        return Err((StatusCode::SERVICE_UNAVAILABLE, "the cart has a new owner; try again\n").into());
    }
    carts.lock().await.entry(cart).or_default().insert(item);
    Ok(format!("stored in {lease}\n"))
}

/// Serves until `stop` is ready, then hands over.
pub async fn serve(managers: &str, address: &str, database: &str, stop: impl Future) -> Result<(), Box<dyn Error>> {
    let pool = PgPool::connect(database).await?;
    sqlx::raw_sql(SCHEMA).execute(&pool).await?;

    let listener = tokio::net::TcpListener::bind(address).await?;
    let mut builder = leasehold_shards::join(managers).address(address);
    // Rows are stored by shard, so another shard count would not find them. The first start records the count.
    if let Some(count) = sqlx::query_scalar("SELECT shard_count FROM cluster").fetch_optional(&pool).await? {
        builder = builder.shard_count(i32::cast_unsigned(count));
    }
    let shards = builder.start(Carts(pool.clone())).await?;
    if sqlx::query(COUNT).bind(shards.shard_count().cast_signed()).execute(&pool).await?.rows_affected() == 0 {
        return Err("the database belongs to a cluster with another shard count".into());
    }

    let routes = Router::new().route("/carts/{cart}", get(show)).route("/carts/{cart}/{item}", put(add));
    // The layer makes a hand-over wait for the call. If the shard is not served here, it answers 421 or 503.
    let routes = routes.layer(shards.layer().key_from("path:/carts/{key}")?);
    Ok(shards.serve_until(listener, routes.with_state(pool), stop).await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, managers, address, database] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: carts MANAGERS ADDRESS DATABASE_URL".into());
    };
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = async {
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
    };
    serve(managers, address, database, stop).await
}
