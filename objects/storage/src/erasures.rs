//! Erases what an object leaves behind when its row is deleted (X9).
//!
//! That may be too much for one transaction. So a commit that [erases](Commit::erases) stores a memo, and a *wipe*
//! follows in steps. The last step removes the memo. An owner reads the memos of a shard whenever it acquires a fence,
//! so a wipe outlasts a crash, a commit without an answer, and a failover.
//!
//! A wipe cannot tell old rows from new ones. So the object's later commits wait until it is complete, and the first
//! commit under a fence waits for that read.
//!
//! Entries and timers are no part of the wipe, because they belong to a life that has ended. No later turn sees them,
//! and the sweep removes them in any case. The erasing turn does that sweep's work, for as long as it has time.

use crate::marks::Marks;
use crate::memos::fingerprint;
use crate::shard::{Shard, insist, pause};
use crate::sweeps::SWEPT_AT_ONCE;
use crate::{Commit, Error, ObjectId, Storage, StoreError, error, random_id};
use futures::FutureExt;
use leasehold_actors::extension::LeaseExt;
use leasehold_persistence::objects::effects::{CallOutcome, Effects};
use leasehold_persistence::objects::marks::Work;
use leasehold_persistence::objects::memos::{Action, FOR_GOOD_MS, Memo, MemoChange, MemoRead, Sort};
use leasehold_persistence::objects::operations::{ARGUMENTS_PREFIX, ERASED_OUTCOME, Erasure, Wiped};
use leasehold_shards::Lease;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The rows of each sort that one step of a wipe changes.
const WIPED_AT_ONCE: u32 = 1000;
/// The pause when the removal of entries has failed, or another process has them locked.
const PAUSE: Duration = Duration::from_millis(100);

/// The wipes of one shard that are not complete.
#[derive(Default)]
pub(crate) struct Wipes {
    /// The generation of the fence under which the memos were last read, or 0 before the first read.
    generation: u64,
    /// The id of each wipe's memo.
    objects: HashMap<ObjectId, Arc<str>>,
}

impl Wipes {
    fn has_none_of(&self, object: &ObjectId, generation: u64) -> bool {
        self.generation >= generation && !self.objects.contains_key(object)
    }
}

/// The wipe of one object, as its memo records it.
#[derive(Clone)]
pub(crate) struct Wipe {
    /// The id of the memo. Each erasure has its own, so that a late step of one does not touch the next.
    memo: Arc<str>,
    object: ObjectId,
}

impl Wipe {
    pub fn new(object: &ObjectId) -> Self {
        Self { memo: random_id().to_string().into(), object: object.clone() }
    }

    fn read(memo: Memo) -> Option<Self> {
        match serde_json::from_str(&memo.json) {
            Ok((kind, key)) => Some(Self { memo: memo.id, object: ObjectId { kind, key } }),
            Err(error) => {
                tracing::warn!(shard = memo.shard, id = &*memo.id, %error, "the record of an erasure cannot be read");
                None
            }
        }
    }

    /// Makes `commit` store the memo of this wipe, and none of the data that the wipe would erase.
    pub fn add_to(&self, commit: &mut Commit) {
        if let Some((_, result)) = &mut commit.result {
            *result = ERASED_OUTCOME.into();
        }
        if let Some(effects) = &mut commit.effects {
            let Effects { outcomes, .. } = Arc::make_mut(effects);
            outcomes.retain(|it| !it.id.starts_with(ARGUMENTS_PREFIX));
            for CallOutcome { outcome, .. } in outcomes {
                *outcome = ERASED_OUTCOME.into();
            }
        }
        // The only memos that a turn puts are those of the messages that it has rejected.
        commit.memos.retain(|it| !matches!(it.action, Action::Put { .. }));

        let json = serde_json::json!([&*self.object.kind, &*self.object.key]).to_string().into();
        let action = Action::Put { json, kept_ms: FOR_GOOD_MS };
        commit.memos.push(MemoChange { sort: Sort::Erasure, id: self.memo.clone(), action });
    }
}

impl Shard {
    /// Whether the memos were read under the fence of `generation`, and `object` has no wipe.
    pub(crate) fn is_wiped(&self, object: &ObjectId, generation: u64) -> bool {
        self.wipes.borrow().has_none_of(object, generation)
    }

    /// Waits until [`is_wiped`](Self::is_wiped) holds.
    pub(crate) async fn wiped(&self, object: &ObjectId, generation: u64) {
        let mut wipes = self.wipes.subscribe();
        wipes.wait_for(|it| it.has_none_of(object, generation)).await.expect("`self` is the sender");
    }

    pub(crate) fn has_wipe(&self, object: &ObjectId) -> bool {
        self.wipes.borrow().objects.contains_key(object)
    }

    /// Whether the wipes that began under the fence of `generation` must go on. The read under a later fence begins
    /// them anew.
    fn wipes_under(&self, generation: u64) -> bool {
        let is_over = tokio::task::unconstrained(self.lease.over()).now_or_never().is_some();
        !is_over && self.wipes.borrow().generation == generation
    }
}

impl Storage {
    /// Waits until the data of an object is gone, after a commit that erases it. Call this in the object's turn.
    ///
    /// It returns by the deadline, or when the shard must leave. The rest is then erased in the background.
    pub async fn await_erasure(self: &Arc<Self>, lease: &Lease, id: &ObjectId, deadline: Instant) {
        let shard = self.shard(lease);
        let erased = async {
            shard.wiped(id, shard.generation()).await;

            // The removal has a task of its own, because dropping a statement would close its database session.
            let storage = Arc::clone(self);
            let number = lease.shard();
            tokio::spawn(async move { storage.remove_ended_lives(number, deadline).await }).await.unwrap_or(false)
        };
        let is_erased = tokio::select! {
            biased;
            is_erased = erased => is_erased,
            () = sleep_until(deadline) => false,
            () = lease.half_the_grace() => false,
            _ = lease.over() => false,
        };

        if !is_erased {
            tracing::warn!(kind = &*id.kind, key = &*id.key, "an erasure goes on in the background");
            self.partition(lease.shard()).erased.notify_one();
        }
    }

    /// Removes the entries and timers of all lives that have ended by now in the partition of `shard`. The database
    /// does not record whose they were. Returns whether it has finished by the deadline.
    async fn remove_ended_lives(&self, shard: u32, deadline: Instant) -> bool {
        let partition = self.partition(shard);

        // The position only rises, so that the lives which keep ending meanwhile cannot keep this loop going.
        let mut from = 0;
        while Instant::now() < deadline {
            let alone = partition.wiping.lock().await;
            let has_removed = match partition.store.first_ended_life(from).await {
                Ok(None) => return true,
                Ok(Some(life)) => {
                    from = life;
                    partition.store.remove_ended_lives(SWEPT_AT_ONCE).await
                }
                Err(error) => Err(error),
            };
            drop(alone);

            if has_removed != Ok(true) {
                sleep(PAUSE).await;
            }
        }
        false
    }

    /// Begins the wipe of a commit that was applied. If the fence has changed since, the read under the new one has
    /// begun it too, or will. That does no harm.
    pub(crate) fn begin_wipe(self: &Arc<Self>, shard: &Arc<Shard>, wipe: Wipe) {
        let mut generation = 0;
        shard.wipes.send_modify(|wipes| {
            generation = wipes.generation;
            wipes.objects.insert(wipe.object.clone(), wipe.memo.clone());
        });

        let storage = Arc::clone(self);
        let shard = Arc::clone(shard);
        tokio::spawn(async move { storage.wipe(&shard, generation, wipe).await });
    }

    /// Begins the wipes that the database has on record, under each new fence of `shard`. Drop it when the
    /// lease is over.
    pub(crate) async fn resume_wipes(self: &Arc<Self>, shard: &Arc<Shard>) {
        let mut generation = 0;
        loop {
            generation = shard.acquired_after(generation).await.generation;
            let Ok(found) = insist(&shard.lease, || self.read_wipes(&shard.lease)).await else { return };

            let objects = found.iter().map(|wipe| (wipe.object.clone(), wipe.memo.clone())).collect();
            shard.wipes.send_replace(Wipes { generation, objects });
            for wipe in found {
                tokio::spawn(Arc::clone(self).resume_wipe(Arc::clone(shard), generation, wipe));
            }
        }
    }

    async fn read_wipes(&self, lease: &Lease) -> Result<Vec<Wipe>, StoreError> {
        let shard = lease.shard();
        if !self.partition(shard).store.has_effects() {
            return Ok(Vec::new());
        }

        // One read takes them all. There are no more than the erasing commits that were under way.
        let read = MemoRead { sort: Sort::Erasure, shard, from: "".into(), limit: i32::MAX.cast_unsigned() };
        match self.memos.call(shard, read, Some(lease), self.deadline()).await {
            Ok(memos) => Ok(memos.into_iter().filter_map(Wipe::read).collect()),
            // A login that may not use the table must still commit the blocks that need none.
            Err(StoreError::Invalid(_)) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    async fn resume_wipe(self: Arc<Self>, shard: Arc<Shard>, generation: u64, wipe: Wipe) {
        let lease = &shard.lease;

        // The application may not have named the kinds with alarms yet, so their crash marks are read in any case.
        let read_marks = || Marks::of(&self, Work::Alarm, &wipe.object.kind, std::slice::from_ref(lease));
        if insist(lease, read_marks).await.is_ok() {
            self.wipe(&shard, generation, wipe).await;
            self.partition(lease.shard()).erased.notify_one();
        }
    }

    /// Carries out a wipe, however long the database is away, and then lets the object's commits go on.
    async fn wipe(self: &Arc<Self>, shard: &Shard, generation: u64, wipe: Wipe) {
        let lease = &shard.lease;
        let Wipe { memo, object: id } = wipe;
        let receiver = fingerprint(&id).into();
        let mut step =
            Erasure { shard: lease.shard(), id, memo, receiver, after: Wiped::default(), limit: WIPED_AT_ONCE };

        let mut failures = 0;
        while shard.wipes_under(generation) {
            match self.wipe_step(lease, &step).await {
                Ok(Some(after)) => step.after = after,
                Ok(None) => {
                    shard.wipes.send_modify(|wipes| wipes.objects.retain(|_, memo| *memo != step.memo));
                    // This updates the note on kept messages in `status`.
                    self.look_for_work(lease.shard());
                    return;
                }
                Err(why) => {
                    if failures == 0 {
                        tracing::warn!(why = error::about(&step.id, lease, why), "a step of an erasure is tried again");
                    }
                    sleep(pause(failures)).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    async fn wipe_step(self: &Arc<Self>, lease: &Lease, step: &Erasure) -> Result<Option<Wiped>, Error> {
        // Strikes and crash marks go first, because the last statement removes the memo.
        if step.after == Wiped::default() {
            self.await_holds(lease).await;
            self.forget_strikes(&step.id).await?;
            self.forget_crashes(lease, &step.id).await?;
        }

        let partition = self.partition(step.shard);
        let _alone = partition.wiping.lock().await;
        partition.store.erase(&self.namespace, step).await.map_err(|why| Error::StoreUnavailable(why.to_string()))
    }
}
