//! One turn of `open` or `once`, in three steps: wait for the turn, run the block, and commit.

use super::{Base, Changes, IN_TURN, Turn, check_not_nested};
use crate::cache::InUse;
use crate::hangs::{self, Code, Role};
use crate::metrics::Outcome;
use crate::object::{Answers, TurnGuard};
use crate::objects::Declared;
use crate::{Error, State, idempotency, rest};
use futures::FutureExt;
use leasehold_actors::extension::{AnyEntry, LeaseExt};
use leasehold_objects_calls::BLOCK_STEP;
use leasehold_objects_storage::strikes::Sort;
use leasehold_objects_storage::{AnyShards, Row};
use leasehold_shards::Lease;
use std::pin::pin;
use std::sync::Arc;

/// A turn that has reached the front of its queue.
pub(crate) struct Current<'a> {
    // The order of these three fields is their order of dropping: the turn, then the object, then the shard.
    guard: TurnGuard,
    pub object: InUse,
    /// Makes a hand-over of the shard wait for this turn. It is set when the block starts.
    entry: Option<AnyEntry>,
    row: Row,
    /// The result of an earlier turn with the same idempotency key, if there was one.
    pub repeated: Option<Arc<str>>,
    /// The method and the path of the HTTP request that the idempotency key belongs to.
    request_line: Option<Arc<str>>,
    changes: Changes,
    shards: &'a AnyShards,
    kind: &'a Arc<Declared>,
    outcome: Outcome<'a>,
}

impl<'a> Current<'a> {
    /// Waits for the turn, and loads the object. `once` is the turn's idempotency key, if it has one.
    ///
    /// The request does not enter the shard yet. So if a hand-over refuses it, it counts as not run and can be
    /// repeated.
    pub async fn wait(
        shards: &'a AnyShards,
        kind: &'a Arc<Declared>,
        key: &str,
        once: Option<&str>,
    ) -> Result<Self, Error> {
        let mut outcome = Outcome(&kind.turns.refused);
        check_not_nested()?;
        let request_line = idempotency::admit(shards, once)?;
        let object = kind.find(shards, key, once)?;

        let wait = async {
            let guard = object.take_turn(&kind.cache.metrics.waiting).await?;
            let repeated = async {
                let Some(once) = once else { return Ok(None) };
                object.result(once, request_line.as_deref()).await
            };
            Ok((guard, futures::try_join!(object.row(), repeated)?))
        };
        let (guard, (row, repeated)) = while_served(shards, &object.lease, wait.then(rest::before)).await?;

        if repeated.is_some() {
            outcome.0 = &kind.turns.repeated;
        }
        Ok(Self {
            guard,
            object,
            entry: None,
            row,
            repeated,
            request_line,
            changes: Changes::none(),
            shards,
            kind,
            outcome,
        })
    }

    /// Enters the shard, runs `block` on a copy of the state, and notes what it has changed. The inner error is the
    /// block's own, or says that the key's blocks are held. Neither counts as a failure for operators.
    pub async fn run<T: State, R, E: From<Error>>(
        &mut self,
        block: impl AsyncFnOnce(&mut Turn<T>) -> Result<R, E>,
    ) -> Result<Result<R, E>, Error> {
        let can_be_held = self.object.storage.holds_keys() && !hangs::is_in_background();
        let role = if can_be_held { Role::Work(Sort::Open) } else { Role::Named };
        if let Role::Work(work) = role {
            let check = hangs::check_hold(&self.object, work).map(Ok);
            if let Err(held) = while_served(self.shards, &self.object.lease, check).await? {
                return Ok(Err(held.into()));
            }
        }

        let base = Base {
            object: self.object.shared(),
            kind: Arc::clone(self.kind),
            row: self.row.clone(),
            due: None,
            is_message: false,
        };
        let (mut turn, before) = Turn::begin(base)?;

        self.entry = Some(self.shards.enter(self.object.lease.shard())?);
        // The turn counts as failed until `commit` has succeeded.
        self.outcome.0 = &self.kind.turns.failed;
        let polls = &self.kind.cache.polls;
        let code = Code::new(&self.object.id, BLOCK_STEP, role);
        let returned = {
            let block = pin!(IN_TURN.scope((), async { block(&mut turn).await }));
            self.object.until_cancelled(polls.watch(Arc::clone(&code), block)).await?
        };
        if returned.is_ok() {
            // The functions of derived tables are the user's code too, and may block their thread.
            let runs_functions = !self.kind.codec.options.tables.derived.is_empty();
            let end = || turn.end(&before);
            self.changes = if runs_functions { polls.run(&code, end)? } else { end()? };
        }
        Ok(returned)
    }

    /// Stores the changes together with `result`, which is an idempotency key and its value.
    pub async fn commit(self, result: Option<(Arc<str>, Arc<str>)>) -> Result<(), Error> {
        let Self { guard, object, entry, row, request_line, changes, kind, mut outcome, .. } = self;
        if changes.is_empty() && result.is_none() {
            outcome.0 = &kind.turns.unchanged;
            return object.commit(&guard, &row, changes, Answers::default()).await;
        }

        // The commit runs in a task of its own, so that it finishes even if the caller leaves. The task keeps the turn
        // and the shard until then.
        let commit = tokio::spawn(async move {
            let committed =
                object.commit(&guard, &row, changes, Answers { result, request_line, runs: Vec::new() }).await;
            drop((guard, object, entry));
            committed
        });
        commit.await.map_err(|error| Error::OutcomeUnknown(format!("a commit did not finish: {error}")))??;
        outcome.0 = &kind.turns.committed;
        Ok(())
    }
}

/// Awaits `work`, which must change nothing, for as long as the shard is served here.
///
/// When a hand-over begins, the request is refused at once, so that it can be repeated at the next owner. A request
/// that has already entered the shard must not be repeated. It may wait until half of the hand-over's grace period has
/// passed.
pub(crate) async fn while_served<T>(
    shards: &AnyShards,
    lease: &Lease,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let refusal = || Error::from(shards.refusal(lease.shard()));
    let hand_over = async {
        lease.ending().await;
        let has_entered = shards.check(lease.shard()).is_ok();
        if !has_entered {
            return None;
        }
        lease.half_the_grace().await;
        Some(Error::TurnCancelled(format!("{lease} began to move, and the call still waited at half the grace")))
    };

    tokio::select! {
        biased;
        cancelled = hand_over => Err(cancelled.unwrap_or_else(refusal)),
        done = lease.guard(work) => match done {
            Err(_) | Ok(Err(Error::TurnCancelled(_))) => Err(refusal()),
            Ok(_) if lease.valid_for().is_zero() => Err(refusal()),
            Ok(done) => done,
        },
    }
}
