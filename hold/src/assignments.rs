//! Connects the library's assignments to the [`Ledger`], which decides what the application is told and what is released.
//!
//! An entry holds the shard's [`Delegation`], so the library releases the shard only once the ledger drops the entry.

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

/// The library reports this many failed writes in a row, so more need not be counted.
const FAILURES_COUNTED: u64 = 3;

struct Entry {
    delegation: Delegation,
    loaded: Option<Loaded>,
    load: Gauge,
    calls: u64,
    /// Dropping it completes the hand-over.
    flushed: Option<oneshot::Sender<()>>,
}

pub(crate) struct Assignments {
    ledger: Ledger<Entry>,
    /// Where the ledger's clock begins.
    origin: Instant,
    preparing: BTreeMap<u32, (Option<Loaded>, Gauge)>,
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

    /// The floor that the application reports, if that rules this epoch out.
    fn floor_in(&self, claim: &Claim) -> Option<u64> {
        claim.fenced.get(&self.lease().shard()).copied().filter(|floor| *floor >= self.lease().epoch())
    }

    fn lose(&self, floor: u64, why: Lost) {
        if floor > self.lease().epoch() { self.lease().fenced(floor) } else { self.delegation.lose(why) }
    }

    /// Takes in what `claim` says of this shard. Returns whether the application has refused it and does not have it.
    fn hear(&mut self, claim: &Claim) -> bool {
        let shard = self.lease().shard();
        let refusal = claim.refuse.get(&shard).filter(|refusal| refusal.epoch == self.lease().epoch());
        if let (None, Some(floor)) = (refusal, self.floor_in(claim)) {
            self.lose(floor, Lost::LeaseEnded);
            return false;
        }
        let is_had = self.is_in(claim);
        if is_had && !claim.loading.contains(&shard) {
            // The library may have broken the load off. Then it has told the session, or is about to.
            self.loaded.take().map(|loaded| loaded.send(Ok(())));
            let calls = claim.calls.get(&shard).map_or(self.calls, |calls| self.calls.max(*calls));
            self.lease().add_cost(u32::try_from(calls - self.calls).unwrap_or(u32::MAX));
            self.calls = calls;
            self.load.store(claim.load.get(&shard).copied().unwrap_or(0), Ordering::Relaxed);
        }
        match (refusal, self.loaded.take_if(|_| refusal.is_some() && !is_had)) {
            (Some(refusal), Some(loaded)) => return loaded.send(Err(Refusal::elsewhere(&refusal.why))).is_ok(),
            (Some(refusal), None) if self.loaded.is_none() => self.lease().give_back(&refusal.why),
            // A shard that was loaded and is dropped without a word.
            (None, _) if !is_had && self.loaded.is_none() => self.delegation.lose(Lost::LeaseEnded),
            (Some(_) | None, _) => {}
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
            // The application may have loaded a shard that the library still takes for loading.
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
        let (ledger, origin) = (Ledger::new(grace, stall_timeout), Instant::now());
        Self { ledger, origin, preparing: BTreeMap::new(), failed_writes: 0, changed: false }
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
            Callback::Prepare { shard, prepared, load } => drop(self.preparing.insert(shard, (Some(prepared), load))),
            Callback::CalledOff { shard, load } => {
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
        for (shard, (prepared, _)) in &mut self.preparing {
            let failure = claim.prepare_failed.get(shard).map(Refusal::elsewhere);
            if let Some(prepared) = prepared.take_if(|_| failure.is_some() || claim.prepared.contains(shard)) {
                // The move may have been called off meanwhile.
                drop(prepared.send(failure.map_or(Ok(()), Err)));
            }
        }
    }

    /// Repeats the outcomes of the application's writes, so that `status` names a process whose writes fail.
    fn count_writes(&mut self, failed: u64) {
        let Some(lease) = self.ledger.own().map(Entry::lease).next() else { return };
        let count = |outcome: Result<(), ()>| drop(lease.write(std::future::ready(outcome)).now_or_never());
        if failed < self.failed_writes {
            count(Ok(()));
            self.failed_writes = 0;
        }
        (0..FAILURES_COUNTED.min(failed - self.failed_writes)).for_each(|_| count(Err(())));
        self.failed_writes = failed;
    }

    /// Releases the going shards whose last promise has ended.
    pub(crate) fn expire(&mut self, now: Instant) {
        for Expired { assignment, was_told, is_grace_over } in self.ledger.expire(self.tick(now)) {
            // An application that never heard of the hand-over was silent, which is logged once for all its shards.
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
        (answer.valid_ms, answer.own, answer.why, answer.resumed) = (millis(valid), own, why, resumed);
        answer.leaving.extend(leaving.into_iter().map(|(shard, left)| (shard, millis(left))));
        answer.writer = self.ledger.own().next().map(|entry| entry.lease().writer().to_owned());
        answer.prepare.extend(self.preparing.keys());
        self.changed = false;
    }

    /// Releases everything. The application has ended, or every promise has.
    pub(crate) fn clear(&mut self) {
        self.ledger.going().for_each(|entry| entry.delegation.lose(Lost::LeaseEnded));
        self.ledger.clear();
        self.preparing.clear();
    }
}

/// A holder that is stopped at once has no word from its application, so its shards wait for the lease.
impl Drop for Assignments {
    fn drop(&mut self) {
        std::mem::forget(std::mem::replace(&mut self.ledger, Ledger::new(Duration::ZERO, Duration::ZERO)));
    }
}
