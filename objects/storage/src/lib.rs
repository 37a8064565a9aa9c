//! Loads and commits objects, so that only the present owner of a shard can change them.
//!
//! `leasehold-objects` and the holder (`shard-executor hold`) share this crate. It caches no object, and is not a
//! public API.
//!
//! The database has a *record* of each shard. An owner *acquires* the shard by writing its *fence* there: its epoch,
//! and a *generation* that rises with each acquisition. Every read and write carries the fence, and the database
//! refuses one whose fence is outdated. A commit's *base* identifies the row on which its turn began.
//!
//! ```text
//! load, commit ─▶ request ─ waits for ─▶ shard (one task acquires its fence)
//!                    └──▶ batches ──▶ partitions ◀── alarms (one task for each kind) ──▶ marks, breaker
//! ```
//!
//! | The database | The request then |
//! | --- | --- |
//! | is unavailable, or the row is locked | Tries again until the deadline. |
//! | has another fence | Acquires the shard again. If another owner is recorded, the shard is lost. For missing writes, see `restores`. |
//! | is not this cluster's | Waits for a fence in vain. See `database_mark`. |
//! | has another version of the row, or refuses a value | Fails. The rest of its batch is not affected. |
//! | cannot write a user's table | Tries again while that is locked, and otherwise fails. See `tables`. |
//! | has failed over to another server | Acquires the shard again, and checks that the new server has the commit's base. |
//! | does not answer a write | Acquires a new generation, so that the write cannot land later. Then it looks the write up, and repeats it if need be. |

mod alarms;
mod backlog;
mod batches;
mod breaker;
mod causes;
mod clock;
mod connect;
mod database_mark;
mod deletions;
mod draft;
mod due;
pub mod entries;
mod erasures;
pub mod error;
mod failing_alarms;
mod inbox;
mod kept;
mod keys;
mod kinds;
pub mod limits;
mod marks;
mod memos;
mod messages;
mod metrics;
mod outages;
mod partitions;
pub mod problems;
mod refusals;
mod request;
mod restores;
mod shard;
mod slow;
pub mod strikes;
mod sweeps;
pub mod tables;
mod tasks;
mod timetable;
pub mod whole;

pub use backlog::Backlog;
pub use breaker::Trial;
pub use connect::{Database, Settings};
pub use draft::{Draft, NewOutput, Outgoing, RowStep, TaskId, random_id};
pub use due::Due;
pub use error::Error;
pub use inbox::Incoming;
pub use kept::KeptMessage;
pub use leasehold_persistence::objects::evidence::{ErrorReport, Evidence};
pub use leasehold_persistence::objects::messages::Routine;
pub use leasehold_persistence::objects::{Change, Commit, Encoded, ObjectId, Row, Stamp};
pub use marks::{Ending, MessageMark, RETRIED};
pub use refusals::Refusal;
pub use timetable::Timetable;

use alarms::Schedule;
use batches::Batches;
use database_mark::MarkGuard;
use failing_alarms::FailingAlarms;
use futures::future::OptionFuture;
use futures::{FutureExt, StreamExt};
use leasehold_actors::extension::Membership;
use leasehold_persistence::objects::entries::PageRead;
use leasehold_persistence::objects::memos::MemoRead;
use leasehold_persistence::objects::messages::EnvelopeRead;
use leasehold_persistence::objects::operations::ERASED_OUTCOME;
use leasehold_persistence::objects::{Error as StoreError, Fence, ObjectStore, Read, Wanted, Write};
use leasehold_shards::{Lease, NotMine};
use metrics::StorageMetrics;
use partitions::Partition;
use refusals::Refusals;
use request::Request;
use shard::Shard;
use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, SystemTime};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

/// The shards of a process, without the type of its handler.
pub type AnyShards = Box<dyn Membership<Lease, NotMine>>;

/// One executor's access to the objects of its shards in the database.
pub struct Storage {
    /// The whole database, for data that belongs to no shard.
    store: Arc<dyn ObjectStore>,
    partitions: Vec<Partition>,
    namespace: Arc<str>,
    /// The name of this executor.
    process: String,
    timeout: Duration,
    makes_secret: bool,
    /// The shards of this process, by number and epoch. Each stays until its lease is over.
    shards: Mutex<BTreeMap<(u32, u64), Arc<Shard>>>,
    /// `None` in a testkit.
    mark_guard: Option<MarkGuard>,
    refusals: Arc<Refusals>,
    acquisitions: Batches<Fence>,
    reads: Batches<Read>,
    pages: Batches<PageRead>,
    writes: Batches<Write>,
    lanes: tables::Lanes,
    memos: Batches<MemoRead>,
    envelopes: Batches<EnvelopeRead>,
    /// The kinds whose objects are documents.
    document_kinds: Mutex<HashSet<Arc<str>>>,
    messages: messages::Calls,
    inbox: inbox::Inbox,
    tasks: tasks::Calls,
    /// Limits the memory of requests that are under way. It has a permit for each of [`request::MAX_BYTES`].
    room: Semaphore,
    schedules: Mutex<Vec<Weak<Schedule>>>,
    /// Is called with each shard whose messages and timers must be read.
    observer: OnceLock<Box<dyn Fn(u32) + Send + Sync>>,
    marks: marks::Shared,
    breakers: breaker::Breakers,
    holds: strikes::Holds,
    /// Counts how often the database was found to have lost commits.
    restores: watch::Sender<u64>,
    failing_alarms: FailingAlarms,
    /// Lets one listing of keys run at a time, so that listings leave database sessions for loads.
    listing: tokio::sync::Mutex<()>,
    clock: Arc<clock::Clock>,
    metrics: StorageMetrics,
}

impl Storage {
    async fn start(
        store: Arc<dyn ObjectStore>,
        namespace: Arc<str>,
        settings: &Settings,
        shards: &AnyShards,
    ) -> Arc<Self> {
        shards.declare_partitions(store.partitions().len());
        sweeps::record_change_times(&*store).await;
        let refusals = Refusals::new(shards);
        let mark_guard = MarkGuard::start(&store, &namespace, shards, &refusals).await;
        let storage = Arc::new(Self {
            mark_guard,
            refusals,
            lanes: tables::Lanes::default(),
            acquisitions: Batches::start(&store, &namespace),
            reads: Batches::start(&store, &namespace),
            pages: Batches::start(&store, &namespace),
            writes: Batches::start(&store, &namespace),
            memos: Batches::start(&store, &namespace),
            envelopes: Batches::start(&store, &namespace),
            document_kinds: Mutex::default(),
            messages: messages::Calls::start(&store, &namespace),
            tasks: tasks::Calls::start(&store, &namespace),
            observer: OnceLock::new(),
            marks: marks::Shared::start(&store, &namespace),
            breakers: breaker::Breakers::default(),
            holds: strikes::Holds::new(settings.holds_keys),
            inbox: inbox::Inbox::start(&store, &namespace),
            partitions: Partition::all(&store),
            store,
            namespace,
            process: shards.name().to_owned(),
            timeout: settings.store_timeout,
            makes_secret: settings.makes_secret,
            shards: Mutex::default(),
            room: Semaphore::new(request::MAX_BYTES),
            schedules: Mutex::default(),
            restores: watch::Sender::default(),
            failing_alarms: FailingAlarms::default(),
            listing: tokio::sync::Mutex::default(),
            clock: clock::Clock::start(),
            metrics: StorageMetrics::new(&mut shards.metrics()),
        });

        let own = Arc::clone(&storage);
        let loaded = shards.loaded();
        let report = shards.reporter();
        let shards = shards.clone();
        // The background work ends with the stream of loaded shards. The other branches never return.
        tokio::spawn(async move {
            let serve = |lease: Lease| {
                own.shard(&lease).is_loaded.store(true, Ordering::Release);
                own.look_for_work(lease.shard());
                std::future::ready(())
            };
            tokio::select! {
                () = loaded.for_each(serve) => {}
                () = own.report_failing_alarms() => {}
                () = causes::report_refusals(&*own.store, &report) => {}
                () = causes::report_clock(&*own.store, &report) => {}
                () = own.sweep() => {}
                Some(()) = OptionFuture::from(own.mark_guard.as_ref().map(MarkGuard::run)) => {}
                never = own.follow_holds(&shards) => match never {},
            }
        });
        storage
    }

    /// How long a load or a commit may take.
    #[must_use]
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The name of this executor.
    #[must_use]
    pub fn process(&self) -> &str {
        &self.process
    }

    /// See [`Settings::makes_secret`].
    #[must_use]
    pub const fn makes_secret(&self) -> bool {
        self.makes_secret
    }

    /// The whole database and this cluster's namespace in it, for data that belongs to no shard.
    #[must_use]
    pub const fn store(&self) -> (&Arc<dyn ObjectStore>, &Arc<str>) {
        (&self.store, &self.namespace)
    }

    /// Has `observer` called with each shard whose messages and timers must be read, as when the shard was acquired or
    /// the database has lost commits.
    ///
    /// # Panics
    /// At the second call.
    pub fn observe(&self, observer: impl Fn(u32) + Send + Sync + 'static) {
        assert!(self.observer.set(Box::new(observer)).is_ok(), "a storage has one observer");
    }

    /// Makes this process take no shards until the result is dropped. Anybody may read `why` at the health path.
    #[must_use]
    pub fn refuse_shards(&self, why: &str) -> Refusal {
        self.refusals.add(why)
    }

    /// The shards that this process holds.
    pub fn held(&self) -> Vec<u32> {
        lock(&self.shards).keys().map(|(shard, _)| *shard).collect()
    }

    /// The deadline of a request that is made now.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Reads an object. No delayed write can change the row after this read: neither a write of an earlier owner, nor a
    /// write of this process whose call has already returned.
    ///
    /// # Errors
    /// Every method that takes a lease fails with [`Error::TurnCancelled`] if that lease is over.
    pub async fn load(self: &Arc<Self>, lease: &Lease, id: &ObjectId, deadline: Instant) -> Result<Row, Error> {
        limits::check_keys(id, None)?;
        let mut request = Request::new(self, lease, id, 0, deadline)?;
        let mut restores = self.restores();

        let mut row = request.read(Wanted::Row).await?;
        // If the database was restored during the read, the row may be from before the restore.
        while restores.borrow_and_update().has_changed() {
            row = request.read(Wanted::Row).await?;
        }

        self.metrics.loads.inc();
        Ok(row)
    }

    /// Reads the result that is stored under `idempotency_key`, as JSON text.
    ///
    /// # Errors
    /// This and the next method fail with [`Error::ResultErased`] if the object was erased since.
    pub async fn result(
        self: &Arc<Self>,
        lease: &Lease,
        id: &ObjectId,
        idempotency_key: &str,
        deadline: Instant,
    ) -> Result<Option<Arc<str>>, Error> {
        limits::check_keys(id, Some(idempotency_key))?;
        self.stored_json(lease, id, Wanted::Result(idempotency_key.into()), deadline).await
    }

    /// Reads the outcome that is stored for the call with the id `call`, as JSON text.
    pub async fn outcome(
        self: &Arc<Self>,
        lease: &Lease,
        id: &ObjectId,
        call: &Arc<str>,
        deadline: Instant,
    ) -> Result<Option<Arc<str>>, Error> {
        self.stored_json(lease, id, Wanted::Outcome(call.clone()), deadline).await
    }

    async fn stored_json(
        self: &Arc<Self>,
        lease: &Lease,
        id: &ObjectId,
        wanted: Wanted,
        deadline: Instant,
    ) -> Result<Option<Arc<str>>, Error> {
        let mut request = Request::new(self, lease, id, 0, deadline)?;
        request.fence_after_wipe().await?;

        let Some(Encoded::Json(json)) = request.read(wanted).await?.state else { return Ok(None) };
        if *json == *ERASED_OUTCOME {
            let why = "the request has run before, and its result was erased with the object";
            return Err(Error::ResultErased(error::about(id, lease, why)));
        }
        Ok(Some(json))
    }

    /// Stores a commit, and returns the row's new stamp. The stamp is a fingerprint of the row, and is the base of the
    /// next commit.
    ///
    /// The caller must not cancel the future, and must not load or commit the same object meanwhile.
    pub async fn commit(
        self: &Arc<Self>,
        lease: &Lease,
        commit: &Commit,
        deadline: Instant,
    ) -> Result<Option<Stamp>, Error> {
        let began = Instant::now();
        let written = self.write(lease, commit, deadline).await;

        let outcome = match written {
            Ok(_) => "applied",
            Err(Error::OutcomeUnknown(_)) => "unknown",
            Err(_) => "refused",
        };
        self.metrics.commits.get_or_create(&[("outcome", outcome)]).inc();
        self.metrics.commit_time.observe(began.elapsed().as_secs_f64());

        if matches!(written, Ok(_) | Err(Error::OutcomeUnknown(_) | Error::StoreUnavailable(_))) {
            // The lease counts the outcomes of writes, so that `status` can name a process whose writes fail.
            lease.write(std::future::ready(written.as_ref())).now_or_never();
        }
        written
    }

    async fn write(
        self: &Arc<Self>,
        lease: &Lease,
        commit: &Commit,
        deadline: Instant,
    ) -> Result<Option<Stamp>, Error> {
        limits::check_keys(&commit.id, commit.result.as_ref().map(|(key, _)| &**key))?;
        limits::check_values(commit).map_err(|why| Error::InvalidState(error::about(&commit.id, lease, why)))?;

        let deletion_memos = self.deletion_memos(commit);
        let commit = if deletion_memos.is_empty() {
            commit
        } else {
            &Commit { memos: [&commit.memos[..], &deletion_memos].concat(), ..commit.clone() }
        };

        let mut request = Request::new(self, lease, &commit.id, commit.bytes(), deadline)?;
        let stamp = if commit.erases { Box::pin(request.erase(commit)).await? } else { request.write(commit).await? };
        if let Some(Some(at)) = commit.change.alarm() {
            self.note_alarm(&commit.id.kind, lease.shard(), at);
        }
        Ok(stamp)
    }

    /// When this process began to hold the shard under `lease`, in Unix milliseconds.
    pub fn held_since_ms(&self, lease: &Lease) -> i64 {
        lock(&self.shards).get(&(lease.shard(), lease.epoch())).map_or_else(|| self.now_ms(), |shard| shard.since_ms)
    }

    /// The shard of `lease`. The first call begins to acquire it.
    fn shard(self: &Arc<Self>, lease: &Lease) -> Arc<Shard> {
        let place = (lease.shard(), lease.epoch());
        let start = || {
            let shard = Arc::new(Shard::new(lease, self.now_ms()));
            let storage = Arc::clone(self);
            let own = Arc::clone(&shard);
            tokio::spawn(async move {
                let read_holds = async {
                    storage.read_holds_for_shard().await;
                    own.knows_holds.set(()).ok();
                };
                let resume_wipes = async {
                    tokio::select! {
                        biased;
                        _ = own.lease.over() => {}
                        () = storage.resume_wipes(&own) => {}
                    }
                };
                tokio::join!(own.keep_acquired(&storage), read_holds, resume_wipes);
                lock(&storage.shards).remove(&place);
                storage.partition(place.0).checks.note_departure(&own);
            });
            shard
        };
        Arc::clone(lock(&self.shards).entry(place).or_insert_with(start))
    }
}

/// Converts a time to Unix milliseconds. Any time before 1970 gives -1.
#[must_use]
pub fn unix_ms(time: SystemTime) -> i64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(-1, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// The reverse of [`unix_ms`], from 1970 on.
#[must_use]
pub fn system_time(unix_ms: i64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms.max(0).cast_unsigned())
}

/// Locks a mutex whose value stays valid when a thread panics.
pub fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
