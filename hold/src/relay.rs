//! The [`Handler`] that the holder gives to the library.
//!
//! The application does the real work in another process. So each callback only sends a [`Callback`] to the session,
//! and returns when the application has done its part.

use leasehold_shards::{Delegation, Handler, Lease, Lost, Refusal};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::{mpsc, oneshot};

/// Takes the outcome of a load or a preparation. Dropping it refuses the shard.
pub(crate) type Loaded = oneshot::Sender<Result<(), Refusal>>;
/// How many things a shard has in memory. A *preparation* is the loading of a shard that another executor still serves.
/// Each has its own gauge, so the gauge's pointer also identifies the preparation.
pub(crate) type Gauge = Arc<AtomicU32>;

pub(crate) enum Callback {
    Assigned {
        delegation: Delegation,
        loaded: Loaded,
        load: Gauge,
    },
    Prepare {
        shard: u32,
        prepared: Loaded,
        load: Gauge,
    },
    CalledOff {
        shard: u32,
        load: Gauge,
    },
    /// The hand-over is complete when `flushed` is dropped.
    Revoked {
        shard: u32,
        flushed: oneshot::Sender<()>,
    },
    Lost {
        shard: u32,
    },
}

/// Sends the callbacks to the session. The queue needs no bound, because an assignment or a preparation sends three
/// messages at most.
pub(crate) struct Relay(pub(crate) mpsc::UnboundedSender<Callback>);

pub(crate) struct State {
    load: Gauge,
    /// Set only in the state of a preparation. It has the shard and a sender to the session, so that dropping the state
    /// can send `CalledOff`.
    preparation: Option<(u32, mpsc::UnboundedSender<Callback>)>,
}

impl Drop for State {
    fn drop(&mut self) {
        if let Some((shard, session)) = &self.preparation {
            drop(session.send(Callback::CalledOff { shard: *shard, load: Arc::clone(&self.load) }));
        }
    }
}

impl Relay {
    /// Sends `callback` to the session. That fails only if the session has ended, and then the application holds
    /// nothing.
    fn tell(&self, callback: Callback) {
        drop(self.0.send(callback));
    }

    async fn load(&self, state: State, callback: impl FnOnce(Loaded, Gauge) -> Callback) -> Result<State, Refusal> {
        let (loaded, outcome) = oneshot::channel();
        self.tell(callback(loaded, Arc::clone(&state.load)));
        outcome.await.map_err(|_| Refusal::elsewhere("the application has ended"))??;
        Ok(state)
    }
}

impl Handler for Relay {
    type State = State;
    const MAY_BLOCK: bool = false;

    async fn on_assigned(&self, lease: &Lease) -> Result<State, Refusal> {
        let delegation = lease.delegate().ok_or_else(|| Refusal::elsewhere("the lease is over"))?;
        let state = State { load: Gauge::default(), preparation: None };
        self.load(state, |loaded, load| Callback::Assigned { delegation, loaded, load }).await
    }

    async fn on_prepare(&self, shard: u32) -> Result<State, Refusal> {
        let state = State { load: Gauge::default(), preparation: Some((shard, self.0.clone())) };
        self.load(state, |prepared, load| Callback::Prepare { shard, prepared, load }).await
    }

    /// Dropping `_prepared` calls the preparation off, so it is kept until the assignment is done. That way, every
    /// answer to the application lists the shard in either `prepare` or `own`.
    async fn on_promoted(&self, lease: &Lease, _prepared: State) -> Result<State, Refusal> {
        self.on_assigned(lease).await
    }

    async fn on_revoked(&self, lease: &Lease, _: State) {
        let (flushed, done) = oneshot::channel();
        self.tell(Callback::Revoked { shard: lease.shard(), flushed });
        done.await.ok();
    }

    async fn on_lost(&self, lease: &Lease, _: Lost) {
        self.tell(Callback::Lost { shard: lease.shard() });
    }

    fn load(&self, state: &State) -> u32 {
        state.load.load(Ordering::Relaxed)
    }
}
