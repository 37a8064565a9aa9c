//! One turn of `open` or `once`, from its place in the queue to its commit (K3, K4).

use super::{Base, Changes, IN_TURN, Turn, check_not_nested};
use crate::cache::InUse;
use crate::metrics::Outcome;
use crate::object::TurnGuard;
use crate::objects::Declared;
use crate::{Error, State};
use leasehold_actors::extension::{AnyEntry, LeaseExt};
use leasehold_objects_storage::{AnyShards, Row};
use leasehold_shards::Lease;
use std::sync::Arc;

/// A turn whose time has come.
pub(crate) struct Current<'a> {
    // The turn is given up before the object, and the object before the shard.
    guard: TurnGuard,
    pub object: InUse,
    entry: Option<AnyEntry>,
    row: Row,
    /// The result that is stored under its idempotency key.
    pub repeated: Option<Arc<str>>,
    changes: Changes,
    shards: &'a AnyShards,
    kind: &'a Arc<Declared>,
    outcome: Outcome<'a>,
}

impl<'a> Current<'a> {
    /// Waits for the turn and loads the object. The request does not count as entered yet, so a refusal lets it be repeated.
    pub async fn wait(
        shards: &'a AnyShards,
        kind: &'a Arc<Declared>,
        key: &str,
        once: Option<&str>,
    ) -> Result<Self, Error> {
        let mut outcome = Outcome(&kind.turns.refused);
        check_not_nested()?;
        let object = kind.find(shards, key, once)?;
        let wait = async {
            let guard = object.take_turn(&kind.cache.metrics.waiting).await?;
            let repeated = async {
                let Some(once) = once else { return Ok(None) };
                object.result(once).await
            };
            Ok((guard, futures::try_join!(object.row(), repeated)?))
        };
        let (guard, (row, repeated)) = while_served(shards, &object.lease, wait).await?;
        if repeated.is_some() {
            outcome.0 = &kind.turns.repeated;
        }
        Ok(Self { guard, object, entry: None, row, repeated, changes: Changes::none(), shards, kind, outcome })
    }

    /// Enters the shard, runs `block` on a copy of the state, and notes what it has changed.
    pub async fn run<T: State, R, E: From<Error>>(
        &mut self,
        block: impl AsyncFnOnce(&mut Turn<T>) -> Result<R, E>,
    ) -> Result<R, E> {
        let (object, kind) = (self.object.shared(), Arc::clone(self.kind));
        let (mut turn, before) =
            Turn::begin(Base { object, kind, row: self.row.clone(), due: None, is_message: false })?;
        self.entry = Some(self.shards.enter(self.object.lease.shard()).map_err(Error::from)?);
        self.outcome.0 = &self.kind.turns.failed;
        let value = self.object.until_cancelled(IN_TURN.scope((), async { block(&mut turn).await })).await??;
        self.changes = turn.end(&before)?;
        Ok(value)
    }

    /// Stores the change together with `result`. That goes on, and keeps the turn and the shard, if the caller leaves.
    pub async fn commit(self, result: Option<(Arc<str>, Arc<str>)>) -> Result<(), Error> {
        let Self { guard, object, entry, row, changes, kind, mut outcome, .. } = self;
        if changes.is_empty() && result.is_none() {
            outcome.0 = &kind.turns.unchanged;
            return object.commit(&guard, &row, changes, (None, Vec::new())).await;
        }
        let commit = tokio::spawn(async move {
            let committed = object.commit(&guard, &row, changes, (result, Vec::new())).await;
            drop((guard, object, entry));
            committed
        });
        commit.await.map_err(|error| Error::OutcomeUnknown(format!("a commit did not finish: {error}")))??;
        outcome.0 = &kind.turns.committed;
        Ok(())
    }
}

/// Awaits `work`, which changes nothing, and then checks the lease. A hand-over refuses it at once, unless its request holds
/// the shard already: nobody may repeat such a request, so it has half the grace.
pub(crate) async fn while_served<T>(
    shards: &AnyShards,
    lease: &Lease,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let refused = async {
        lease.ending().await;
        shards.check(lease.shard()).ok()?;
        lease.half_the_grace().await;
        Some(Err(Error::TurnCancelled(format!("{lease} began to move, and the call still waited at half the grace"))))
    };
    let done = tokio::select! {
        biased;
        refused = refused => refused,
        done = lease.guard(work) => {done.ok().filter(|done| !lease.valid_for().is_zero() && !matches!(done, Err(Error::TurnCancelled(_))))}
    };
    done.unwrap_or_else(|| Err(shards.refusal(lease.shard()).into()))
}
