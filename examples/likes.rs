//! Likes of posts: read from memory, written to PostgreSQL. A shard is loaded while its owner still serves it, so a move
//! costs callers only the time to catch up.
//!
//! Usage: `likes MANAGERS ADDRESS DATABASE_URL`. Then `PUT /likes/post-7/alice`, `GET /likes/post-7` and `GET /settled`.
//! `LIKES_LOAD_MS=2000` makes loading a shard as slow as that of a large one.

use axum::extract::{Path, State};
use axum::{Json, Router, http::StatusCode, response::Result, routing::get, routing::put};
use leasehold_shards::{Entry, Handler, Lease, Lost, Refusal, Shards};
use sqlx::{PgPool, Postgres, Row, postgres::PgArguments, query::Query};
use std::{collections::BTreeSet, collections::HashMap, error::Error, time::Duration};
use tokio::{sync::Mutex, time::timeout};

/// The advisory lock keeps processes that start together from creating the tables at the same time.
const SCHEMA: &str = "SELECT pg_advisory_xact_lock(7470);
    CREATE TABLE IF NOT EXISTS like_cluster (shard_count int NOT NULL, one bool PRIMARY KEY DEFAULT true);
    CREATE TABLE IF NOT EXISTS like_shard (shard bigint PRIMARY KEY, epoch bigint NOT NULL, writer text NOT NULL,
        position bigint NOT NULL DEFAULT 0);
    CREATE TABLE IF NOT EXISTS like_log (shard bigint, position bigint, epoch bigint, writer text, post text, fan text,
        PRIMARY KEY (shard, position))";
/// Records the shard count, $1, at the first start. It changes no row if another count is recorded.
const COUNT: &str = "INSERT INTO like_cluster AS old VALUES ($1) ON CONFLICT (one) DO UPDATE SET one = true
    WHERE old.shard_count = $1";
/// Records this lease as the shard's owner, and returns the last position of its log. It returns no row if a later
/// owner is recorded.
const ACQUIRE: &str =
    "INSERT INTO like_shard AS old VALUES ($1, $2, $3) ON CONFLICT (shard) DO UPDATE SET epoch = $2, writer = $3
    WHERE old.epoch < $2 OR (old.epoch = $2 AND old.writer = $3) RETURNING position";
/// Appends the like of the post $5 by the fan $6 at the position $4, but only if this lease is the recorded owner.
///
/// The shard's row admits writes only in the order of their positions. With a sequence or a timestamp, a lower number
/// could commit later, and catching up would skip it.
const ADD: &str = "WITH next AS (UPDATE like_shard SET position = $4
        WHERE shard = $1 AND epoch = $2 AND writer = $3 AND position < $4 RETURNING position)
    INSERT INTO like_log SELECT $1, position, $2, $3, $5, $6 FROM next";
/// Marks the position $4 as used, so that `ADD` refuses a late write there. It waits for a write that is committing.
const CLOSE: &str =
    "UPDATE like_shard SET position = greatest(position, $4) WHERE shard = $1 AND epoch = $2 AND writer = $3";
const READ: &str = "SELECT position, post, fan FROM like_log WHERE shard = $1 AND position > $2 ORDER BY position";
const DATABASE_TIMEOUT: Duration = Duration::from_secs(10);

/// A statement with the lease's shard, epoch and writer as $1, $2 and $3.
fn query(sql: &'static str, lease: &Lease) -> Query<'static, Postgres, PgArguments> {
    sqlx::query(sql).bind(i64::from(lease.shard())).bind(lease.epoch().cast_signed()).bind(lease.writer().to_owned())
}

#[derive(Default)]
struct Posts {
    fans: HashMap<String, BTreeSet<String>>,
    /// How far the log has been read.
    position: i64,
    /// The position of the last write.
    last_sent: i64,
    /// Whether that write has got no answer. It may have landed, or may still land.
    is_unknown: bool,
}

struct Likes {
    pool: PgPool,
    load_time: Duration,
}

impl Likes {
    async fn catch_up(&self, shard: u32, posts: &mut Posts) -> sqlx::Result<()> {
        for row in sqlx::query(READ).bind(i64::from(shard)).bind(posts.position).fetch_all(&self.pool).await? {
            posts.fans.entry(row.get("post")).or_default().insert(row.get("fan"));
            posts.position = row.get("position");
        }
        Ok(())
    }

    async fn add(&self, lease: &Lease, posts: &mut Posts, post: String, fan: String) -> Result<()> {
        self.resolve(lease, posts).await?;

        // If the write fails or the caller leaves, its outcome stays unknown until the next `resolve`.
        posts.last_sent += 1;
        posts.is_unknown = true;
        self.write(lease, query(ADD, lease).bind(posts.last_sent).bind(&post).bind(&fan)).await?;

        posts.fans.entry(post).or_default().insert(fan);
        posts.position = posts.last_sent;
        posts.is_unknown = false;
        Ok(())
    }

    /// Finds out what became of an unknown write. Reading alone would miss one that lands late.
    async fn resolve(&self, lease: &Lease, posts: &mut Posts) -> Result<()> {
        if posts.is_unknown {
            self.write(lease, query(CLOSE, lease).bind(posts.last_sent)).await?;
            self.catch_up(lease.shard(), posts).await.map_err(failed)?;
            posts.is_unknown = false;
        }
        Ok(())
    }

    async fn write(&self, lease: &Lease, statement: Query<'_, Postgres, PgArguments>) -> Result<()> {
        if lease.write(statement.execute(&self.pool)).await.map_err(failed)?.rows_affected() == 0 {
            lease.fenced(self.recorded_epoch(lease).await.map_err(failed)?);
            return Err((StatusCode::SERVICE_UNAVAILABLE, "the post has a new owner; try again\n").into());
        }
        Ok(())
    }

    async fn recorded_epoch(&self, lease: &Lease) -> sqlx::Result<u64> {
        let row = query("SELECT epoch FROM like_shard WHERE shard = $1", lease).fetch_one(&self.pool).await?;
        Ok(row.get::<i64, _>("epoch").cast_unsigned())
    }
}

impl Handler for Likes {
    type State = Mutex<Posts>;

    async fn on_assigned(&self, lease: &Lease) -> Result<Self::State, Refusal> {
        self.on_promoted(lease, self.on_prepare(lease.shard()).await?).await
    }

    async fn on_prepare(&self, shard: u32) -> Result<Self::State, Refusal> {
        tokio::time::sleep(self.load_time).await;
        let mut posts = Posts::default();
        self.catch_up(shard, &mut posts).await?;
        Ok(Mutex::new(posts))
    }

    async fn on_promoted(&self, lease: &Lease, mut posts: Self::State) -> Result<Self::State, Refusal> {
        // Acquire first: until then the last owner may still write.
        let Some(acquired) = query(ACQUIRE, lease).fetch_optional(&self.pool).await? else {
            return Err(Refusal::fenced(self.recorded_epoch(lease).await?));
        };
        posts.get_mut().last_sent = acquired.get("position");
        self.catch_up(lease.shard(), posts.get_mut()).await?;
        Ok(posts)
    }

    async fn on_lost(&self, lease: &Lease, why: Lost) {
        println!("lost {lease}: {why}");
    }
}

fn failed(error: impl Error) -> (StatusCode, String) {
    (StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
}

async fn show(
    entry: Entry<Mutex<Posts>>,
    State(shards): State<Shards<Likes>>,
    Path(post): Path<String>,
) -> Result<Json<BTreeSet<String>>> {
    let show = async {
        let mut posts = entry.lock().await;
        shards.handler().resolve(entry.lease(), &mut posts).await?;
        Ok(Json(posts.fans.get(&post).cloned().unwrap_or_default()))
    };
    timeout(DATABASE_TIMEOUT, show).await.map_err(failed)?
}

/// Liking twice is harmless, so a caller that gets no 200 may repeat the call.
async fn add(
    entry: Entry<Mutex<Posts>>,
    State(shards): State<Shards<Likes>>,
    Path((post, fan)): Path<(String, String)>,
) -> Result<String> {
    let add = async { shards.handler().add(entry.lease(), &mut *entry.lock().await, post, fan).await };
    timeout(DATABASE_TIMEOUT, add).await.map_err(failed)??;
    Ok(format!("stored in {}\n", entry.lease()))
}

/// A rollout waits until this answers 200 before it stops the next process.
async fn settled(State(shards): State<Shards<Likes>>) -> StatusCode {
    if shards.settled() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, managers, address, database] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: likes MANAGERS ADDRESS DATABASE_URL".into());
    };
    let load_ms = std::env::var("LIKES_LOAD_MS").map_or(Ok(0), |text| text.parse());
    let load_time = Duration::from_millis(load_ms.map_err(|error| format!("LIKES_LOAD_MS: {error}"))?);

    let pool = PgPool::connect(database).await?;
    sqlx::raw_sql(SCHEMA).execute(&pool).await?;

    let listener = tokio::net::TcpListener::bind(address).await?;
    let mut builder = leasehold_shards::join(managers).address(address).service("likes");
    // Rows are stored by shard, so another shard count would not find them. The first start records the count.
    if let Some(count) = sqlx::query_scalar("SELECT shard_count FROM like_cluster").fetch_optional(&pool).await? {
        builder = builder.shard_count(i32::cast_unsigned(count));
    }
    let shards = builder.start(Likes { pool: pool.clone(), load_time }).await?;
    if sqlx::query(COUNT).bind(shards.shard_count().cast_signed()).execute(&pool).await?.rows_affected() == 0 {
        return Err("the database belongs to a cluster with another shard count".into());
    }

    let routes = Router::new().route("/likes/{post}", get(show)).route("/likes/{post}/{fan}", put(add));
    // The layer makes a hand-over wait for the call. If the shard is not served here, it answers 421 or 503.
    let routes = routes.route("/settled", get(settled)).layer(shards.layer().key_from("path:/likes/{key}")?);
    Ok(shards.serve_until_signal(listener, routes.with_state(shards.clone())).await?)
}
