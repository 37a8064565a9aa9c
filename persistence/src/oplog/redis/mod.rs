//! Oplogs in a Redis server, shared by all executors of a cluster. Several clusters can share one server, because each
//! key contains the cluster's name.
//!
//! # The fence
//! Every fenced call is a Lua script (see `scripts`), and Redis runs one script at a time. So an append checks the
//! record and the index atomically with its write. One run of a script can carry the appends of many agents, and checks
//! each append separately (see `appends`). All keys of an agent have the same hash tag.
//!
//! # What Redis keeps
//! An acknowledged write is only as durable as the server's settings make it. With `appendonly yes` and
//! `appendfsync always` it is on disk, and anything less is refused unless the URL has `allow_unsynced=true`.
//!
//! Writes do not wait for replicas. A failover to a lagging replica loses acknowledged writes, and may bring an old
//! record back. The same can happen if a restart loses the writes that were not yet synced to disk. Later owners get
//! higher epochs, which fence the earlier ones again, but the lost writes stay lost.
//!
//! Cluster mode, replicas, Sentinels and a `maxmemory-policy` that evicts records are refused. A server that is full
//! (`noeviction`) refuses appends before they write anything.
//!
//! # Unknown outcomes
//! A script whose answer was lost may have run, or may still run. Before this process sends anything else about the
//! agent, it ends the lost connection at the server, so that a later read shows the final outcome.

mod appends;
mod audit;
mod chunks;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod link;
mod mark;
mod scripts;
mod server;
mod trust;
mod values;

pub use audit::RedisAudit;
pub(super) use trust::client;

use super::layers::ChunkStore;
use super::{
    Append, Claimed, Entry, EntryIndex, EntryKind, Error, Fencing, Gate, OplogStore, Warning, Writer, check_writer,
};
use appends::Appends;
use async_trait::async_trait;
use leasehold_model::secret::without_password;
use leasehold_model::{AgentId, ClusterName, InvalidValue, ShardId};
use link::{Effect, Link, Place};
use redis::{Cmd, Script, ScriptInvocation};
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use values::{accepted, corrupt, epoch, index};

/// The number of connections. All calls about one agent use the same one, so that they keep their order. A long answer
/// delays only the calls on its own connection.
const LINKS: usize = 4;

/// The largest integer up to which Lua's floating-point numbers are exact.
const MAX_EXACT_IN_LUA: u64 = 1 << 53;

/// The store's timeouts and other settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// How long making a connection may take, and also each command that sets it up. Default 5 s.
    pub connect_timeout: Duration,
    /// After how long without an answer a connection is given up. Default 10 s.
    pub silence: Duration,
    /// With `rediss://`, the PEM file of the authority that signs the server's certificate. By default, the system's
    /// authorities are trusted.
    pub ca_file: Option<PathBuf>,
    /// Always on, except in benchmarks.
    pub fencing: Fencing,
    /// A gate at which tests pause appends.
    pub hold: Option<Gate>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            silence: Duration::from_secs(10),
            ca_file: None,
            fencing: Fencing::On,
            hold: None,
        }
    }
}

/// A process's handle on the store.
pub struct RedisOplogStore {
    place: Arc<Place>,
    links: Vec<Arc<Link>>,
    /// The queue of appends for each of `links`.
    appends: Vec<Appends>,
    /// `leasehold:CLUSTER:`, before every key.
    prefix: String,
    warnings: Vec<Warning>,
    fenced: AtomicU64,
    /// Whether this handle has noted in the store that chunks may be in blob storage (see
    /// [`RedisOplogStore::mark_objects`]).
    marked: AtomicBool,
}

impl fmt::Debug for RedisOplogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisOplogStore").field("place", &self.place.name).finish_non_exhaustive()
    }
}

impl RedisOplogStore {
    /// Opens the oplogs of `cluster` at `url` (`redis://[USER:PASSWORD@]HOST:PORT[/DATABASE]`, or `rediss://` for TLS).
    /// Needs a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Invalid`] when the URL or the credentials are wrong, when the server is in Cluster mode, evicts keys,
    /// does not sync each write or is too old, or when a newer build has written to it; [`Error::Unavailable`] otherwise.
    pub async fn open(url: &str, cluster: &ClusterName, settings: Settings) -> Result<Self, Error> {
        let client = trust::client(url, settings.ca_file.as_deref())?;
        let prefix = format!("leasehold:{cluster}:");
        let name = format!("Redis {}, cluster {cluster}", without_password(url));
        let schema = format!("{prefix}schema");
        let place = Arc::new(Place { client, settings, name, schema, allows_unsynced: server::allows_unsynced(url) });

        let links: Vec<_> = (0..LINKS).map(|_| Arc::new(Link::new(Arc::clone(&place)))).collect();
        let mut warnings = Vec::new();
        // The other links connect when they are first used.
        if let Some(first) = links.first() {
            warnings = first.open().await?;
        }

        let appends = links.iter().map(|link| Appends::new(Arc::clone(&place), Arc::clone(link))).collect();
        Ok(Self { place, links, appends, prefix, warnings, fenced: AtomicU64::new(0), marked: AtomicBool::new(false) })
    }

    /// What an operator should know of the server's settings, as they were when the store was opened.
    #[must_use]
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Calls through this handle that were fenced.
    #[must_use]
    pub fn fenced(&self) -> u64 {
        self.fenced.load(Ordering::Relaxed)
    }

    fn link(&self, by: impl Hash) -> &Link {
        &self.links[link_index(by)]
    }

    fn key(&self, agent: &AgentId, what: &str) -> String {
        format!("{}{{{}}}:{what}", self.prefix, agent.as_str())
    }

    /// The key of a shard's set of running agents, to which the shard's number must be appended.
    fn running_set(&self) -> String {
        format!("{}running:", self.prefix)
    }

    /// The key of a shard's set of suspended agents, to which the shard's number must be appended.
    fn suspended_set(&self) -> String {
        format!("{}suspended:", self.prefix)
    }

    /// The lower bound for `ZRANGEBYLEX` that selects the agents after `after`.
    fn beyond(after: Option<&AgentId>) -> String {
        after.map_or_else(|| "-".to_owned(), |agent| format!("({}", agent.as_str()))
    }

    fn at_oplog(&self, agent: &AgentId) -> String {
        self.place.at_oplog(agent)
    }

    /// Begins a call of `script` with the oplog's key as `KEYS[1]`, and the writer as `ARGV[1]` and `ARGV[2]`.
    fn prepare<'a>(&self, script: &'a Script, agent: &AgentId, writer: Writer) -> ScriptInvocation<'a> {
        let mut call = script.prepare_invoke();
        call.key(self.key(agent, "oplog"));
        call.arg(epoch(writer)).arg(writer.executor.as_bytes().as_slice());
        call
    }

    /// Waits until the earlier appends of `agent` have their outcomes, and then runs a prepared script on its oplog. If
    /// the script finds an index conflict, the error names `expected` as the expected index.
    async fn run(
        &self,
        agent: &AgentId,
        writer: Writer,
        effect: Effect,
        call: &ScriptInvocation<'_>,
        expected: EntryIndex,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let place = self.at_oplog(agent);
        self.appends[link_index(agent)].settled(agent).await;
        let answer = self.link(agent).call(effect, call, &place).await?;
        self.counted(accepted(answer, writer, expected, &place))
    }

    fn counted<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        if matches!(outcome, Err(Error::Fenced { .. })) {
            self.fenced.fetch_add(1, Ordering::Relaxed);
        }
        outcome
    }
}

/// The index of the link for an agent or a shard. It is always the same for the same value.
fn link_index(by: impl Hash) -> usize {
    let mut hasher = DefaultHasher::new();
    by.hash(&mut hasher);
    usize::try_from(hasher.finish() % LINKS as u64).unwrap_or(0)
}

/// The index of an append's newest snapshot.
fn newest_snapshot(append: &Append) -> Option<u64> {
    let newest = append.entries.iter().rposition(|entry| entry.kind == EntryKind::Snapshot);
    newest.map(|at| append.expected.0 + at as u64)
}

/// The field of an idempotency key in the oplog's hash. No other field begins with `#`.
fn key_field(key: &str) -> String {
    format!("#{key}")
}

/// The fields of an append's idempotency keys, with the indexes that they lead to.
fn key_fields(append: &Append) -> impl Iterator<Item = (String, u64)> {
    let entries = append.entries.iter().zip(append.expected.0..);
    entries.filter_map(|(entry, at)| Some((key_field(entry.key.as_deref()?), at)))
}

/// The placeholder for calls that expect no index.
const NO_INDEX: EntryIndex = EntryIndex(0);

#[async_trait]
impl OplogStore for RedisOplogStore {
    async fn claim(&self, agent: &AgentId, shard: ShardId, writer: Writer) -> Result<Claimed, Error> {
        check_writer(writer)?;
        let mut call = self.prepare(&scripts::CLAIMING, agent, writer);
        call.arg(shard.0).arg(self.running_set()).arg(agent.as_str()).arg(self.suspended_set());
        let reply = self.run(agent, writer, Effect::Writes, &call, NO_INDEX).await?;

        let place = self.at_oplog(agent);
        let [next, snapshot] = reply.as_slice() else {
            return Err(corrupt(&place, "a claim was answered with nonsense"));
        };
        let snapshot = if snapshot.is_empty() { None } else { Some(index(snapshot, &place)?) };
        Ok(Claimed { next: index(next, &place)?, snapshot })
    }

    async fn append(&self, append: Append) -> Result<EntryIndex, Error> {
        append.check()?;
        let end = append.end();
        if let Some(gate) = &self.place.settings.hold {
            gate.pass().await;
        }
        let key = self.key(&append.agent, "oplog");
        self.counted(self.appends[link_index(&append.agent)].append(key, append).await)?;
        Ok(end)
    }

    async fn read(&self, agent: &AgentId, writer: Writer, from: EntryIndex, limit: u32) -> Result<Vec<Entry>, Error> {
        self.page(agent, writer, from, limit).await?.primary_only(agent, from)
    }

    async fn find(&self, agent: &AgentId, writer: Writer, key: &str) -> Result<Option<Entry>, Error> {
        let found = self.look_up(agent, writer, key).await?;
        found.map(|found| found.primary_only(agent)).transpose()
    }

    async fn delete(&self, agent: &AgentId, writer: Writer, expected: EntryIndex) -> Result<(), Error> {
        let mut call = self.prepare(&scripts::DELETING, agent, writer);
        call.key(self.key(agent, "chunks")).key(self.key(agent, "chunk-order"));
        call.arg(self.running_set()).arg(agent.as_str()).arg(self.suspended_set()).arg(expected.0);
        self.run(agent, writer, Effect::Writes, &call, expected).await.map(drop)
    }

    async fn suspend(&self, agent: &AgentId, writer: Writer) -> Result<(), Error> {
        let mut call = self.prepare(&scripts::SUSPENDING, agent, writer);
        call.arg(self.running_set()).arg(agent.as_str()).arg(self.suspended_set());
        self.run(agent, writer, Effect::Writes, &call, NO_INDEX).await.map(drop)
    }

    async fn running(&self, shard: ShardId, after: Option<&AgentId>, limit: u32) -> Result<Vec<AgentId>, Error> {
        let mut ask = Cmd::new();
        ask.arg("ZRANGEBYLEX").arg(format!("{}{}", self.running_set(), shard.0)).arg(Self::beyond(after)).arg("+");
        ask.arg("LIMIT").arg(0).arg(limit);
        let place = format!("{}: shard {shard}", self.place.name);
        let names: Vec<String> = self.link(shard).read(&ask, &place).await?;
        names.into_iter().map(|name| AgentId::new(name).map_err(|error| corrupt(&place, error))).collect()
    }

    async fn agents(&self, shard: ShardId, after: Option<&AgentId>, limit: u32) -> Result<Vec<(AgentId, bool)>, Error> {
        let mut call = scripts::LISTING.prepare_invoke();
        call.key(format!("{}{}", self.suspended_set(), shard.0)).key(format!("{}{}", self.running_set(), shard.0));
        call.arg(Self::beyond(after)).arg(limit);
        let place = format!("{}: shard {shard}", self.place.name);
        let reply = self.link(shard).call(Effect::Reads, &call, &place).await?;

        // The reply has the number of suspended agents, then their ids, and then the ids of the running ones.
        let names: Result<Vec<_>, _> = reply.into_iter().map(String::from_utf8).collect();
        let names = names.map_err(|error| corrupt(&place, error))?;
        let Some((count, names)) = names.split_first() else { return Err(corrupt(&place, "no answer")) };
        let suspended: usize = count.parse().map_err(|error| corrupt(&place, error))?;

        let listed = names.iter().enumerate().map(|(at, name)| Ok((AgentId::new(name.as_str())?, at >= suspended)));
        let listed: Result<BTreeMap<_, _>, InvalidValue> = listed.collect();
        Ok(listed.map_err(|error| corrupt(&place, error))?.into_iter().take(limit as usize).collect())
    }

    async fn recorded(&self, agent: &AgentId) -> Result<Option<Writer>, Error> {
        let mut ask = Cmd::new();
        ask.arg("HMGET").arg(self.key(agent, "oplog")).arg("epoch").arg("executor");
        let place = self.at_oplog(agent);
        let found: Vec<Option<Vec<u8>>> = self.link(agent).read(&ask, &place).await?;
        match found.as_slice() {
            [Some(epoch), Some(executor)] => values::writer(epoch, executor, &place).map(Some),
            [None, None] => Ok(None),
            _ => Err(corrupt(&place, "its record has an epoch or an executor only")),
        }
    }
}
