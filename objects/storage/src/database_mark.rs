//! Keeps an executor from serving objects from a database that is not its cluster's.
//!
//! An emptied database looks like that of a new cluster, and every key would begin again from its initial state. So the
//! database has a *mark*, a random id, which the managers remember. An executor compares the two when it starts, after
//! each acquisition of shards, and when its regular checks fail. No call needs more: in any other database, a fence is
//! refused until its shard is acquired there.
//!
//! | The cluster has | The database has | Then |
//! | --- | --- | --- |
//! | no mark | a mark | The cluster takes that mark. |
//! | no mark | no mark | The database gets a new one, and then the cluster takes it. |
//! | a mark | the same | The executor serves. |
//! | a mark | no mark, but objects | The database gets the cluster's mark. It is a backup from before marks. |
//! | a mark | no mark and no object, or another mark | The executor is unfit, until the database has the cluster's mark. |
//!
//! A cluster's mark never changes. So an executor needs a leader only until it has learnt the mark, and it offers the
//! mark again whenever the managers may have lost it.

use crate::refusals::Refusals;
use crate::{AnyShards, lock};
use leasehold_actors::extension::Reach;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::{ExecutorId, StoreMark};
use leasehold_persistence::objects::database_mark::IfMarked;
use leasehold_persistence::objects::{Error as StoreError, ObjectStore};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// The pause before a check that has not passed is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// The same, while the executor serves [without a mark](Expected::Unavailable).
const REPEAT_UNAVAILABLE_AFTER: Duration = Duration::from_secs(10);
/// How long a failed comparison also answers later callers. Each shard retries by itself, and together they would dial a
/// database that is away without a pause.
const FAILURE_KEPT: Duration = Duration::from_millis(50);
/// How often the executor looks whether it must offer its mark again.
const OFFER_EVERY: Duration = Duration::from_millis(500);
const LEADER_PATIENCE: Duration = Duration::from_secs(5);

/// What this process knows of the cluster's mark.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    /// No leader has answered yet.
    Unknown,
    /// The cluster had none when the leader last answered.
    Nothing,
    /// There can be none yet, because the leader is of 0.1.7, or this login may not create the table. The executor
    /// serves, so that an upgrade fails no call.
    Unavailable,
    Mark(StoreMark),
    /// The managers lacked the mark that this process knew, and have taken another one meanwhile.
    Disputed,
}

/// Why a database is not served from. Each text fits the reason of an unfit executor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error(
        "the database of objects lacks this cluster's mark: it was emptied, or is another one. Restore it, correct the \
         store, or start anew with `shard-manager objects accept-database`"
    )]
    Missing,
    #[error(
        "the database of objects has another cluster's mark. Correct the store and the namespace, or take its objects \
         over with `shard-manager objects accept-database`"
    )]
    Other,
    #[error(
        "the managers now have the mark of another database of objects than this process has served. Check which \
         database is right, then restart this process"
    )]
    Disputed,
}

/// Why a check has not passed.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("no leader has said which database of objects this cluster uses: {0}")]
    Leader(#[from] CallError),
    /// Neither the cluster nor its empty database has a mark.
    #[error("the cluster has no database of objects yet")]
    Undecided,
}

/// Why the marks are compared.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    /// A shard is to be served. Only this gives an empty database a new mark. If the managers' store was emptied too,
    /// running executors thus have until the leader grants shards to offer the old mark.
    Acquisition,
    Routine,
}

/// The last comparison.
struct Verdict {
    /// It answers whoever has asked before this time.
    answers_until: Instant,
    result: Result<(), Failure>,
}

/// Compares the marks for one executor.
pub(crate) struct MarkGuard {
    store: Arc<dyn ObjectStore>,
    namespace: Arc<str>,
    shards: AnyShards,
    reach: Reach,
    expected: Mutex<Expected>,
    /// The registration of this process under which a leader has last named a mark.
    agreed_as: Mutex<Option<ExecutorId>>,
    /// Why the database is refused. A comparison that cannot be completed leaves this as it is.
    mismatch: Mutex<Option<Mismatch>>,
    refusals: Arc<Refusals>,
    /// Set while there is a mismatch.
    refusal: Mutex<Option<crate::Refusal>>,
    /// Locked during a comparison, so that the shards of one acquisition share it.
    verdict: tokio::sync::Mutex<Verdict>,
    doubted: Notify,
}

impl MarkGuard {
    /// Makes the first comparison. Returns `None` in a testkit, which has no managers.
    pub async fn start(
        store: &Arc<dyn ObjectStore>,
        namespace: &Arc<str>,
        shards: &AnyShards,
        refusals: &Arc<Refusals>,
    ) -> Option<Self> {
        let guard = Self {
            store: Arc::clone(store),
            namespace: Arc::clone(namespace),
            shards: shards.clone(),
            reach: shards.reach()?,
            expected: Mutex::new(Expected::Unknown),
            agreed_as: Mutex::default(),
            mismatch: Mutex::default(),
            refusals: Arc::clone(refusals),
            refusal: Mutex::default(),
            verdict: Verdict { answers_until: Instant::now(), result: Err(Failure::Undecided) }.into(),
            doubted: Notify::new(),
        };
        guard.check_routinely().await;
        Some(guard)
    }

    /// Runs `acquire`, and returns its answer only if that has come from the cluster's database.
    pub async fn acquire<T>(&self, acquire: impl Future<Output = Result<T, StoreError>>) -> Result<T, StoreError> {
        if self.expected() == Expected::Unavailable {
            return acquire.await;
        }

        // A fence that is written into another cluster's database could shut its owners out.
        let has_passed = self.verdict.lock().await.result.is_ok();
        if !has_passed {
            self.check_for_acquisition().await?;
        }

        // The database may have been replaced since the last comparison. If that happens after the next one, the new
        // database does not have the fence.
        let answer = acquire.await?;
        self.check_for_acquisition().await?;
        Ok(answer)
    }

    /// Why the database is refused, if it is.
    pub fn mismatch(&self) -> Option<Mismatch> {
        *lock(&self.mismatch)
    }

    /// Has the marks compared soon. Reads fail, perhaps because the tables are gone.
    pub fn doubt(&self) {
        self.doubted.notify_one();
    }

    /// Repeats the checks that have not passed, and writes the mark back to the managers. It does not return.
    pub async fn run(&self) {
        tokio::join!(self.keep_checking(), self.keep_offering());
    }

    async fn keep_checking(&self) {
        loop {
            let is_unavailable = self.expected() == Expected::Unavailable;
            let pause = if is_unavailable { REPEAT_UNAVAILABLE_AFTER } else { REPEAT_AFTER };
            let is_doubted = timeout(pause, self.doubted.notified()).await.is_ok();
            if is_doubted || is_unavailable || self.verdict.lock().await.result.is_err() {
                self.check_routinely().await;
            }
        }
    }

    /// Offers the mark until a leader has it, and again whenever the managers' store may have been emptied. Signs of
    /// that are that this process had to register again, and that the database of objects has lost its mark.
    async fn keep_offering(&self) {
        let mut managers = None;
        loop {
            sleep(OFFER_EVERY).await;
            let is_agreed = *lock(&self.agreed_as) == Some(self.shards.executor());
            let is_needed = !is_agreed || self.mismatch() == Some(Mismatch::Missing);

            match self.expected() {
                Expected::Mark(mark) if is_needed => {
                    if self.offer(managers.get_or_insert_with(|| self.dial()), mark).await != mark {
                        *lock(&self.expected) = Expected::Disputed;
                        self.doubt();
                    }
                }
                // No executor keeps a connection to the leader that it does not need.
                Expected::Mark(_)
                | Expected::Unknown
                | Expected::Nothing
                | Expected::Unavailable
                | Expected::Disputed => {
                    managers = None;
                }
            }
        }
    }

    async fn check_for_acquisition(&self) -> Result<(), StoreError> {
        self.check(Occasion::Acquisition).await.map_err(|failure| match failure {
            Failure::Store(error) => error,
            Failure::Mismatch(_) | Failure::Leader(_) | Failure::Undecided => {
                StoreError::Unavailable(failure.to_string())
            }
        })
    }

    async fn check_routinely(&self) {
        if let Err(failure) = self.check(Occasion::Routine).await {
            tracing::debug!(%failure, "the mark of the database of objects is not confirmed");
        }
    }

    /// Compares the marks. It passes only by a comparison that has begun after this call.
    async fn check(&self, occasion: Occasion) -> Result<(), Failure> {
        let asked = Instant::now();
        let mut verdict = self.verdict.lock().await;
        if verdict.answers_until <= asked || matches!(verdict.result, Err(Failure::Undecided)) {
            let began = Instant::now();
            let result = self.compare(occasion).await;
            match &result {
                Ok(()) => self.note_mismatch(None),
                Err(Failure::Mismatch(mismatch)) => self.note_mismatch(Some(*mismatch)),
                Err(Failure::Store(_) | Failure::Leader(_) | Failure::Undecided) => {}
            }

            let answers_until = if result.is_ok() { began } else { Instant::now() + FAILURE_KEPT };
            *verdict = Verdict { answers_until, result };
        }
        verdict.result.clone()
    }

    fn note_mismatch(&self, mismatch: Option<Mismatch>) {
        if std::mem::replace(&mut *lock(&self.mismatch), mismatch) == mismatch {
            return;
        }

        let namespace = &*self.namespace;
        let why = mismatch.map(|mismatch| mismatch.to_string());
        match &why {
            Some(why) => tracing::error!(namespace, "no object is served: {why}"),
            None => tracing::info!(namespace, "the database of objects has this cluster's mark, and is served from"),
        }
        *lock(&self.refusal) = why.map(|why| self.refusals.add(&why));
    }

    async fn compare(&self, occasion: Occasion) -> Result<(), Failure> {
        if matches!(self.expected(), Expected::Unknown | Expected::Nothing | Expected::Unavailable) {
            let learnt = self.learn(occasion).await?;
            *lock(&self.expected) = learnt;
        }
        let expected = match self.expected() {
            Expected::Mark(mark) => mark,
            Expected::Disputed => return Err(Mismatch::Disputed.into()),
            Expected::Unavailable => return Ok(()),
            Expected::Unknown | Expected::Nothing => return Err(Failure::Undecided),
        };

        let found = match self.store.database_mark(&self.namespace).await? {
            Some(found) => found,
            // Objects that cannot be given the mark count as marked.
            None if self.store.has_objects(&self.namespace).await? => self.give(expected).await?.unwrap_or(expected),
            None => return Err(Mismatch::Missing.into()),
        };
        if found == expected { Ok(()) } else { Err(Mismatch::Other.into()) }
    }

    /// Asks the leader for the cluster's mark. If it has none, the database's is offered.
    ///
    /// A mark is in the database before it is offered. So an executor that starts together with another one never finds
    /// the cluster's mark missing in the same database.
    async fn learn(&self, occasion: Occasion) -> Result<Expected, Failure> {
        let managers = self.dial();
        match self.agree(&managers, None).await {
            Ok(Some(mark)) => return Ok(Expected::Mark(mark)),
            Ok(None) => {}
            Err(CallError::Refused(Refusal::UnknownMethod { .. })) => return Ok(Expected::Unavailable),
            // A leader that has just granted the first shards may be gone. They are served for as long as their leases last.
            Err(_) if self.expected() == Expected::Nothing => {}
            Err(error) => return Err(error.into()),
        }

        let mut own = self.store.database_mark(&self.namespace).await?;
        if own.is_none() {
            if occasion == Occasion::Routine && !self.store.has_objects(&self.namespace).await? {
                return Ok(Expected::Nothing);
            }
            own = self.give(StoreMark::from_u128(rand::random())).await?;
        }

        match own {
            Some(own) => Ok(Expected::Mark(self.offer(&managers, own).await)),
            None => Ok(Expected::Unavailable),
        }
    }

    /// Returns the cluster's mark, or `own` if no leader answers. It is then offered again later.
    async fn offer(&self, managers: &Managers, own: StoreMark) -> StoreMark {
        match self.agree(managers, Some(own)).await {
            Ok(agreed) => agreed.unwrap_or(own),
            Err(error) => {
                // The lease holder logs that no leader answers.
                tracing::debug!(%error, "the mark of the database of objects was not offered");
                own
            }
        }
    }

    /// Gives the database `mark` unless it has one, and returns the one that it has then. Returns `None` if this login
    /// may not store marks.
    async fn give(&self, mark: StoreMark) -> Result<Option<StoreMark>, StoreError> {
        static WARNING: std::sync::Once = std::sync::Once::new();

        match self.store.store_database_mark(&self.namespace, mark, IfMarked::Keep).await {
            Err(StoreError::Invalid(why)) => {
                WARNING.call_once(|| tracing::warn!(why, "the database of objects cannot be given a mark"));
                Ok(None)
            }
            stored => stored.map(Some),
        }
    }

    async fn agree(&self, managers: &Managers, offered: Option<StoreMark>) -> Result<Option<StoreMark>, CallError> {
        let registration = self.shards.executor();
        let agreed = managers.agree_on_database(offered).await?;
        *lock(&self.agreed_as) = agreed.map(|_| registration);
        Ok(agreed)
    }

    fn dial(&self) -> Managers {
        let (dialer, addresses) = &self.reach.managers;
        Managers::dial(dialer.clone(), addresses).deadline(LEADER_PATIENCE)
    }

    fn expected(&self) -> Expected {
        *lock(&self.expected)
    }
}
