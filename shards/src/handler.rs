//! The callbacks that a service implements, and the reasons for which a shard is lost or refused.

use crate::Lease;
use std::fmt;

/// What your service does when a shard comes or goes. Implement the callbacks as `async fn`.
///
/// Each assignment starts with [`on_assigned`](Self::on_assigned). Unless you refuse the shard, it ends either when
/// [`on_revoked`](Self::on_revoked) returns or with one call of [`on_lost`](Self::on_lost).
///
/// Callbacks of different shards run concurrently. They are polled on the blocking pool of the runtime that called
/// [`start`](crate::Builder::start), so one that blocks, hangs or panics affects only its own shard.
pub trait Handler: Send + Sync + 'static {
    /// What you keep in memory for one shard. A later assignment never sees it.
    type State: Send + Sync + 'static;

    /// Leasehold's own handlers never block, so they need no blocking pool. A thousand shards that arrive at once would
    /// start about a hundred of its threads.
    #[doc(hidden)]
    const MAY_BLOCK: bool = true;

    /// The shard is yours: record the epoch in your storage, then load the state. Calls are admitted once this returns.
    ///
    /// It may take longer than a lease. The future is dropped if the shard moves or is lost meanwhile.
    ///
    /// # Errors
    /// A [`Refusal`] gives the shard back. `?` turns a [`std::error::Error`] into one; for `anyhow::Error` and
    /// `Box<dyn Error>`, write [`.or_refuse()?`](OrRefuse::or_refuse).
    fn on_assigned(&self, lease: &Lease) -> impl Future<Output = Result<Self::State, Refusal>> + Send;

    /// The shard is about to move here, and its owner still serves it. Load it read-only, so that callers need not wait
    /// for a load during the move.
    ///
    /// There is no epoch yet, so write nothing. If the move is called off, the future or the state is dropped. Without
    /// this callback, a shard is loaded only after it has moved. With it, implement [`on_promoted`](Self::on_promoted)
    /// too.
    ///
    /// # Errors
    /// A [`Refusal`] calls the move off. The current owner keeps the shard.
    fn on_prepare(&self, shard: u32) -> impl Future<Output = Result<Self::State, Refusal>> + Send {
        let _ = shard;
        async { Err(Refusal(Objection::DoesNotPrepare)) }
    }

    /// Takes the place of [`on_assigned`](Self::on_assigned) for a prepared shard. Record the epoch in your storage, and *then*
    /// catch up: the last owner has written since `state` was read. Calls are admitted once this returns.
    ///
    /// The default drops `state` and calls `on_assigned`.
    ///
    /// # Errors
    /// As `on_assigned`.
    fn on_promoted(
        &self,
        lease: &Lease,
        state: Self::State,
    ) -> impl Future<Output = Result<Self::State, Refusal>> + Send {
        async move {
            drop(state);
            self.on_assigned(lease).await
        }
    }

    /// The shard is about to move: flush the state. The shard is still yours, and no call or spawned task is running.
    ///
    /// The next owner starts when this returns. The future is dropped when the [grace](crate::Builder::grace) ends.
    fn on_revoked(&self, lease: &Lease, state: Self::State) -> impl Future<Output = ()> + Send {
        let _ = lease;
        async move { drop(state) }
    }

    /// The shard is gone and may have another owner already: stop its work, and do not flush.
    ///
    /// It is called at once, even while calls or other callbacks of the shard are still running.
    fn on_lost(&self, lease: &Lease, why: Lost) -> impl Future<Output = ()> + Send;

    /// How many things (tenants, rooms, devices) a shard has in memory. Sampled every second.
    ///
    /// `shard-manager status --json` shows the sum as `condition.agents`. Placement by load counts calls instead.
    fn load(&self, state: &Self::State) -> u32 {
        let _ = state;
        0
    }
}

/// For a service that keeps nothing for a shard, such as one that uses only `leasehold-objects`.
impl Handler for () {
    type State = ();
    const MAY_BLOCK: bool = false;

    async fn on_assigned(&self, _: &Lease) -> Result<(), Refusal> {
        Ok(())
    }

    async fn on_lost(&self, _: &Lease, _: Lost) {}
}

/// Why this process lost a shard without an orderly hand-over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Lost {
    /// The lease was not renewed in time, or the manager ended it.
    #[error("the lease ended")]
    LeaseEnded,
    /// Running calls and `on_revoked` together took longer than the grace.
    #[error("the hand-over took longer than the grace")]
    GraceOver,
    /// The shard moved before `on_assigned` returned.
    #[error("the shard moved while it was loading")]
    MovedWhileLoading,
    /// The manager assigned the shard again under another epoch.
    #[error("the shard has a new epoch")]
    EpochChanged,
    /// You called [`Lease::fenced`].
    #[error("storage has recorded another owner")]
    Fenced,
    /// `on_assigned` or `on_revoked` panicked.
    #[error("a callback panicked")]
    Panicked,
}

/// Why [`Handler::on_assigned`] does not take a shard. A [`std::error::Error`] converts into [`Refusal::elsewhere`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal(pub(crate) Objection);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Objection {
    /// See [`Refusal::elsewhere`].
    Elsewhere(String),
    /// See [`Refusal::fenced`].
    Fenced(u64),
    /// The shard was delegated to another process (see `Lease::delegate`), and that process has lost it.
    Dropped,
    /// The answer of the default `on_prepare`.
    DoesNotPrepare,
}

impl Refusal {
    /// This process cannot serve the shard. The manager offers it to others, and `shard-manager explain` quotes `why`.
    #[must_use]
    pub fn elsewhere(why: impl fmt::Display) -> Self {
        Self(Objection::Elsewhere(why.to_string()))
    }

    /// Storage has recorded the epoch `recorded` for another writer. The manager assigns the shard again, under an
    /// epoch above `recorded`.
    ///
    /// This is how a cluster recovers after the manager's store was wiped or restored from a backup.
    #[must_use]
    pub const fn fenced(recorded: u64) -> Self {
        Self(Objection::Fenced(recorded))
    }
}

impl<E: std::error::Error> From<E> for Refusal {
    fn from(error: E) -> Self {
        Self::elsewhere(error)
    }
}

/// Turns errors that do not implement [`std::error::Error`], such as `anyhow::Error` and `Box<dyn Error>`, into a [`Refusal`].
pub trait OrRefuse<T> {
    /// Maps the error to [`Refusal::elsewhere`]. It is formatted with `{:#}`, which includes the causes of an `anyhow::Error`.
    ///
    /// # Errors
    /// `self` is an error.
    fn or_refuse(self) -> Result<T, Refusal>;
}

impl<T, E: fmt::Display> OrRefuse<T> for Result<T, E> {
    fn or_refuse(self) -> Result<T, Refusal> {
        self.map_err(|error| Refusal::elsewhere(format_args!("{error:#}")))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Objection::Elsewhere(why) => f.write_str(why),
            Objection::Fenced(recorded) => write!(f, "storage has recorded epoch {recorded} for another writer"),
            Objection::Dropped => f.write_str("the shard was dropped"),
            Objection::DoesNotPrepare => f.write_str("the handler has no on_prepare"),
        }
    }
}
