//! One connection on which calls follow each other, made anew when it is lost.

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
}

impl Place {
    pub fn at_oplog(&self, agent: &AgentId) -> String {
        format!("{}: oplog {:?}", self.name, agent.as_str())
    }

    /// Why the first exchange with the server came to nothing.
    pub fn unopened(&self, error: &RedisError) -> Error {
        let encrypted = matches!(self.client.last().get_connection_info().addr(), ConnectionAddr::TcpTls { .. });
        let hint = if encrypted && error.is_timeout() {
            "; if the server speaks no TLS there, write redis://"
        } else if !encrypted && error.is_connection_dropped() && !error.is_connection_refusal() {
            "; if the server speaks TLS there, write rediss://"
        } else {
            ""
        };
        let told = format!("{}: {}{hint}", self.name, said(error));
        if wrong(error) { Error::Invalid(told) } else { Error::Unavailable(told) }
    }
}

/// What a connection is, and was.
#[derive(Default)]
struct State {
    connection: Option<MultiplexedConnection>,
    /// The present or the last connection's number, and the run of the server that gave it.
    known: Option<(i64, String)>,
    /// Counts connections.
    generation: u64,
}

/// See the module's documentation.
pub(super) struct Link {
    place: Arc<Place>,
    state: Mutex<State>,
    /// The generation on which somebody waited in vain; 0 for none.
    doubted: AtomicU64,
}

/// A call whose answer is waited for. Dropped before it [was answered](Self::answered), after it was silent for a quarter of
/// [`Settings::silence`], it puts the connection in doubt: its caller's patience may be shorter than that span, and a connection whose packets
/// vanish would be kept for ever. A caller that goes away sooner says nothing of the connection.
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
            self.link.doubted.store(self.generation, Ordering::Release);
        }
    }
}

/// Whether a call writes: then a lost answer leaves its outcome unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Reads,
    Writes,
}

impl Link {
    pub fn new(place: Arc<Place>) -> Self {
        Self { place, state: Mutex::default(), doubted: AtomicU64::new(0) }
    }

    /// Connects, and says what an operator should know of the server.
    ///
    /// # Errors
    /// [`Error::Invalid`] when it has to be changed; [`Error::Unavailable`] otherwise.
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
            Unfit::Failed(error) => Error::Unavailable(format!("{}: {}", self.place.name, said(&error))),
            Unfit::Never(why) | Unfit::NotNow(why) => Error::Unavailable(format!("{}: {why}", self.place.name)),
        }
    }

    /// Makes a connection, ends its predecessor at the server, so that whatever was under way on it has been carried out or never will be, and
    /// looks the server over: it may be another one than before.
    async fn connect(&self, state: &mut State) -> Result<Vec<Warning>, Unfit> {
        let limit = self.place.settings.connect_timeout;
        let config = AsyncConnectionConfig::new().set_connection_timeout(Some(limit)).set_response_timeout(Some(limit));
        let client = self.place.client.fresh().await;
        let mut fresh = client.get_multiplexed_async_connection_with_config(&config).await?;
        let number = Cmd::new().arg("CLIENT").arg("ID").query_async::<i64>(&mut fresh).await?;
        let (run, warnings) = server::inspect(&mut fresh).await?;
        // A server that was restarted has nothing under way, and gives the number to somebody else.
        if let Some((last, _)) = state.known.as_ref().filter(|(_, of)| *of == run) {
            let ended = Cmd::new().arg("CLIENT").arg("KILL").arg("ID").arg(*last).query_async::<i64>(&mut fresh).await;
            if let Err(error) = ended {
                // Not allowed to: then what is under way is bound by its index alone.
                tracing::warn!(place = self.place.name, %error, "a lost connection could not be ended at the server");
            }
        }
        server::schema(&mut fresh, &self.place.schema).await?;
        // Each call has a deadline of its own, see `call`.
        fresh.set_response_timeout(self.place.settings.silence.saturating_mul(2));
        *state = State { connection: Some(fresh), known: Some((number, run)), generation: state.generation + 1 };
        Ok(warnings)
    }

    async fn connection(&self) -> Result<(MultiplexedConnection, u64), Error> {
        let mut state = self.state.lock().await;
        if self.doubted.load(Ordering::Acquire) == state.generation {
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

    /// Gives a connection up, unless somebody has already.
    async fn lost(&self, generation: u64) {
        let mut state = self.state.lock().await;
        if state.generation == generation {
            state.connection = None;
        }
    }

    /// Runs a script; `at` is what it is about.
    pub async fn call(&self, effect: Effect, script: &ScriptInvocation<'_>, at: &str) -> Result<Answer, Error> {
        self.ask(script).await.map_err(|failure| failure.told(effect, at))
    }

    /// Runs a script, whatever its answer is.
    pub async fn ask<T: FromRedisValue>(&self, script: &ScriptInvocation<'_>) -> Result<T, Failure> {
        let (mut connection, generation) = self.connection().await.map_err(Failure::Away)?;
        let asked = self.waited(generation, script.invoke_async::<T>(&mut connection)).await;
        self.outcome(asked, generation).await
    }

    /// Runs a command that reads.
    pub async fn read<T: FromRedisValue>(&self, command: &Cmd, at: &str) -> Result<T, Error> {
        let (mut connection, generation) = self.connection().await?;
        let asked = self.waited(generation, command.query_async::<T>(&mut connection)).await;
        self.outcome(asked, generation).await.map_err(|failure| failure.told(Effect::Reads, at))
    }

    /// The answer, or that there was none in time.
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

    async fn outcome<T>(&self, asked: Result<Result<T, RedisError>, String>, generation: u64) -> Result<T, Failure> {
        let (why, answered) = match asked {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => match meaning(&error) {
                Meaning::Refused => return Err(Failure::Refused(error.to_string())),
                Meaning::Demoted => {
                    self.lost(generation).await;
                    return Err(Failure::Refused(error.to_string()));
                }
                Meaning::Nonsense => return Err(Failure::Nonsense(error.to_string())),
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
    /// It was not sent.
    Away(Error),
    /// The server refused it before its first write.
    Refused(String),
    /// What is stored is not as we made it.
    Nonsense(String),
    /// It may have been carried out.
    Lost(String),
}

impl Failure {
    /// Of a script about many oplogs: which of them is not as we made it, it does not say.
    pub fn of_many(self) -> Self {
        match self {
            Self::Nonsense(why) => Self::Lost(why),
            Self::Away(_) | Self::Refused(_) | Self::Lost(_) => self,
        }
    }

    /// For a caller; `at` is what the call was about.
    pub fn told(&self, effect: Effect, at: &str) -> Error {
        match (self, effect) {
            (Self::Away(error), _) => error.clone(),
            (Self::Nonsense(why), _) => corrupt(at, why),
            (Self::Refused(why), _) | (Self::Lost(why), Effect::Reads) => Error::Unavailable(format!("{at}: {why}")),
            (Self::Lost(why), Effect::Writes) => Error::Unknown(format!("{at}: {why}")),
        }
    }
}

/// Waiting does not mend it.
fn wrong(error: &RedisError) -> bool {
    matches!(error.kind(), ErrorKind::AuthenticationFailed | ErrorKind::InvalidClientConfig)
        || matches!(error.code(), Some("NOAUTH" | "WRONGPASS" | "NOPERM"))
        || trust::refusal(error).is_some()
}

/// Why there is no connection.
fn said(error: &RedisError) -> String {
    trust::refusal(error).unwrap_or_else(|| error.to_string())
}

enum Meaning {
    /// The server refused the script before its first write.
    Refused,
    /// The same, as a replica does: it was the primary when it was connected to, and its name may lead to another one by now.
    Demoted,
    /// What is stored is not as we made it.
    Nonsense,
    /// The connection is of no use any more.
    Lost,
}

#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "the type is open: of what is added, nothing is known of the connection"
)]
fn meaning(error: &RedisError) -> Meaning {
    // A key of another type; or a script that ran into a value which it cannot have written.
    match error.kind() {
        ErrorKind::Server(ServerErrorKind::ResponseError) => Meaning::Nonsense,
        ErrorKind::Server(ServerErrorKind::ReadOnly) => Meaning::Demoted,
        ErrorKind::Server(_) => Meaning::Refused,
        ErrorKind::Extension if error.code() == Some("WRONGTYPE") => Meaning::Nonsense,
        // OOM, MISCONF, BUSY, NOREPLICAS, NOAUTH and the like.
        ErrorKind::Extension => Meaning::Refused,
        ErrorKind::UnexpectedReturnType => Meaning::Nonsense,
        _ => Meaning::Lost,
    }
}
