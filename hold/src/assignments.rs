//! Connects the shards that the library has assigned to the [`Ledger`], which decides what the application is told and
//! when a shard is released.
//!
//! The library (`leasehold-shards`) reports changes through [`Callback`]s. The application reports the shards that it
//! has in [`Claim`]s. Each shard has an entry in the ledger, which keeps the shard's [`Delegation`]. The library does
//! not release a shard while its delegation exists, so the shard is released only once the ledger drops that entry.

use crate::protocol::{Answer, Claim, millis};
use crate::relay::{Callback, Gauge, Loaded};
use futures::FutureExt;
use leasehold_model::Tick;
use leasehold_model::ledger::{Delegated, Expired, Ledger, Sets, Stage};
use leasehold_shards::{Delegation, Lease, Lost, Over, Refusal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The library reports a problem once this many writes have failed in a row. So passing on more failures at once would
/// change nothing.
const FAILURES_COUNTED: u64 = 3;

struct Entry {
    delegation: Delegation,
    /// Tells the library how the load has ended. `None` once it has.
    loaded: Option<Loaded>,
    load: Gauge,
    /// The application's last count of calls to this shard.
    calls: u64,
    /// Dropping it completes the hand-over.
    flushed: Option<oneshot::Sender<()>>,
}

pub(crate) struct Assignments {
    ledger: Ledger<Entry>,
    /// Where the ledger's clock begins.
    origin: Instant,
    /// The shards that the application should prepare. The sender is `None` once it has reported the outcome.
    preparing: BTreeMap<u32, (Option<Loaded>, Gauge)>,
    /// The application's last count of writes that have failed in a row.
    failed_writes: u64,
    /// Whether the next answer has news.
    changed: bool,
}

impl Entry {
    fn lease(&self) -> &Lease {
        self.delegation.lease()
    }

    fn is_in(&self, claim: &Claim) -> bool {
        claim.have.get(&self.lease().shard()) == Some(&self.lease().epoch())
    }

    /// Returns the application's *floor* for this shard, if the assignment's epoch is not above it. The floor is the
    /// highest epoch that the application refuses to load.
    fn floor_in(&self, claim: &Claim) -> Option<u64> {
        claim.fenced.get(&self.lease().shard()).copied().filter(|floor| *floor >= self.lease().epoch())
    }

    /// Ends the assignment. If `floor` is above the assignment's epoch, it is reported to the manager, which then
    /// grants an epoch above the floor.
    fn lose(&self, floor: u64, why: Lost) {
        if floor > self.lease().epoch() { self.lease().fenced(floor) } else { self.delegation.lose(why) }
    }

    /// Applies what `claim` says of this shard. Returns whether the application has refused to load it, so that it can
    /// be released at once.
    fn hear(&mut self, claim: &Claim) -> bool {
        let shard = self.lease().shard();
        let refusal = claim.refuse.get(&shard).filter(|refusal| refusal.epoch == self.lease().epoch());
        if refusal.is_none()
            && let Some(floor) = self.floor_in(claim)
        {
            self.lose(floor, Lost::LeaseEnded);
            return false;
        }

        let is_claimed = self.is_in(claim);
        if is_claimed && !claim.loading.contains(&shard) {
            if let Some(loaded) = self.loaded.take() {
                // This fails if the library has cancelled the load. The session learns of that through a callback.
                loaded.send(Ok(())).ok();
            }
            let calls = claim.calls.get(&shard).map_or(self.calls, |calls| self.calls.max(*calls));
            self.lease().add_cost(u32::try_from(calls - self.calls).unwrap_or(u32::MAX));
            self.calls = calls;
            self.load.store(claim.load.get(&shard).copied().unwrap_or(0), Ordering::Relaxed);
        }

        let has_loaded = self.loaded.is_none();
        if let Some(refusal) = refusal {
            if has_loaded {
                self.lease().give_back(&refusal.why);
            } else if !is_claimed && let Some(loaded) = self.loaded.take() {
                return loaded.send(Err(Refusal::elsewhere(&refusal.why))).is_ok();
            }
        } else if has_loaded && !is_claimed {
            // The application has dropped a loaded shard without giving a reason.
            self.delegation.lose(Lost::LeaseEnded);
        }
        false
    }
}

impl Delegated for Entry {
    fn epoch(&self) -> u64 {
        self.lease().epoch()
    }

    fn stage(&self) -> Stage {
        if self.lease().ending().now_or_never().is_none() {
            return Stage::Held;
        }
        match self.lease().over().now_or_never() {
            // If the shard was moved while loading, the library has cancelled the load. The application may have
            // finished it anyway, so it gets an orderly hand-over.
            None | Some(Over::Lost(Lost::MovedWhileLoading)) => Stage::Leaving,
            Some(Over::Lost(Lost::GraceOver)) => Stage::Lost("GRACE_OVER"),
            Some(Over::Lost(Lost::EpochChanged)) => Stage::Lost("EPOCH_CHANGED"),
            Some(Over::Lost(Lost::Fenced)) => Stage::Lost("FENCED"),
            Some(_) => Stage::Lost("LEASE_ENDED"),
        }
    }
}

impl Assignments {
    pub(crate) fn new(grace: Duration, stall_timeout: Duration) -> Self {
        Self {
            ledger: Ledger::new(grace, stall_timeout),
            origin: Instant::now(),
            preparing: BTreeMap::new(),
            failed_writes: 0,
            changed: false,
        }
    }

    fn tick(&self, at: Instant) -> Tick {
        Tick::ZERO.plus(at - self.origin)
    }

    pub(crate) const fn has_changed(&self) -> bool {
        self.changed
    }

    /// How many shards the application may have.
    pub(crate) fn len(&self) -> usize {
        self.ledger.count()
    }

    pub(crate) fn owns(&self, shard: u32) -> bool {
        self.ledger.owned(shard).is_some()
    }

    /// The shards that the application was told to load, and has neither loaded nor let go.
    pub(crate) fn loading(&self) -> impl Iterator<Item = u32> {
        self.ledger.promised().filter(|entry| entry.loaded.is_some()).map(|entry| entry.lease().shard())
    }

    /// Applies a callback of the library.
    pub(crate) fn note(&mut self, now: Instant, callback: Callback) {
        let now = self.tick(now);
        self.changed = true;
        match callback {
            Callback::Assigned { delegation, loaded, load } => {
                let shard = delegation.lease().shard();
                self.preparing.remove(&shard);
                self.ledger.assign(
                    now,
                    shard,
                    Entry { delegation, loaded: Some(loaded), load, calls: 0, flushed: None },
                );
            }
            Callback::Prepare { shard, prepared, load } => {
                self.preparing.insert(shard, (Some(prepared), load));
            }
            Callback::CalledOff { shard, load } => {
                // A later preparation of the same shard has another gauge, and must stay.
                if self.preparing.get(&shard).is_some_and(|(_, current)| Arc::ptr_eq(current, &load)) {
                    self.preparing.remove(&shard);
                }
            }
            Callback::Revoked { shard, flushed } => {
                self.ledger.check(now, shard);
                if let Some(entry) = self.ledger.assignment_mut(shard).filter(|entry| entry.stage() != Stage::Held) {
                    entry.flushed = Some(flushed);
                }
            }
            Callback::Lost { shard } => self.ledger.check(now, shard),
        }
    }

    /// Applies a claim of the application.
    pub(crate) fn hear(&mut self, claim: &Claim) {
        self.count_writes(claim.failed_writes);

        let before = self.len();
        self.ledger.release_refused(|entry| entry.hear(claim));
        for entry in self.ledger.going() {
            if let Some(floor) = entry.floor_in(claim) {
                entry.lose(floor, Lost::GraceOver);
            }
        }
        self.ledger.hear(claim.seen, &claim.have, claim.resume);
        self.changed |= self.len() != before || claim.resume;

        for (shard, (sender, _)) in &mut self.preparing {
            let outcome = match claim.prepare_failed.get(shard) {
                Some(why) => Err(Refusal::elsewhere(why)),
                None if claim.prepared.contains(shard) => Ok(()),
                None => continue,
            };
            if let Some(sender) = sender.take() {
                // This fails if the move has been called off meanwhile.
                drop(sender.send(outcome));
            }
        }
    }

    /// Passes the application's count of `failed` writes in a row to the library, so that `status` can name a process
    /// whose writes fail. The library only counts writes that go through a lease, so each failure is simulated here by
    /// a write that does nothing and fails.
    fn count_writes(&mut self, failed: u64) {
        let Some(lease) = self.ledger.own().map(Entry::lease).next() else { return };
        let count = |outcome: Result<(), ()>| drop(lease.write(std::future::ready(outcome)).now_or_never());
        if failed < self.failed_writes {
            // The count has begun again, so a write has succeeded.
            count(Ok(()));
            self.failed_writes = 0;
        }
        for _ in 0..FAILURES_COUNTED.min(failed - self.failed_writes) {
            count(Err(()));
        }
        self.failed_writes = failed;
    }

    /// Releases the shards that are leaving or lost, once the time that the application was promised for them is over.
    pub(crate) fn expire(&mut self, now: Instant) {
        for Expired { assignment, was_told, is_grace_over } in self.ledger.expire(self.tick(now)) {
            // Report the loss only if the application was told of the hand-over. Otherwise it has been silent, and the
            // session logs that once for all its shards.
            if was_told {
                assignment.delegation.lose(if is_grace_over { Lost::GraceOver } else { Lost::LeaseEnded });
            }
            self.changed = true;
        }
    }

    /// Fills in the shards of `answer` and its `valid_ms`. See [`Ledger::tell`].
    pub(crate) fn tell(&mut self, now: Instant, read: Instant, lease_left: Duration, answer: &mut Answer) {
        let Sets { valid, own, leaving, why, resumed } =
            self.ledger.tell(self.tick(now), self.tick(read), lease_left, answer.answer);
        answer.valid_ms = millis(valid);
        answer.own = own;
        answer.why = why;
        answer.resumed = resumed;
        answer.leaving.extend(leaving.into_iter().map(|(shard, left)| (shard, millis(left))));
        answer.writer = self.ledger.own().next().map(|entry| entry.lease().writer().to_owned());
        answer.prepare.extend(self.preparing.keys());
        self.changed = false;
    }

    /// Releases all shards. Call it only once the application has ended, or all its promised time is over.
    pub(crate) fn clear(&mut self) {
        for entry in self.ledger.going() {
            entry.delegation.lose(Lost::LeaseEnded);
        }
        self.ledger.clear();
        self.preparing.clear();
    }
}

/// Leaks the ledger, because dropping its entries would release their shards.
///
/// If the holder is stopped abruptly, the application may still be serving them. They must wait until the lease lapses.
impl Drop for Assignments {
    fn drop(&mut self) {
        std::mem::forget(std::mem::replace(&mut self.ledger, Ledger::new(Duration::ZERO, Duration::ZERO)));
    }
}
