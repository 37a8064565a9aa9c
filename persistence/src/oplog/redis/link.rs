//! A *link*: one connection to Redis that keeps its calls in order, and is replaced when it is lost.
//!
//! A script that was sent on a lost connection may still run. So before a link uses a new connection, it ends the old
//! one at the server. This module also classifies failures by whether the call may have been carried out.

use super::Settings;
use super::server::{self, Unfit};
use super::trust;
use super::values::{Answer, corrupt};
use crate::oplog::{Error, Warning};
use leasehold_credentials::Reread;
use leasehold_model::AgentId;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, ErrorKind, FromRedisValue, RedisError, ScriptInvocation,
    ServerErrorKind,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// Where the store is, for one cluster.
pub(super) struct Place {
    pub client: Reread<Client>,
    pub settings: Settings,
    /// Names the store in errors; without a password.
    pub name: String,
    /// The key of the layout's version.
    pub schema: String,
    /// Whether a server that does not sync each write may be used.
    pub allows_unsynced: bool,
}

impl Place {
    pub fn at_oplog(&self, agent: &AgentId) -> String {
        format!("{}: oplog {:?}", self.name, agent.as_str())
    }

    /// The error for a failure to connect, with a hint if the URL's scheme may be wrong.
    pub fn unopened(&self, error: &RedisError) -> Error {
        let encrypted = matches!(self.client.last().get_connection_info().addr(), ConnectionAddr::TcpTls { .. });
        let hint = if encrypted && error.is_timeout() {
            "; if the server speaks no TLS there, write redis://"
        } else if !encrypted && error.is_connection_dropped() && !error.is_connection_refusal() {
            "; if the server speaks TLS there, write rediss://"
        } else {
            ""
        };
        let message = format!("{}: {}{hint}", self.name, describe(error));
        if is_misconfiguration(error) { Error::Invalid(message) } else { Error::Unavailable(message) }
    }
}

/// A link's connection, and what is needed to end it after it is lost.
#[derive(Default)]
struct State {
    connection: Option<MultiplexedConnection>,
    /// The `CLIENT ID` of the present or last connection, and the `run_id` of the server that gave it.
    known: Option<(i64, String)>,
    /// The number of the present or last connection, from 1.
    generation: u64,
}

/// A connection to Redis that is replaced when it is lost.
pub(super) struct Link {
    place: Arc<Place>,
    state: Mutex<State>,
    /// The generation of a connection that must be replaced because it stayed silent, or 0 (see [`Waiting`]).
    silent_generation: AtomicU64,
}

/// Exists while a call waits for its answer. It detects a dead connection even if every caller gives up before
/// [`Settings::silence`] has passed.
///
/// If this is dropped [unanswered](Self::answered) after at least a quarter of that time, the connection is marked for
/// replacement. Without this, callers with short deadlines would never reach the timeout, and a connection that drops
/// all packets would never be replaced.
struct Waiting<'a> {
    link: &'a Link,
    generation: u64,
    since: Instant,
}

impl Waiting<'_> {
    fn answered(self) {
        std::mem::forget(self);
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.since.elapsed() >= self.link.place.settings.silence / 4 {
            self.link.silent_generation.store(self.generation, Ordering::Release);
        }
    }
}

/// Whether a call reads or writes. If the answer to a write is lost, the outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Reads,
    Writes,
}

impl Link {
    pub fn new(place: Arc<Place>) -> Self {
        Self { place, state: Mutex::default(), silent_generation: AtomicU64::new(0) }
    }

    /// Connects, and returns the warnings about the server's settings.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the server or the settings must be changed. Otherwise [`Error::Unavailable`].
    pub async fn open(&self) -> Result<Vec<Warning>, Error> {
        let mut state = self.state.lock().await;
        let found = self.connect(&mut state).await;
        found.map_err(|unfit| match unfit {
            Unfit::Never(why) => Error::Invalid(format!("{}: {why}", self.place.name)),
            Unfit::Failed(error) => self.place.unopened(&error),
            unfit @ Unfit::NotNow(_) => self.unfit(unfit),
        })
    }

    fn unfit(&self, unfit: Unfit) -> Error {
        match unfit {
            Unfit::Failed(error) => Error::Unavailable(format!("{}: {}", self.place.name, describe(&error))),
            Unfit::Never(why) | Unfit::NotNow(why) => Error::Unavailable(format!("{}: {why}", self.place.name)),
        }
    }

    /// Makes a new connection, and inspects the server, which may be another one than before.
    ///
    /// It also ends the previous connection at the server. After that, each of its calls has either run or never will.
    async fn connect(&self, state: &mut State) -> Result<Vec<Warning>, Unfit> {
        let limit = self.place.settings.connect_timeout;
        let config = AsyncConnectionConfig::new().set_connection_timeout(Some(limit)).set_response_timeout(Some(limit));
        let client = self.place.client.fresh().await;
        let mut fresh = client.get_multiplexed_async_connection_with_config(&config).await?;
        let number = Cmd::new().arg("CLIENT").arg("ID").query_async::<i64>(&mut fresh).await?;
        let (run, warnings) = server::inspect(&mut fresh, self.place.allows_unsynced).await?;

        // A restarted server has none of our calls under way, and may have given the old id to another client.
        if let Some((last, _)) = state.known.as_ref().filter(|(_, of)| *of == run) {
            let ended = Cmd::new().arg("CLIENT").arg("KILL").arg("ID").arg(*last).query_async::<i64>(&mut fresh).await;
            if let Err(error) = ended {
                // We may lack the permission to kill the old connection. A delayed write on it can then still run, and
                // only the check of its expected index keeps it from landing after a newer write.
                tracing::warn!(place = self.place.name, %error, "a lost connection could not be ended at the server");
            }
        }

        server::schema(&mut fresh, &self.place.schema).await?;
        // This is only a backstop, because `waited` gives each call its own deadline.
        fresh.set_response_timeout(self.place.settings.silence.saturating_mul(2));
        *state = State { connection: Some(fresh), known: Some((number, run)), generation: state.generation + 1 };
        Ok(warnings)
    }

    async fn connection(&self) -> Result<(MultiplexedConnection, u64), Error> {
        let mut state = self.state.lock().await;
        if self.silent_generation.load(Ordering::Acquire) == state.generation {
            state.connection = None;
        }
        if state.connection.is_none() {
            self.connect(&mut state).await.map_err(|unfit| self.unfit(unfit))?;
        }
        let generation = state.generation;
        let connection = state.connection.clone();
        connection
            .map(|connection| (connection, generation))
            .ok_or_else(|| Error::Unavailable(format!("{}: not connected", self.place.name)))
    }

    /// Drops the connection of `generation`, unless it was replaced already.
    async fn lost(&self, generation: u64) {
        let mut state = self.state.lock().await;
        if state.generation == generation {
            state.connection = None;
        }
    }

    /// Runs a script. `at` names its subject in errors.
    pub async fn call(&self, effect: Effect, script: &ScriptInvocation<'_>, at: &str) -> Result<Answer, Error> {
        self.ask(script).await.map_err(|failure| failure.to_error(effect, at))
    }

    /// Runs a script, and decodes its answer as `T`.
    pub async fn ask<T: FromRedisValue>(&self, script: &ScriptInvocation<'_>) -> Result<T, Failure> {
        let (mut connection, generation) = self.connection().await.map_err(Failure::NotSent)?;
        let asked = self.waited(generation, script.invoke_async::<T>(&mut connection)).await;
        self.outcome(asked, generation).await
    }

    /// Runs a command that reads.
    pub async fn read<T: FromRedisValue>(&self, command: &Cmd, at: &str) -> Result<T, Error> {
        let (mut connection, generation) = self.connection().await?;
        let asked = self.waited(generation, command.query_async::<T>(&mut connection)).await;
        self.outcome(asked, generation).await.map_err(|failure| failure.to_error(Effect::Reads, at))
    }

    /// Waits for the answer to `asked`. The outer `Err` means that no answer came in time.
    async fn waited<T>(
        &self,
        generation: u64,
        asked: impl Future<Output = Result<T, RedisError>>,
    ) -> Result<Result<T, RedisError>, String> {
        let limit = self.place.settings.silence;
        let waiting = Waiting { link: self, generation, since: Instant::now() };
        let answer = timeout(limit, asked).await.map_err(|_| format!("no answer within {limit:?}"));
        waiting.answered();
        answer
    }

    /// Classifies the result of [`Self::waited`], and drops the connection if it cannot be used any more.
    async fn outcome<T>(&self, asked: Result<Result<T, RedisError>, String>, generation: u64) -> Result<T, Failure> {
        let (why, answered) = match asked {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => match meaning(&error) {
                Meaning::Refused => return Err(Failure::Refused(error.to_string())),
                Meaning::Demoted => {
                    self.lost(generation).await;
                    return Err(Failure::Refused(error.to_string()));
                }
                Meaning::Corrupt => return Err(Failure::Corrupt(error.to_string())),
                Meaning::Lost => (error.to_string(), true),
            },
            Err(silence) => (silence, false),
        };
        self.lost(generation).await;
        tracing::debug!(place = self.place.name, why, answered, "a connection to Redis is given up");
        Err(Failure::Lost(why))
    }
}

/// Why a call has no answer.
pub(super) enum Failure {
    /// The call was not sent.
    NotSent(Error),
    /// The server refused it before its first write.
    Refused(String),
    /// The stored data is invalid.
    Corrupt(String),
    /// The call may have been carried out.
    Lost(String),
}

impl Failure {
    /// Adjusts the failure of a script that wrote many oplogs. A `Corrupt` failure does not show which oplog is
    /// corrupt, or which were written. So it becomes `Lost`: the outcome is unknown for all of them.
    pub fn of_many(self) -> Self {
        match self {
            Self::Corrupt(why) => Self::Lost(why),
            Self::NotSent(_) | Self::Refused(_) | Self::Lost(_) => self,
        }
    }

    /// The error for the caller. `at` names the call's subject.
    pub fn to_error(&self, effect: Effect, at: &str) -> Error {
        match (self, effect) {
            (Self::NotSent(error), _) => error.clone(),
            (Self::Corrupt(why), _) => corrupt(at, why),
            (Self::Refused(why), _) | (Self::Lost(why), Effect::Reads) => Error::Unavailable(format!("{at}: {why}")),
            (Self::Lost(why), Effect::Writes) => Error::Unknown(format!("{at}: {why}")),
        }
    }
}

/// Whether `error` comes from wrong credentials, settings or certificates, so that a retry would not help.
fn is_misconfiguration(error: &RedisError) -> bool {
    matches!(error.kind(), ErrorKind::AuthenticationFailed | ErrorKind::InvalidClientConfig)
        || matches!(error.code(), Some("NOAUTH" | "WRONGPASS" | "NOPERM"))
        || trust::refusal(error).is_some()
}

/// The text for a failure to connect, with advice if TLS is the cause.
fn describe(error: &RedisError) -> String {
    trust::refusal(error).unwrap_or_else(|| error.to_string())
}

enum Meaning {
    /// The server refused the script before its first write.
    Refused,
    /// The server refused the script because it has become a replica. A new connection may reach the new primary.
    Demoted,
    /// The stored data is invalid.
    Corrupt,
    /// The connection is of no use any more.
    Lost,
}

#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "the type is open: of what is added, nothing is known of the connection"
)]
fn meaning(error: &RedisError) -> Meaning {
    // `Corrupt` covers a key of the wrong type, and a script that failed on a value that we never write.
    match error.kind() {
        ErrorKind::Server(ServerErrorKind::ResponseError) => Meaning::Corrupt,
        ErrorKind::Server(ServerErrorKind::ReadOnly) => Meaning::Demoted,
        ErrorKind::Server(_) => Meaning::Refused,
        ErrorKind::Extension if error.code() == Some("WRONGTYPE") => Meaning::Corrupt,
        // OOM, MISCONF, BUSY, NOREPLICAS, NOAUTH and the like.
        ErrorKind::Extension => Meaning::Refused,
        ErrorKind::UnexpectedReturnType => Meaning::Corrupt,
        _ => Meaning::Lost,
    }
}
