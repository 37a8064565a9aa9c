//! The messages between a `LeaseHolder`, its host, and the executor's gRPC server. Each says first who sends it to whom.

use super::tunnel::TunnelLives;
use actix::{Message, Recipient};
use leasehold_model::error::CallError;
use leasehold_model::holder::{HostEvent, WorkId};
use leasehold_model::message::{Inspection, Push, PushAnswer};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::{ExecutorId, ShardEpoch, ShardId};
use leasehold_rpc::tunnel::TunnelLife;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;
use tokio::sync::watch;

/// `LeaseHolder` to its host: these shards are not held any more at these epochs. Admission for them is closed already.
/// Running calls may finish for at most `grace`. Done when the host has let go of all of them.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct Sweep {
    /// Identifies this sweep in [`Cleared`].
    pub id: WorkId,
    /// The shards that were lost or given up.
    pub shards: Vec<(ShardId, ShardEpoch)>,
    /// How long running invocations may take; zero stops them at once.
    pub grace: Duration,
    /// Where the host reports the shards that it has let go of before the rest.
    pub cleared: Recipient<Cleared>,
}

/// Host to `LeaseHolder`: the host has let go of these shards, while others of the same [`Sweep`] still drain.
///
/// Losing this message costs only time, because the answer to the sweep covers all its shards.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct Cleared {
    /// Which sweep.
    pub id: WorkId,
    /// Some of the sweep's shards. No shard is reported twice.
    pub shards: Vec<ShardId>,
}

/// `LeaseHolder` to its host: these shards are held now. Done when the host has loaded them, or has given up and logged why.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct Recover {
    /// What was gained.
    pub shards: Vec<(ShardId, ShardEpoch)>,
}

/// Host to `LeaseHolder`: storage has refused a write for its epoch.
///
/// The lease holder renews at once, and tells the leader the recorded epoch, so that the shard's next epoch is higher.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Fenced {
    /// The shard of the refused write.
    pub shard: ShardId,
    /// The epoch under which this executor holds the shard.
    pub held: ShardEpoch,
    /// The epoch that storage has recorded, if a record exists.
    pub recorded: Option<ShardEpoch>,
}

/// Server to `LeaseHolder`: the leader has pushed a set of shards (`AssignShards`). The answer lists the shards held now.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<PushAnswer, CallError>")]
pub struct Assign(pub Push);

/// Server to `LeaseHolder`: the leader asks for a renewal at once, because it has news about quotas.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct RenewNow;

/// Server to `LeaseHolder`: what does this process hold?
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Inspection")]
pub struct Inspect;

/// The id of this process's current life. A process that registers again begins a new life, with a new id.
///
/// The `LeaseHolder` sets the id before it opens the fence for that life. The host reads it, to name the writer in storage.
#[derive(Debug, Clone)]
pub struct CurrentLife {
    id: Arc<RwLock<ExecutorId>>,
    /// Carries the sender of [`Self::tunnelled`] to the `LeaseHolder`, which takes it out when it is made.
    tunnel: Arc<Mutex<TunnelLives>>,
}

impl Default for CurrentLife {
    /// The nil id, which the `LeaseHolder` replaces when it is made.
    fn default() -> Self {
        Self::new(ExecutorId(uuid::Uuid::nil()))
    }
}

impl CurrentLife {
    /// Begins with `life`.
    #[must_use]
    pub fn new(life: ExecutorId) -> Self {
        Self { id: Arc::new(RwLock::new(life)), tunnel: Arc::default() }
    }

    /// Creates the value for an executor behind a tunnel. Such an executor must register as a follower, which managers
    /// never dial.
    ///
    /// The `LeaseHolder` registers each life's tunnel secret, and then sends the secret to the returned receiver. The
    /// channel closes when the lease holder ends.
    #[must_use]
    pub fn tunnelled() -> (Self, watch::Receiver<Option<TunnelLife>>) {
        let (sender, lives) = watch::channel(None);
        (Self { tunnel: Arc::new(Mutex::new(TunnelLives(Some(sender)))), ..Self::default() }, lives)
    }

    pub(super) fn take_tunnel(&self) -> TunnelLives {
        std::mem::take(&mut self.tunnel.lock().unwrap_or_else(abort_or_recover))
    }

    /// The id of the current life.
    #[must_use]
    pub fn read(&self) -> ExecutorId {
        *self.id.read().unwrap_or_else(abort_or_recover)
    }

    /// Makes `life` the current life.
    pub fn begin(&self, life: ExecutorId) {
        *self.id.write().unwrap_or_else(abort_or_recover) = life;
    }
}

/// Host to `LeaseHolder`: what the host can and cannot serve. Send it with `do_send`, which keeps the order and drops nothing.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct FromHost(pub HostEvent);
