//! Calls, messages and tasks of objects, which `leasehold-objects` and the holder share. It is not a public API.
//!
//! Any process can ask for a method of any object, but only the owner of the object's key may run it. The `client`
//! module takes a request to that owner, and the `owner` module carries it out. The `outbox` module sends the stored
//! messages and timers that are due. The user's code runs behind the [`Runner`] trait.
//!
//! ```text
//! call, query ─▶ client ─┬─ this process has the shard ──────────────▶ owner ─▶ Runner: the method, then Calls::commit
//!        outbox ─▶ ┘     └─ HTTP ─▶ the owner's middleware ─▶ serve ─▶ ┘  └───▶ reads
//! ```
//!
//! | An attempt to reach the owner ends | A call | A message |
//! | --- | --- | --- |
//! | not sent, or "not here" | is repeated until its deadline | is repeated until its deadline, and has then failed |
//! | without an answer | is repeated once, under the same id | has failed |
//! | with another refusal | has not run, unless an earlier attempt went unanswered | has failed |
//! | with the method's error | ends with that error | has failed |
//!
//! A message that has failed stays in the database, and is delivered again after a pause. One that its method rejects
//! leaves its queue, and is kept for an operator.
//!
//! A *turn* is one run of user code that has an object to itself. An *outcome* is the result or error of a method, as
//! JSON text. The *reserved path* is the HTTP path at which an owner takes the requests of other processes.

mod client;
mod fingerprint;
mod import;
mod local;
mod metrics;
mod outbox;
mod outcome;
mod owner;
mod plain_text;
mod secret;
mod tables;
mod tasks;
pub mod testkit;
mod wire;

pub use client::{Call, Client, Posted, TestNetwork};
pub use import::{Expected, Upload};
pub use local::{CallId, LocalRun, Tried};
pub use metrics::{
    BLOCK_STEP, EndCounts, Figures, InstanceChange, InstanceEnd, LastError, LiveCounts, LiveStatus, LiveSummary,
    MethodStatistics, Room, RoomSelection, Sort, StepEnds, StepError, Subject,
};
pub use outcome::{CONSTRAINT_CODE, DELETED_CODE, NOT_FOUND_CODE, Outcome, is_too_large_outcome, violation_in};
pub use owner::{
    Derivation, LONG_TURN, LongTurn, MAX_LONG_TURNS, MIGRATE_METHOD, Operated, Run, RunId, Runner, Successor,
    WOULD_MIGRATE_METHOD,
};
pub use plain_text::plain_text_check;
pub use secret::{SecretSource, stored_secret};
pub use tables::{Declaration, Derived, RowsVerdict};
pub use tasks::{Attempt, StopReason, TaskDefinition, Tasks};
pub use wire::{
    Answer, Appended, CONTENT_TYPE, Follow, MAX_REQUEST_BYTES, Operation, OutputRead, Query, RunningTurn, State,
    WhichTask,
};

use fingerprint::Fingerprint;
use futures::FutureExt;
use http::StatusCode;
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_objects_storage::{AnyShards, Change, Commit, Draft, Encoded, Error, ObjectId, Stamp, Storage, unix_ms};
use leasehold_persistence::objects::effects::{CommitMarker, Expiry};
use leasehold_shards::Lease;
use metrics::Metrics;
use outbox::Outbox;
use owner::Owner;
use secret::Secret;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::time::Instant;

/// The calls, messages and tasks of one executor.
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
        let metrics = Metrics::default();
        let (store, namespace) = storage.store();
        let secret = Arc::new(Secret::of_executor(store, namespace));
        if storage.makes_secret() {
            tokio::spawn(Arc::clone(&secret).make());
        }
        metrics.register(&mut shards.metrics());

        let owner = Arc::new(Owner::new(storage, shards.clone(), &metrics));
        let client = Client::new(Some(Arc::clone(&owner)), shards.reach(), Arc::clone(&secret), metrics.clone());
        let tasks = Tasks::start(storage, shards, client.clone(), &owner, metrics.clone());
        let outbox = Outbox::new(storage, client.clone(), Arc::clone(&tasks), &owner.watches, metrics);

        // The background work ends when the process leaves the cluster.
        let listen = Arc::clone(&owner.watches).listen();
        let work = futures::future::join3(Arc::clone(&outbox).run(), Arc::clone(&owner).wake_after_restores(), listen);
        tokio::spawn(futures::future::select(work.boxed(), shards.left()));

        Arc::new(Self { storage: Arc::clone(storage), secret, owner, client, outbox, tasks })
    }

    /// The client that calls and reads any object of the cluster.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// The tasks that this process runs.
    #[must_use]
    pub fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Sets the runner that executes methods from now on. Without a runner, callers wait. The runs that the previous
    /// runner has not finished end with an unknown outcome.
    pub fn set_runner(&self, runner: Option<Arc<dyn Runner>>) {
        self.tasks.set_runner(runner.clone());
        self.owner.runs.set_runner(runner);
    }

    /// Reads the result of the block that has used `idempotency_key`, as JSON text. `request_line` is the method and
    /// the path of the HTTP request that the key belongs to, if it belongs to one.
    ///
    /// # Errors
    /// As [`Storage::result`], or [`Error::InvalidArgument`] if that block had another `request_line` (A3).
    pub async fn result(
        &self,
        lease: &Lease,
        id: &ObjectId,
        idempotency_key: &str,
        request_line: Option<&str>,
        deadline: Instant,
    ) -> Result<Option<Arc<str>>, Error> {
        let result = self.storage.result(lease, id, idempotency_key, deadline).await?;
        if result.is_some()
            && let Some(line) = request_line
        {
            let own = Fingerprint::of_block(idempotency_key, line);
            own.check(&self.storage, lease, id, "another HTTP method or path", deadline).boxed().await?;
        }
        Ok(result)
    }

    /// Ends the run `number`. `ended` is its outcome as JSON text, or the reason why it has stored nothing. If the run
    /// has a commit, call this only once that commit is durable.
    pub fn ran(&self, number: u64, ended: Result<Arc<str>, Error>) {
        self.ran_since(None, number, ended);
    }

    /// Like [`ran`](Self::ran), with the time at which the method began. The metrics count the time before it as
    /// waiting.
    pub fn ran_since(&self, began: Option<Instant>, number: u64, ended: Result<Arc<str>, Error>) {
        self.owner.runs.end(number, ended, began);
    }

    /// Counts a call that the application has queued by itself, and that has `ended` with its first attempt.
    pub fn count_local(&self, object: &ObjectId, run: &LocalRun, ended: Result<&str, &Error>) {
        self.owner.count_local_run(object, run, ended);

        // A caller that has waited for its whole timeout was told that the outcome is unknown.
        if run.called.elapsed() > run.timeout {
            self.client.count_call(run.called, Some(&Error::OutcomeUnknown("it has ended too late".to_owned())));
        } else {
            self.client.count_call(run.called, ended.err());
        }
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

    /// Declares the tables of `kind`. Call it before any commit of that kind. It begins to check and to fill them.
    ///
    /// # Errors
    /// A name is wrong, or a table is declared twice. Each commit of the kind then fails with this error too.
    pub fn declare_tables(&self, kind: &Arc<str>, tables: Vec<Declaration>) -> Result<(), Error> {
        self.owner.declare_tables(kind, tables)
    }

    /// For a test in which another application begins: forgets all declared tables.
    pub fn forget_tables(&self) {
        self.owner.tables.clear();
    }

    /// Answers [`Runner::derive`] with a result for each of its first objects, and for at least one.
    pub fn derived(&self, number: u64, results: Vec<Derived>) {
        self.owner.runs.end_derivation(number, results);
    }

    /// Adds to `commit` what its turns have drafted, and the outcome of each run that it completes.
    ///
    /// `runs` pairs a run with an outcome. If a number occurs again, the further outcomes belong to that
    /// run's [successors](Run::successors). `request_line` is stored with the commit's result, for
    /// [`result`](Self::result).
    ///
    /// # Errors
    /// The draft is invalid, or a run is not open.
    pub fn prepare(
        &self,
        mut commit: Commit,
        mut draft: Draft,
        runs: Vec<(RunId, Arc<str>)>,
        request_line: Option<&str>,
    ) -> Result<Commit, Error> {
        let fingerprint =
            commit.result.as_ref().zip(request_line).map(|((key, _), line)| Fingerprint::of_block(key, line));
        commit.tables =
            self.owner.tables.changes(&commit, std::mem::take(&mut draft.rows), runs.len() > 1)?.map(Arc::new);

        // Inserted rows and erasures need a receipt, since the object's row does not show whether they were stored.
        let inserts =
            commit.tables.iter().flat_map(|it| it.steps.iter().flatten()).any(|rows| !rows.table.is_derived());
        if draft.is_empty() && runs.is_empty() && fingerprint.is_none() && !inserts && !commit.erases {
            return Ok(commit);
        }

        // A change of entries raises the row's version, even if the state stays the same.
        if commit.change == Change::Keep && !draft.entries.is_empty() {
            commit.change = Change::Save { state: None, alarm: None };
        }
        let mut effects = self.owner.effects_of(draft)?;
        self.owner.runs.complete(&mut commit, runs, &mut effects, self.storage.now_ms())?;
        effects.outcomes.extend(fingerprint.map(|it| it.0));

        // A commit that saves needs no receipt if it has another marker. An outcome must not expire before its lookup.
        if matches!(commit.change, Change::Save { .. }) {
            let needed_until = unix_ms(SystemTime::now() + self.storage.timeout() + wire::CLOCK_MARGIN / 2);
            let lasts = |expiry| match expiry {
                Expiry::At(time) => time >= needed_until,
                Expiry::After(ms) => ms >= effects.receipt_kept_ms,
            };
            if let Some(outcome) = effects.outcomes.last().filter(|it| lasts(it.expiry)) {
                effects.marker = CommitMarker::Outcome(outcome.id.clone());
            } else if let Some(message) = effects.consumes.first() {
                effects.marker = CommitMarker::Consumed(*message);
            }
        }

        Ok(Commit { effects: Some(Arc::new(effects)), ..commit })
    }

    /// Stores a commit, and then tells the waiting readers, the running tasks and the outbox.
    /// Every commit of a turn goes through here. One that erases its object also [waits](Storage::await_erasure) for that.
    ///
    /// # Errors
    /// As [`Storage::commit`].
    pub async fn commit(&self, lease: &Lease, commit: &Commit, deadline: Instant) -> Result<Option<Stamp>, Error> {
        let committed = self.owner.commit(lease, commit, deadline).await;
        if matches!(committed, Ok(_) | Err(Error::OutcomeUnknown(_))) {
            self.owner.note_commit(commit);
            self.outbox.note_commit(lease.shard(), commit);
        }
        if commit.erases && committed.is_ok() {
            self.storage.await_erasure(lease, &commit.id, deadline).boxed().await;
        }
        committed
    }

    /// Carries out the operation that a [`Runner`] was given as `number`. Call this in the object's turn, and
    /// do not drop the future before it ends.
    ///
    /// # Errors
    /// The row may have changed despite an error, so it must be loaded again.
    pub async fn operate(
        &self,
        number: u64,
        lease: &Lease,
        id: &ObjectId,
        deadline: Instant,
    ) -> Result<Operated, Error> {
        self.owner.carry_out(self, number, lease, id, deadline).await
    }

    /// Replaces the list of long turns. Call it once a second while there are any, and once more after the last has
    /// ended.
    pub fn note_long_turns(&self, turns: Vec<LongTurn>) {
        self.owner.note_long_turns(turns);
    }

    /// Adds a report of the application. Until its first one, operators are told that its live objects are unknown.
    pub fn note_figures(&self, figures: Figures) {
        self.owner.metrics.reported.add(figures, self.storage.process());
    }

    /// Forgets the live instances of an application that has disconnected.
    pub fn forget_instances(&self) {
        self.owner.metrics.reported.instances.forget(self.storage.now_ms());
    }

    /// Answers a POST of the reserved path, whose header `Leasehold-Proof` is `proof`.
    pub async fn serve(&self, proof: &str, body: &[u8]) -> (StatusCode, String) {
        let answer = async {
            self.secret.check(proof, body).await?;
            self.owner.respond(body).await
        };
        match answer.await {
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
        // The tasks are checked before and after the outbox. Another thread may move work between the two meanwhile,
        // and a single check of each could miss that work.
        self.tasks.is_busy() || self.outbox.is_busy() || self.tasks.is_busy()
    }
}
