//! Chat rooms over WebSocket. Messages are buffered in memory and archived in PostgreSQL every few seconds.
//!
//! It shows long work in a hand-over: each connection and each shard's loop is started by `Lease::spawn` and ends on
//! `Lease::ending`. Then `on_revoked` saves the rest. A planned move loses no message; a crash loses the buffer.
//!
//! Usage: `rooms MANAGERS ADDRESS DATABASE_URL`. Then connect to `ws://ADDRESS/lobby`.

use axum::extract::{Path, Request, State};
use axum::{Router, body::Body, http::StatusCode, response::Response, response::Result, routing::get};
use futures::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use leasehold_shards::{Entry, Handler, Lease, Lost, Refusal, Shards, WriteError};
use sqlx::{PgPool, Postgres, Row, postgres::PgArguments, query::Query};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, broadcast};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, frame::coding::CloseCode};
use tokio_tungstenite::tungstenite::{self, Message, handshake::server::create_response_with_body};

/// The advisory lock keeps processes that start together from creating the tables at the same time.
const SCHEMA: &str = "SELECT pg_advisory_xact_lock(7470);
    CREATE TABLE IF NOT EXISTS shard_epoch (shard bigint PRIMARY KEY, epoch bigint NOT NULL, writer text NOT NULL);
    CREATE TABLE IF NOT EXISTS message (shard bigint, epoch bigint, writer text, number bigint, room text, body text,
        PRIMARY KEY (shard, epoch, writer, number))";
/// Records this lease as the shard's owner. It changes no row if a later owner is recorded.
const ACQUIRE: &str = "INSERT INTO shard_epoch AS old SELECT $1, $2, $3
    FROM set_config('transaction_isolation', 'read committed', true), pg_advisory_xact_lock(hashtextextended('shard_epoch', $1))
    ON CONFLICT (shard) DO UPDATE SET epoch = $2, writer = $3 WHERE old.epoch < $2 OR (old.epoch = $2 AND old.writer = $3)";
/// Stores messages, given as their numbers $4, rooms $5 and bodies $6, but only if this lease is the recorded owner. It
/// returns the recorded epoch, and whether that is this lease's.
const SAVE: &str = "WITH owner AS (SELECT epoch, epoch = $2 AND writer = $3 AS mine
        FROM pg_advisory_xact_lock_shared(hashtextextended('shard_epoch', $1)), shard_epoch WHERE shard = $1 FOR SHARE OF shard_epoch),
    saved AS (INSERT INTO message SELECT $1, $2, $3, batch.*
        FROM owner, unnest($4::bigint[], $5::text[], $6::text[]) AS batch WHERE mine ON CONFLICT DO NOTHING)
    SELECT epoch, mine FROM owner";
const SAVE_EVERY: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// A client that falls this many of its shard's messages behind is disconnected.
const BACKLOG: usize = 1024;

/// A statement with the lease's shard, epoch and writer as $1, $2 and $3.
fn query(sql: &'static str, lease: &Lease) -> Query<'static, Postgres, PgArguments> {
    sqlx::query(sql).bind(i64::from(lease.shard())).bind(lease.epoch().cast_signed()).bind(lease.writer().to_owned())
}

#[derive(Clone)]
struct Post {
    room: String,
    body: String,
}

/// The rooms of one shard.
struct Chat {
    live: broadcast::Sender<Post>,
    buffer: Mutex<Buffer>,
}

#[derive(Default)]
struct Buffer {
    last_number: i64,
    unsaved: BTreeMap<i64, Post>,
}

impl Chat {
    async fn post(&self, room: &str, body: &str) {
        // PostgreSQL's text cannot hold NUL.
        let post = Post { room: room.to_owned(), body: body.replace('\0', "") };
        let mut buffer = self.buffer.lock().await;
        let number = buffer.last_number + 1;
        buffer.last_number = number;
        buffer.unsaved.insert(number, post.clone());
        self.live.send(post).ok();
    }

    /// Stores the buffered messages. That is safe to abort and to repeat: a message stays in the buffer until it is
    /// stored, and its number keeps it from being stored twice.
    async fn save(&self, lease: &Lease, pool: &PgPool) -> Result<(), WriteError<sqlx::Error>> {
        let batch = self.buffer.lock().await.unsaved.clone();
        let Some(&last) = batch.keys().last() else { return Ok(()) };
        let (numbers, rooms, bodies): (Vec<_>, Vec<_>, Vec<_>) =
            batch.into_iter().map(|(number, post)| (number, post.room, post.body)).collect();

        let owner = lease.write(query(SAVE, lease).bind(numbers).bind(rooms).bind(bodies).fetch_one(pool)).await?;
        if !owner.get::<bool, _>("mine") {
            lease.fenced(owner.get::<i64, _>("epoch").cast_unsigned());
            return Err(WriteError::Over(lease.over().await));
        }

        self.buffer.lock().await.unsaved.retain(|number, _| *number > last);
        Ok(())
    }
}

struct Rooms {
    pool: PgPool,
    has_lost: Arc<AtomicBool>,
}

impl Handler for Rooms {
    type State = Arc<Chat>;

    async fn on_assigned(&self, lease: &Lease) -> Result<Arc<Chat>, Refusal> {
        if query(ACQUIRE, lease).execute(&self.pool).await?.rows_affected() == 0 {
            let owner = query("SELECT epoch FROM shard_epoch WHERE shard = $1", lease).fetch_one(&self.pool).await?;
            return Err(Refusal::fenced(owner.get::<i64, _>("epoch").cast_unsigned()));
        }
        let chat = Arc::new(Chat { live: broadcast::Sender::new(BACKLOG), buffer: Mutex::default() });
        lease.spawn(archive(Arc::clone(&chat), lease.clone(), self.pool.clone()));
        Ok(chat)
    }

    /// All connections and `archive` have ended, so the buffer cannot grow. The retries end with the grace period.
    async fn on_revoked(&self, lease: &Lease, chat: Arc<Chat>) {
        while let Err(WriteError::Failed(error)) = chat.save(lease, &self.pool).await {
            eprintln!("cannot save {lease}: {error}");
            sleep(RETRY_AFTER).await;
        }
    }

    async fn on_lost(&self, lease: &Lease, why: Lost) {
        eprintln!("lost {lease} and its unsaved messages: {why}");
        self.has_lost.store(true, Ordering::Relaxed);
    }
}

/// Saves a shard's messages every few seconds, until the shard begins to leave.
async fn archive(chat: Arc<Chat>, lease: Lease, pool: PgPool) {
    while timeout(SAVE_EVERY, lease.ending()).await.is_err() {
        if let Err(error) = chat.save(&lease, &pool).await {
            eprintln!("cannot save {lease}: {error}");
        }
    }
}

/// Accepts a WebSocket if the room is served here. Otherwise the answer is 421 with the owner, or 503.
async fn accept(State(shards): State<Shards<Rooms>>, Path(room): Path<String>, request: Request) -> Result<Response> {
    if room.contains('\0') {
        return Err((StatusCode::BAD_REQUEST, "a room's name cannot hold NUL\n").into());
    }
    let accepted = create_response_with_body(&request, Body::empty)
        .map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}\n")))?;

    let chat = shards.enter(&room)?;
    chat.lease().clone().spawn(async move {
        if let Ok(connection) = hyper::upgrade::on(request).await {
            drop(talk(chat, &room, connection).await);
        }
    });
    Ok(accepted)
}

/// Serves one connection. If the client ignores the close frame, this is aborted after half the grace period.
async fn talk(chat: Entry<Arc<Chat>>, room: &str, connection: Upgraded) -> tungstenite::Result<()> {
    let mut socket = WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, None).await;
    let mut posts = chat.live.subscribe();
    let mut closing = false;
    loop {
        tokio::select! {
            // The close frame makes the client reconnect to the next owner. What it sends until then is still read.
            () = chat.lease().ending(), if !closing => {
                closing = true;
                socket.close(Some(CloseFrame { code: CloseCode::Restart, reason: "the room is moving".into() })).await?;
            }
            received = socket.next() => match received.transpose()? {
                Some(Message::Text(body)) => chat.post(room, &body).await,
                Some(_) => {}
                None => return Ok(()),
            },
            post = posts.recv(), if !closing => match post {
                Ok(post) if post.room == room => socket.send(Message::text(post.body)).await?,
                Ok(_) => {}
                Err(_) => return Ok(()),
            },
        }
    }
}

/// Serves until `stop` is ready, then hands over.
pub async fn serve(managers: &str, address: &str, database: &str, stop: impl Future) -> Result<(), Box<dyn Error>> {
    let pool = PgPool::connect(database).await?;
    sqlx::raw_sql(SCHEMA).execute(&pool).await?;

    let listener = TcpListener::bind(address).await?;
    let has_lost = Arc::new(AtomicBool::new(false));
    let rooms = Rooms { pool, has_lost: Arc::clone(&has_lost) };
    let shards = leasehold_shards::join(managers).address(address).start(rooms).await?;

    // No `key_from`: with it, the layer would close the sockets itself, and wait only a second for the last messages.
    let routes = Router::new().route("/{*room}", get(accept)).layer(shards.layer()).with_state(shards.clone());
    shards.serve_until(listener, routes, stop).await?;
    if has_lost.load(Ordering::Relaxed) { Err("a shard was lost with its unsaved messages".into()) } else { Ok(()) }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, managers, address, database] = &arguments[..] else {
        return Err("usage: rooms MANAGERS ADDRESS DATABASE_URL".into());
    };
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = async {
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
    };
    serve(managers, address, database, stop).await
}
