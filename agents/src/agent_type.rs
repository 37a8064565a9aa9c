//! What an agent type is: a deterministic, event-sourced state machine. This module is public API: a program that
//! embeds an executor implements [`AgentType`] and [`AgentState`].
//!
//! An invocation has three steps. First it is *decided* against the present state. Then the resulting events are
//! appended to the agent's oplog. Only then are the events *applied* to the state, and the caller is answered. Recovery
//! restores the newest snapshot and applies the events after it. So `decide` must not change anything, and `apply` must
//! give the same state each time it sees the same events.

use crate::quotas::{Attempt, MethodCosts};
use async_trait::async_trait;
use leasehold_model::uses::QuotaUse;
use leasehold_model::{AgentId, ShardEpoch};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The outcome that an agent's type chooses for an invocation.
#[derive(Debug, Clone, PartialEq)]
pub enum Decision {
    /// The agent refuses, with this message. Nothing is stored; the caller gets `INVOCATION_REJECTED`.
    Reject(String),
    /// The type has no such method; the caller gets `UNKNOWN_METHOD`.
    UnknownMethod,
    /// A read: answered at once, nothing is stored (an idempotency key is not remembered either).
    Answer(Value),
    /// A change: `events` (at most [`MAX_EVENTS`]) are stored with the answer in one entry, then applied, then the caller is answered.
    Append {
        /// What changes. May be empty: then only the answer is remembered under the idempotency key.
        events: Vec<Value>,
        /// What the caller is told, now and whenever it asks again under the same idempotency key.
        answer: Value,
    },
    /// The type's [`Decider`] is asked to decide. It gets this value as the agent's state.
    Outside(Value),
}

/// What a [`Decider`] is asked.
#[derive(Debug, Clone, PartialEq)]
pub struct Question {
    /// Which agent.
    pub agent: AgentId,
    /// Which method.
    pub method: String,
    /// Its argument.
    pub payload: Value,
    /// The value that `AgentState::decide` returned in [`Decision::Outside`].
    pub state: Value,
    /// The invocation's idempotency key, the same in every attempt.
    pub idempotency_key: Option<String>,
    /// The epoch under which the shard is held.
    pub epoch: ShardEpoch,
}

/// Says whether the agent may still begin work, and gives the call access to quotas. It is cheap to clone.
///
/// Check it right before each outgoing call, because the shard may have been lost meanwhile.
#[derive(Clone)]
pub struct Admission {
    stands: Arc<dyn Fn() -> bool + Send + Sync>,
    pub(crate) attempt: Option<Arc<Attempt>>,
}

impl Admission {
    /// An admission that is valid for as long as `stands` returns `true`.
    pub fn new(stands: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { stands: Arc::new(stands), attempt: None }
    }

    /// Whether the admission is still valid: the lease is live, the shard is held at the same epoch, and no reserved
    /// slot of a concurrency quota is lost.
    #[must_use]
    pub fn stands(&self) -> bool {
        (self.stands)() && self.attempt.as_ref().is_none_or(|attempt| attempt.stands())
    }
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Admission").field(&self.stands()).finish()
    }
}

/// Why a [`Decider`] did not decide. Nothing is stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Undecided {
    /// The failure may be temporary. The decider is asked again, with backoff, while the caller waits.
    #[error("{0}")]
    Away(String),
    /// Asking again does not help; the caller gets `APP_FAULT`.
    #[error("{0}")]
    Unusable(String),
}

/// Decides the invocations of one agent type asynchronously, for example by calling an application.
///
/// A decider can be asked several times for one invocation: again after a failure, a crash or a move of the shard. Its
/// decision is stored only once. For each agent, it is asked about one invocation at a time.
///
/// The returned future is dropped when the shard is lost, and that must cancel the call. The executor sets no timeout,
/// so the decider must limit its own time.
#[async_trait]
pub trait Decider: Send + Sync + 'static {
    /// Decides the invocation. The decision may be anything but [`Decision::Outside`].
    ///
    /// After any wait, check `admission` again before calling out, and return [`Undecided::Away`] if it is not valid
    /// any more.
    ///
    /// # Errors
    /// Why there is no decision, and whether asking again may help.
    async fn decide(&self, question: Question, admission: Admission) -> Result<Decision, Undecided>;
}

/// The most events of one invocation.
pub const MAX_EVENTS: usize = 4096;

/// A stored event or snapshot that the type cannot read: written by another version of it, or damaged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(pub String);

/// One agent's state.
///
/// Its methods are synchronous, and should compute for milliseconds at most. They do no I/O, read no clock and draw no
/// random numbers. If a method needs the time or a random number, the caller passes it in the payload.
pub trait AgentState: Send + 'static {
    /// Decides the outcome of `method` with `payload`, and changes nothing.
    fn decide(&self, method: &str, payload: &Value) -> Decision;

    /// Applies a stored event to the state.
    ///
    /// # Errors
    /// When the event is not one of this type's.
    fn apply(&mut self, event: &Value) -> Result<(), Unreadable>;

    /// Encodes the whole state. A snapshot above 1 MiB is not stored, and recovery then replays from an older snapshot.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the state by what [`AgentState::snapshot`] gave.
    ///
    /// # Errors
    /// When it is not a snapshot of this type.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), Unreadable>;
}

/// A kind of agent.
pub trait AgentType: Send + Sync + 'static {
    /// The part before the `/` of its agents' ids: 1 to 128 letters, digits, `.`, `_`, `-`.
    fn name(&self) -> &str;

    /// The state of an agent that has no entry yet; `key` is the part of its id after the `/`.
    fn start(&self, key: &str) -> Box<dyn AgentState>;

    /// Where its agents' entries are written. An executor's configuration can make any type [`Durability::Ephemeral`].
    fn durability(&self) -> Durability {
        Durability::Durable
    }

    /// The decider that is asked whenever [`AgentState::decide`] returns [`Decision::Outside`]. A recovery never calls
    /// it.
    fn decider(&self) -> Option<Arc<dyn Decider>> {
        None
    }
}

/// Where an agent's entries are written. With both choices, acknowledged entries are never lost, and stale writers are
/// fenced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Durability {
    /// Each entry is written to the primary layer, as a row in the oplog store. Older entries move to the archive
    /// layer, if there is one.
    #[default]
    Durable,
    /// Each append is written straight to the archive layer, as a chunk of its own. This suits agents that write seldom
    /// or are short-lived.
    Ephemeral,
}

/// The agent types that an executor hosts, by name. Cheap to clone.
#[derive(Clone, Default)]
pub struct AgentTypes {
    types: Arc<BTreeMap<String, Arc<dyn AgentType>>>,
    /// The types that the configuration makes ephemeral, whatever they declare themselves.
    ephemeral: Arc<BTreeSet<String>>,
    /// `agents.uses` as given. It may name bridged types, which are added when the executor starts.
    uses: Arc<[QuotaUse]>,
    /// The costs of `uses` by agent type, once they are checked.
    costs: Arc<BTreeMap<String, Arc<MethodCosts>>>,
}

impl AgentTypes {
    /// Hosts `types`; of two with one name the later wins.
    #[must_use]
    pub fn new(types: impl IntoIterator<Item = Arc<dyn AgentType>>) -> Self {
        let types = types.into_iter().map(|kind| (kind.name().to_owned(), kind)).collect();
        Self { types: Arc::new(types), ..Self::default() }
    }

    /// These types and `more`. Of two with one name, the later wins.
    #[must_use]
    pub fn with(&self, more: impl IntoIterator<Item = Arc<dyn AgentType>>) -> Self {
        Self { types: Self::new(self.types.values().cloned().chain(more)).types, ..self.clone() }
    }

    /// These types, with methods that reserve quotas. The executor checks the entries when it starts.
    #[must_use]
    pub fn with_uses(&self, uses: &[QuotaUse]) -> Self {
        Self { uses: self.uses.iter().chain(uses).cloned().collect(), ..self.clone() }
    }

    pub(crate) fn costs(&self, name: &str) -> Option<Arc<MethodCosts>> {
        self.costs.get(name).cloned()
    }

    /// These types, with those in `names` made ephemeral.
    ///
    /// # Errors
    /// The first name that is not a hosted type.
    pub fn with_ephemeral(&self, names: &[String]) -> Result<Self, String> {
        if let Some(unknown) = names.iter().find(|name| !self.types.contains_key(*name)) {
            return Err(unknown.clone());
        }
        let ephemeral = self.ephemeral.iter().chain(names).cloned().collect();
        Ok(Self { ephemeral: Arc::new(ephemeral), ..self.clone() })
    }

    /// Where the entries of `kind`'s agents are written.
    #[must_use]
    pub fn durability(&self, kind: &dyn AgentType) -> Durability {
        if self.ephemeral.contains(kind.name()) { Durability::Ephemeral } else { kind.durability() }
    }

    /// The names of the types whose agents are ephemeral, ascending.
    pub fn ephemeral(&self) -> impl Iterator<Item = &str> {
        let types = self.types.values().filter(|kind| self.durability(kind.as_ref()) == Durability::Ephemeral);
        types.map(|kind| kind.name())
    }

    /// The type named `name`.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Arc<dyn AgentType>> {
        self.types.get(name)
    }

    /// Every name, ascending.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.types.keys().map(String::as_str)
    }
}

/// Checks the entries of [`AgentTypes::with_uses`] and puts them into effect. The error names the one that is wrong.
pub fn resolve_uses(types: &AgentTypes) -> Result<AgentTypes, String> {
    Ok(AgentTypes { costs: Arc::new(MethodCosts::by_type(&types.uses, types)?), ..types.clone() })
}

impl fmt::Debug for AgentTypes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.types.keys()).finish()
    }
}
