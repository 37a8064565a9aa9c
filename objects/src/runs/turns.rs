//! The [`Runner`] of a Rust process: carries out the work that `leasehold-objects-calls` has received for its objects.
//!
//! Calls and messages go to [`Queues`], attempts of tasks to [`Attempts`], and requests for rows to [`derivations`].
//! Reads and an operator's commands, called *operations*, are carried out here.

use super::{Queues, not_here};
use crate::cache::{Cache, InUse};
use crate::methods::Table;
use crate::store::Kinds;
use crate::tables::derivations;
use crate::tasks::Attempts;
use crate::{Error, Store, lock};
use leasehold_objects_calls::{Attempt, Derivation, Run, Runner, StopReason};
use leasehold_objects_storage::{AnyShards, ObjectId};
use leasehold_shards::Lease;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

/// A sender for each operation, by its number. Dropping it withdraws the operation, if that still waits for its turn.
type Withdrawals = Arc<Mutex<HashMap<u64, oneshot::Sender<()>>>>;

pub(crate) struct Turns {
    shards: AnyShards,
    cache: Arc<Cache>,
    kinds: Kinds,
    queues: Queues,
    /// `None` until the service serves its methods and tasks.
    attempts: Option<Arc<Attempts>>,
    withdrawals: Withdrawals,
}

impl Turns {
    pub fn new(store: &Store, methods: Table, attempts: Option<Arc<Attempts>>) -> Self {
        Self {
            shards: store.shards.clone(),
            cache: Arc::clone(&store.cache),
            kinds: Arc::clone(&store.kinds),
            queues: Queues::new(store, methods),
            attempts,
            withdrawals: Arc::default(),
        }
    }
}

impl Runner for Turns {
    fn takes_runs(&self) -> bool {
        self.attempts.is_some()
    }

    fn keeps_time(&self) -> bool {
        true
    }

    fn operate(&self, number: u64, lease: &Lease, id: &ObjectId, deletes: bool) -> Result<(), Error> {
        let shards = self.shards.clone();
        let cache = Arc::clone(&self.cache);
        let object = cache.object(lease, id);
        let withdrawals = Arc::clone(&self.withdrawals);
        let (withdraw, withdrawn) = oneshot::channel();
        lock(&withdrawals).insert(number, withdraw);

        tokio::spawn(async move {
            let ended = operate(&shards, &cache, object, number, deletes, withdrawn).await;
            lock(&withdrawals).remove(&number);
            cache.calls.ran(number, ended.map(|()| r#"{"result":null}"#.into()));
        });
        Ok(())
    }

    fn run(&self, run: Run) -> Result<(), Error> {
        self.queues.run(&self.cache, run)
    }

    fn peek(&self, number: u64, lease: &Lease, id: &ObjectId) -> Result<(), Error> {
        let calls = Arc::clone(&self.cache.calls);
        let object = self.cache.object(lease, id);
        tokio::spawn(async move {
            object.lease.add_cost(1);
            match object.read().await.and_then(|row| object.check_lease().map(|()| row)) {
                Ok(row) => calls.peeked(number, row.state),
                Err(error) => calls.ran(number, Err(error)),
            }
        });
        Ok(())
    }

    fn derive(&self, derivation: Derivation) -> Result<(), Error> {
        let kind = lock(&self.kinds).get(&*derivation.kind).cloned();
        derivations::begin(kind, derivation)
    }

    fn withdraw(&self, number: u64) {
        lock(&self.withdrawals).remove(&number);
        self.queues.withdraw(number);
    }

    fn attempt(&self, attempt: Attempt) -> Result<(), Error> {
        self.attempts.as_ref().ok_or_else(not_here)?.begin(&self.cache, attempt)
    }

    fn stop_attempt(&self, number: u64, _: StopReason) {
        if let Some(attempts) = &self.attempts {
            attempts.stop(number);
        }
    }
}

/// Waits for a turn of `object`, and carries out the operation `number` in it.
async fn operate(
    shards: &AnyShards,
    cache: &Cache,
    object: InUse,
    number: u64,
    deletes: bool,
    withdrawn: oneshot::Receiver<()>,
) -> Result<(), Error> {
    let lease = &object.lease;
    let turn = tokio::select! {
        biased;
        () = lease.ending() => Err(not_here()),
        _ = withdrawn => Err(Error::Unreachable("it waited for its turn until its deadline".to_owned())),
        turn = lease.guard(object.take_turn(&cache.metrics.waiting)) => turn.map_err(|_| not_here())?,
    }?;
    let _entry = shards.enter_leaving(lease.shard())?;
    object.operate(&turn, number, deletes).await
}
