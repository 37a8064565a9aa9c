//! Takes calls and messages into the queues of their keys, and answers each of them once.
//!
//! A *run* is one call or message, and has a number. A call joins a [`Batch`] at once. A message first waits for a
//! [`Pass`], so that background work leaves time for callers.

pub(crate) mod batch;
mod pending;
mod turns;

pub(crate) use batch::Batch;
pub(crate) use turns::Turns;

use crate::background::Pass;
use crate::cache::Cache;
use crate::methods::{Served, Table, migration};
use crate::store::Kinds;
use crate::{Error, Store, lock};
use futures::FutureExt;
use leasehold_objects_calls::{Calls, MIGRATE_METHOD, Run, WOULD_MIGRATE_METHOD};
use leasehold_objects_storage::{AnyShards, Routine};
use pending::{Ended, Pending};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

/// Runs the methods of one store.
#[derive(Clone)]
pub(crate) struct Queues(Arc<Shared>);

struct Shared {
    shards: AnyShards,
    calls: Arc<Calls>,
    methods: Table,
    kinds: Kinds,
    /// The messages that wait for a [`Pass`].
    unadmitted: Mutex<HashMap<u64, Run>>,
    /// The batch of each run that has no answer yet.
    open: Mutex<HashMap<u64, Arc<Batch>>>,
}

impl Queues {
    pub fn new(store: &Store, methods: Table) -> Self {
        Self(Arc::new(Shared {
            shards: store.shards.clone(),
            calls: Arc::clone(&store.cache.calls),
            methods,
            kinds: Arc::clone(&store.kinds),
            unadmitted: Mutex::default(),
            open: Mutex::default(),
        }))
    }

    fn enqueue(&self, run: &Run, pass: Option<Pass>) -> Result<(), Error> {
        let shared = &self.0;
        let served = shared.served(&run.object.kind, &run.method)?;
        let enqueued = self.join_batch(run, &served, pass);
        if enqueued.is_err() {
            served.kind.turns.refused.inc();
        }
        enqueued
    }

    fn join_batch(&self, run: &Run, served: &Arc<Served>, pass: Option<Pass>) -> Result<(), Error> {
        let shared = &self.0;
        let lease = &run.lease;
        let bound = (served.bind)(&run.args)?;

        let is_leaving = tokio::task::unconstrained(lease.ending()).now_or_never().is_some();
        if (is_leaving && !run.holds) || shared.shards.enter_leaving(lease.shard()).is_err() {
            return Err(not_here());
        }

        let cache = &served.kind.cache;
        let object = cache.object(lease, &run.object);
        let waiting = object.count_waiting(&cache.metrics.waiting)?;
        let pending = Pending::new(run, served, bound, waiting, pass);

        // The lock is taken before the run is queued, so that its answer cannot remove it from `open` before it is
        // there.
        let mut open = lock(&shared.open);
        open.insert(run.number, Batch::join(shared, object, pending));
        Ok(())
    }

    fn run(&self, cache: &Cache, run: Run) -> Result<(), Error> {
        if !run.is_message {
            return self.enqueue(&run, None);
        }

        let routine = Routine { kind: run.object.kind.clone(), method: Some(run.method.clone()) };
        let own = self.clone();
        let number = run.number;
        let due = run.due.unwrap_or_else(|| cache.storage.now_ms());
        lock(&self.0.unadmitted).insert(number, run);
        cache.background.queue(routine, due, move |pass| own.admit(number, pass));
        Ok(())
    }

    fn admit(&self, number: u64, pass: Pass) {
        // The lock is kept until the run is queued, so that `withdraw` finds it in either `unadmitted` or `open`.
        let mut unadmitted = lock(&self.0.unadmitted);
        let Some(run) = unadmitted.remove(&number) else { return };
        let queued = self.enqueue(&run, Some(pass));
        drop(unadmitted);

        if let Err(error) = queued {
            self.0.calls.ran(number, Err(error));
        }
    }

    /// Refuses the run `number`, unless it has begun.
    fn withdraw(&self, number: u64) {
        let why =
            || Error::Unreachable("it waited for its turn until its deadline, or its timer was cancelled".to_owned());
        if lock(&self.0.unadmitted).remove(&number).is_some() {
            let calls = Arc::clone(&self.0.calls);
            tokio::spawn(async move { calls.ran(number, Err(why())) });
        }

        let batch = lock(&self.0.open).get(&number).cloned();
        let withdrawn = batch.map(|batch| batch.remove(|run| run.number == number));
        for pending in withdrawn.into_iter().flatten() {
            let shared = Arc::clone(&self.0);
            tokio::spawn(async move { shared.refuse(pending, why()) });
        }
    }
}

impl Shared {
    fn served(&self, kind: &str, method: &str) -> Result<Arc<Served>, Error> {
        let lacks = |what: String| Error::UnknownMethod(format!("the owner's release lacks the {what}"));
        let declared = || lock(&self.kinds).get(kind).cloned().ok_or_else(|| lacks(format!("kind {kind}")));
        match method {
            MIGRATE_METHOD => Ok(migration::served(&declared()?)),
            WOULD_MIGRATE_METHOD => Ok(migration::dry_run(&declared()?)),
            _ => {
                let served = self.methods.get(kind).and_then(|methods| methods.get(method));
                served
                    .cloned()
                    .ok_or_else(|| lacks(format!("method {kind}.{method}, or its service does not serve that kind")))
            }
        }
    }

    /// Ends a run that has not begun.
    fn refuse(&self, pending: Pending, error: Error) {
        pending.served.kind.turns.refused.inc();
        self.answer(pending, Ended::refused(error));
    }

    fn answer(&self, pending: Pending, ended: Ended) {
        let Ended { outcome, failure } = ended;
        if let Some(failure) = &failure {
            pending.trace.fail(failure);
        }

        let number = pending.run.number;
        let began = pending.began;
        drop(pending);
        let batch = lock(&self.open).remove(&number);
        self.calls.ran_since(began, number, outcome);
        drop(batch);
    }
}

fn not_here() -> Error {
    Error::Unreachable("the shard is loading, or leaving the executor".to_owned())
}
