//! What the application was told of each shard, and when the shard may be released.
//!
//! An entry holds the shard's [`Delegation`], so the library releases the shard only once the entry is removed. That takes
//! the application's word, its end, or the end of the last promise (E1).

use crate::protocol::{Answer, Claim, millis};
use crate::relay::{Callback, Gauge, Loaded};
use futures::FutureExt;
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
    /// Until when the application may act on the shard. `None` before it was told of it.
    promised: Option<Instant>,
    loaded: Option<Loaded>,
    load: Gauge,
    calls: u64,
}

/// A shard that is being handed over or is lost.
struct Going {
    entry: Entry,
    /// When the grace ends.
    until: Instant,
    /// The first answer in which it was not in `own`.
    told: Option<u64>,
    flushed: Option<oneshot::Sender<()>>,
}

pub(crate) struct Ledger {
    grace: Duration,
    own: BTreeMap<u32, Entry>,
    going: BTreeMap<u32, Going>,
    /// No promise for a going shard ends before this. It saves looking at all of them after each line.
    next_expiry: Option<Instant>,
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

    fn promise(&mut self, until: Instant) {
        self.promised = self.promised.max(Some(until));
    }

    /// Takes in what `claim` says of this shard. Returns whether the application has refused it and does not have it.
    fn hear(&mut self, shard: u32, claim: &Claim) -> bool {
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

impl Going {
    /// `None` while the application may flush. It may have loaded a shard that the library still takes for loading.
    fn loss(&self, now: Instant) -> Option<&'static str> {
        match self.entry.lease().over().now_or_never() {
            None | Some(Over::Lost(Lost::MovedWhileLoading)) if now < self.until => None,
            None | Some(Over::Lost(Lost::MovedWhileLoading | Lost::GraceOver)) => Some("GRACE_OVER"),
            Some(Over::Lost(Lost::EpochChanged)) => Some("EPOCH_CHANGED"),
            Some(Over::Lost(Lost::Fenced)) => Some("FENCED"),
            Some(_) => Some("LEASE_ENDED"),
        }
    }
}

impl Ledger {
    pub(crate) fn new(grace: Duration) -> Self {
        let (own, going, preparing) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { grace, own, going, next_expiry: None, preparing, failed_writes: 0, changed: false }
    }

    pub(crate) const fn has_changed(&self) -> bool {
        self.changed
    }

    /// How many shards the application may have.
    pub(crate) fn len(&self) -> usize {
        self.own.len() + self.going.len()
    }

    pub(crate) fn owns(&self, shard: u32) -> bool {
        self.own.contains_key(&shard)
    }

    /// The shards that the application was told to load, and has neither loaded nor let go.
    pub(crate) fn loading(&self) -> impl Iterator<Item = u32> {
        let entries = self.own.values().chain(self.going.values().map(|going| &going.entry));
        entries.filter(|entry| entry.promised.is_some() && entry.loaded.is_some()).map(|entry| entry.lease().shard())
    }

    pub(crate) fn note(&mut self, now: Instant, callback: Callback) {
        self.changed = true;
        match callback {
            Callback::Assigned { delegation, loaded, load } => {
                let shard = delegation.lease().shard();
                self.preparing.remove(&shard);
                self.own.insert(shard, Entry { delegation, promised: None, loaded: Some(loaded), load, calls: 0 });
                // `on_lost` may have come first.
                self.check(now, shard);
            }
            Callback::Prepare { shard, prepared, load } => drop(self.preparing.insert(shard, (Some(prepared), load))),
            Callback::CalledOff { shard, load } => {
                if self.preparing.get(&shard).is_some_and(|(_, current)| Arc::ptr_eq(current, &load)) {
                    self.preparing.remove(&shard);
                }
            }
            Callback::Revoked { shard, flushed } => {
                self.check(now, shard);
                if let Some(going) = self.going.get_mut(&shard) {
                    going.flushed = Some(flushed);
                }
            }
            Callback::Lost { shard } => self.check(now, shard),
        }
    }

    /// Takes `shard` out of `own` if its lease is ending. One that the application never heard of is released.
    fn check(&mut self, now: Instant, shard: u32) {
        if self.own.get(&shard).is_some_and(|entry| entry.lease().ending().now_or_never().is_some())
            && let Some(entry) = self.own.remove(&shard).filter(|entry| entry.promised.is_some())
        {
            self.next_expiry = self.next_expiry.into_iter().chain(entry.promised).min();
            self.going.insert(shard, Going { entry, until: now + self.grace, told: None, flushed: None });
        }
    }

    pub(crate) fn hear(&mut self, claim: &Claim) {
        self.count_writes(claim.failed_writes);
        let before = self.len();
        self.own.retain(|shard, entry| entry.promised.is_none() || !entry.hear(*shard, claim));
        self.going.retain(|_, Going { entry, told, .. }| {
            if let Some(floor) = entry.floor_in(claim) {
                entry.lose(floor, Lost::GraceOver);
            }
            entry.is_in(claim) || told.is_none_or(|told| claim.seen < told)
        });
        self.changed |= self.len() != before;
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
        let Some(lease) = self.own.values().map(Entry::lease).next() else { return };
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
        if self.next_expiry.is_none_or(|expiry| now < expiry) {
            return;
        }
        for (_, going) in self.going.extract_if(.., |_, going| going.entry.promised <= Some(now)) {
            // An application that never heard of the hand-over was silent, which is logged once for all its shards.
            if going.told.is_some() {
                going.entry.delegation.lose(if now < going.until { Lost::LeaseEnded } else { Lost::GraceOver });
            }
            self.changed = true;
        }
        self.next_expiry = self.going.values().filter_map(|going| going.entry.promised).min();
    }

    /// Lists the shards in `answer`, and notes what it promises. Its times count from `read`, when its claim was read.
    pub(crate) fn tell(&mut self, now: Instant, read: Instant, answer: &mut Answer) {
        let valid_until = read + Duration::from_millis(answer.valid_ms);
        Vec::from_iter(self.own.keys().copied()).into_iter().for_each(|shard| self.check(now, shard));
        for (shard, entry) in &mut self.own {
            entry.promise(valid_until);
            answer.own.insert(*shard, entry.lease().epoch());
            answer.writer.get_or_insert_with(|| entry.lease().writer().to_owned());
        }
        for (shard, going) in &mut self.going {
            going.told.get_or_insert(answer.answer);
            if let Some(why) = going.loss(now) {
                answer.why.insert(*shard, why);
            } else {
                going.entry.promise(valid_until.min(going.until));
                answer.leaving.insert(*shard, millis(going.until - read));
            }
        }
        answer.prepare.extend(self.preparing.keys());
        self.changed = false;
    }

    /// Releases everything. The application has ended, or every promise has.
    pub(crate) fn clear(&mut self) {
        self.going.values().for_each(|going| going.entry.delegation.lose(Lost::LeaseEnded));
        self.own.clear();
        self.going.clear();
        self.preparing.clear();
    }
}

/// A holder that is stopped at once has no word from its application, so its shards wait for the lease.
impl Drop for Ledger {
    fn drop(&mut self) {
        std::mem::forget((std::mem::take(&mut self.own), std::mem::take(&mut self.going)));
    }
}
