//! What a `LeaseHolder` sends and receives.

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
    /// To name it by in [`Cleared`].
    pub id: WorkId,
    /// What was lost or given up.
    pub shards: Vec<(ShardId, ShardEpoch)>,
    /// How long running invocations may take; zero stops them at once.
    pub grace: Duration,
    /// Who is told which of them need not wait for the others.
    pub cleared: Recipient<Cleared>,
}

/// Host to `LeaseHolder`: it has let go of these shards, while others of the same [`Sweep`] still drain. Losing it costs only
/// time: the answer to the sweep speaks for all of them.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct Cleared {
    /// Which sweep.
    pub id: WorkId,
    /// Some of its shards, each told once.
    pub shards: Vec<ShardId>,
}

/// `LeaseHolder` to its host: these shards are held now. Done when the host has loaded them, or has given up and logged why.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct Recover {
    /// What was gained.
    pub shards: Vec<(ShardId, ShardEpoch)>,
}

/// Host to `LeaseHolder`: storage refused a write (F6). It renews at once and reports the recorded epoch as a floor (R40).
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Fenced {
    /// Whose oplog.
    pub shard: ShardId,
    /// The epoch this executor was told.
    pub held: ShardEpoch,
    /// The epoch that storage has recorded, if a record exists.
    pub recorded: Option<ShardEpoch>,
}

/// rpc to `LeaseHolder`: a set was pushed (`AssignShards`). Answered with the claim as it stands (R22).
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<PushAnswer, CallError>")]
pub struct Assign(pub Push);

/// rpc to `LeaseHolder`: the leader asks for a renewal at once, because it has news about quotas.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct RenewNow;

/// rpc to `LeaseHolder`: what does this process hold?
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Inspection")]
pub struct Inspect;

/// The executor life in force (R16: a process that registers anew is a new one). Written by the `LeaseHolder` before it
/// opens the fence for that life, read by the host: it is the writer's identity in storage.
#[derive(Debug, Clone)]
pub struct CurrentLife {
    id: Arc<RwLock<ExecutorId>>,
    /// Waits here until the `LeaseHolder` takes it.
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

    /// For an executor behind a tunnel, whose lives must be followers. The `LeaseHolder` registers each life's tunnel
    /// secret and then sends it to the receiver. The channel closes when the holder ends.
    #[must_use]
    pub fn tunnelled() -> (Self, watch::Receiver<Option<TunnelLife>>) {
        let (sender, lives) = watch::channel(None);
        (Self { tunnel: Arc::new(Mutex::new(TunnelLives(Some(sender)))), ..Self::default() }, lives)
    }

    pub(super) fn take_tunnel(&self) -> TunnelLives {
        std::mem::take(&mut self.tunnel.lock().unwrap_or_else(abort_or_recover))
    }

    /// Who this process is now.
    #[must_use]
    pub fn read(&self) -> ExecutorId {
        *self.id.read().unwrap_or_else(abort_or_recover)
    }

    /// This process is `life` from now on.
    pub fn begin(&self, life: ExecutorId) {
        *self.id.write().unwrap_or_else(abort_or_recover) = life;
    }
}

/// Host to `LeaseHolder`: what the host can and cannot serve. Send it with `do_send`, which keeps the order and drops nothing.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct FromHost(pub HostEvent);
