//! Calls, messages and tasks of objects, which `leasehold-objects` and the holder share. It is not a public API.
//!
//! ```text
//! call, query ─▶ client ─┬─ this process has the shard ──────────────▶ owner ─▶ Runner: the method, then Calls::commit
//!        outbox ─▶ ┘     └─ HTTP ─▶ the owner's middleware ─▶ serve ─▶ ┘  └───▶ reads
//! ```
//!
//! | An attempt ends | A call | A message |
//! | --- | --- | --- |
//! | not sent, or "not here" | is repeated until its deadline | the same; then it has failed |
//! | without an answer | is repeated once, under its id | has failed |
//! | with another refusal | has not run, unless an attempt went unanswered | has failed |
//! | with the method's error | ends | has failed |
//!
//! A message that has failed stays in the database, and comes again after a pause.

mod client;
mod metrics;
mod outbox;
mod outcome;
mod owner;
mod secret;
mod split;
mod tasks;
mod wire;

pub use client::{Call, Client, Posted, TestNetwork};
pub use metrics::MethodStatistics;
pub use outcome::{NOT_FOUND_CODE, Outcome};
pub use owner::{LONG_TURN, LongTurn, MAX_LONG_TURNS, MIGRATE_METHOD, Run, Runner, Successor, WOULD_MIGRATE_METHOD};
pub use secret::{SecretSource, stored_secret};
pub use split::refuse_other_store;
pub use tasks::{Attempt, StopReason, TaskDefinition, Tasks};
pub use wire::{
    Answer, Appended, CONTENT_TYPE, Follow, MAX_REQUEST_BYTES, Operation, OutputRead, Query, RunningTurn, State,
    WhichTask,
};

use futures::FutureExt;
use http::StatusCode;
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_objects_storage::{
    AnyShards, Change, Commit, Draft, Encoded, Error, ObjectId, Row, Stamp, Storage, unix_ms,
};
use leasehold_persistence::objects::effects::Expiry;
use leasehold_shards::Lease;
use metrics::Metrics;
use outbox::Outbox;
use owner::Owner;
use secret::Secret;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;
use tokio::time::Instant;

/// The calls and messages of one membership.
pub struct Calls {
    storage: Arc<Storage>,
    secret: Arc<Secret>,
    owner: Arc<Owner>,
    client: Client,
    outbox: Arc<Outbox>,
    tasks: Arc<Tasks>,
}

impl Calls {
    /// Begins to deliver the messages of `shards`, until the process leaves the cluster. Call it once for a storage.
    #[must_use]
    pub fn start(storage: &Arc<Storage>, shards: &AnyShards) -> Arc<Self> {
        let (metrics, secret) = (Metrics::default(), Arc::new(Secret::of_executor(storage.store())));
        if storage.makes_secret() {
            tokio::spawn(Arc::clone(&secret).make());
        }
        metrics.register(&mut shards.metrics());
        let owner = Arc::new(Owner::new(storage, shards.clone(), &metrics));
        let client = Client::new(Some(Arc::clone(&owner)), shards.reach(), Arc::clone(&secret), metrics.clone());
        let tasks = Tasks::start(storage, shards, client.clone(), &owner, metrics.clone());
        let outbox = Outbox::new(storage, client.clone(), (Arc::clone(&tasks), &owner.watches), metrics);
        let listen = Arc::clone(&owner.watches).listen();
        let work = futures::future::join3(Arc::clone(&outbox).run(), Arc::clone(&owner).wake_after_restores(), listen);
        tokio::spawn(futures::future::select(work.boxed(), shards.left()));
        tokio::spawn(futures::future::select(split::look(Arc::clone(storage), shards.clone()).boxed(), shards.left()));
        Arc::new(Self { storage: Arc::clone(storage), secret, owner, client, outbox, tasks })
    }

    /// Calls and reads any object of the cluster.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// The tasks that this process runs.
    #[must_use]
    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Says who runs methods from now on. Without a runner, callers wait. The runs of the last one end as unknown.
    pub fn set_runner(&self, runner: Option<Arc<dyn Runner>>) {
        self.tasks.set_runner(runner.clone());
        self.owner.runs.set_runner(runner);
    }

    /// Whether a call is refused if its idempotency key was used with other arguments. Otherwise that is logged.
    pub fn set_strict_idempotency(&self, is_strict: bool) {
        self.owner.arguments.is_strict.store(is_strict, Ordering::Relaxed);
    }

    /// Ends a run: with its outcome as JSON text, which is durable if it was committed, or with why it has stored nothing.
    pub fn ran(&self, number: u64, ended: Result<Arc<str>, Error>) {
        self.ran_since(None, number, ended);
    }

    /// The same, with when its method began. The metrics count the time before that as its wait.
    pub fn ran_since(&self, began: Option<Instant>, number: u64, ended: Result<Arc<str>, Error>) {
        self.owner.runs.end(number, ended, began);
    }

    /// The [stopwatch](Run::stopwatch) of a run that is open.
    #[must_use]
    pub fn stopwatch_of_run(&self, number: u64) -> Option<Stopwatch> {
        self.owner.runs.stopwatch(number)
    }

    /// Answers [`Runner::peek`] with the committed state, if the object has a row.
    pub fn peeked(&self, number: u64, state: Option<Encoded>) {
        self.owner.runs.end_peek(number, state);
    }

    /// Adds to `commit` what its turns have drafted, and the outcome of each run that it completes. A run's further outcomes
    /// are those of its [successors](Run::successors).
    ///
    /// # Errors
    /// The draft is invalid, or a run is not open.
    pub fn prepare(&self, mut commit: Commit, draft: Draft, runs: Vec<(u64, Arc<str>)>) -> Result<Commit, Error> {
        if draft.is_empty() && runs.is_empty() {
            return Ok(commit);
        }
        if commit.change == Change::Keep && !draft.entries.is_empty() {
            commit.change = Change::Save { state: None, alarm: None };
        }
        let mut effects = self.owner.effects_of(draft)?;
        self.owner.runs.complete(&commit, runs, &mut effects)?;
        if matches!(commit.change, Change::Save { .. }) {
            let needed_until = unix_ms(SystemTime::now() + self.storage.timeout() + wire::CLOCK_MARGIN / 2);
            let lasts = |expiry| match expiry {
                Expiry::At(time) => time >= needed_until,
                Expiry::After(ms) => ms >= effects.receipt_kept_ms,
            };
            effects.receipt_outcome = effects.outcomes.last().filter(|it| lasts(it.expiry)).map(|it| it.id.clone());
        }
        Ok(Commit { effects: Some(Arc::new(effects)), ..commit })
    }

    /// As [`Storage::commit`], and then tells those who wait for it. Every commit of a turn goes through here.
    ///
    /// # Errors
    /// As [`Storage::commit`].
    pub async fn commit(&self, lease: &Lease, commit: &Commit, deadline: Instant) -> Result<Option<Stamp>, Error> {
        let committed = self.storage.commit(lease, commit, deadline).await;
        if matches!(committed, Ok(_) | Err(Error::OutcomeUnknown(_))) {
            self.owner.note_commit(commit);
            self.outbox.note_commit(lease.shard(), commit);
        }
        committed
    }

    /// Carries out the operation that a [`Runner`] was given as `number`, and returns the row after it. Run it to its end, in
    /// the object's turn.
    ///
    /// # Errors
    /// The row may have changed nevertheless, so it must be loaded again.
    pub async fn operate(&self, number: u64, lease: &Lease, id: &ObjectId, deadline: Instant) -> Result<Row, Error> {
        self.owner.carry_out(self, number, (lease, id), deadline).await
    }

    /// Replaces what is known of long turns. Call it once a second while there are any, and once more after the last.
    pub fn note_long_turns(&self, turns: Vec<LongTurn>) {
        self.owner.note_long_turns(turns);
    }

    /// Answers a POST of the reserved path, whose header `Leasehold-Proof` is `proof`.
    pub async fn serve(&self, proof: &str, body: &[u8]) -> (StatusCode, String) {
        match async {
            self.secret.check(proof, body).await?;
            self.owner.respond(body).await
        }
        .await
        {
            Ok(response) => (StatusCode::OK, response),
            Err(error) => {
                let status = if matches!(error, Error::BadSecret(_)) { StatusCode::FORBIDDEN } else { error.status() };
                (status, wire::Response::new(None, Err(error)).text())
            }
        }
    }

    /// For a test: whether a message or a timer is being delivered or may be due, or a task is beginning or ending.
    #[must_use]
    pub fn has_due_messages(&self) -> bool {
        // Work passes between the two, and another thread may do that meanwhile.
        self.tasks.is_busy() || self.outbox.is_busy() || self.tasks.is_busy()
    }
}
