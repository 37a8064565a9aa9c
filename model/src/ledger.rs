//! What `shard-executor hold` has promised its application of each shard, and when the shard may be released.
//!
//! A shard is released when its entry is dropped. That takes the application's word, its end, or the end of the last
//! promise (E1). A shard that nobody asks back stays, however long the application is silent.

use crate::time::Tick;
use std::collections::BTreeMap;
use std::time::Duration;

/// One assignment of one shard, on which the application acts.
pub trait Delegated {
    /// Its epoch.
    fn epoch(&self) -> u64;
    /// Where it stands now. It never returns to [`Stage::Held`]. A lapse ends it before the next lease begins.
    fn stage(&self) -> Stage;
}

/// Where an assignment stands at the holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stage {
    /// It goes on.
    Held,
    /// It is asked back, and may be flushed.
    Leaving,
    /// It is lost, for this cause of the protocol's `why`.
    Lost(&'static str),
}

/// What one answer says of the shards. Its times count from when its claim was read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Sets {
    /// How long all of this holds.
    pub valid: Duration,
    /// Shard to epoch.
    pub own: BTreeMap<u32, u64>,
    /// Shard to the time that its hand-over may take.
    pub leaving: BTreeMap<u32, Duration>,
    /// Shard to the cause of its loss.
    pub why: BTreeMap<u32, &'static str>,
    /// If the claim asked: the shards whose assignments go on after a stall.
    pub resumed: Option<Vec<u32>>,
}

/// An assignment that was released without the application's word.
#[derive(Debug)]
pub struct Expired<D> {
    /// Which.
    pub assignment: D,
    /// Whether an answer had taken it out of `own`.
    pub was_told: bool,
    /// Whether the time for its hand-over was used up.
    pub is_grace_over: bool,
}

#[derive(Debug, Clone, Hash)]
struct Entry<D> {
    assignment: D,
    /// Until when the application may act on the shard. `None` before it was told of it.
    promised: Option<Tick>,
}

/// A shard that is being handed over or is lost.
#[derive(Debug, Clone, Hash)]
struct Going<D> {
    entry: Entry<D>,
    /// When the grace ends.
    until: Tick,
    /// The first answer in which it was not in `own`.
    told: Option<u64>,
}

/// The shards that the application may have.
#[derive(Debug, Clone, Hash)]
pub struct Ledger<D> {
    grace: Duration,
    stall_timeout: Duration,
    own: BTreeMap<u32, Entry<D>>,
    going: BTreeMap<u32, Going<D>>,
    /// No promise for a going shard ends before this. It saves looking at all of them after each line.
    next_expiry: Option<Tick>,
    /// What the latest claim has, if it asks whether that goes on.
    asked: Option<BTreeMap<u32, u64>>,
}

impl<D: Delegated> Entry<D> {
    fn promise(&mut self, until: Tick) {
        self.promised = self.promised.max(Some(until));
    }

    fn is_in(&self, shard: u32, have: &BTreeMap<u32, u64>) -> bool {
        have.get(&shard) == Some(&self.assignment.epoch())
    }
}

impl<D: Delegated> Ledger<D> {
    /// An empty ledger. No promise is longer than `stall_timeout`.
    #[must_use]
    pub const fn new(grace: Duration, stall_timeout: Duration) -> Self {
        Self { grace, stall_timeout, own: BTreeMap::new(), going: BTreeMap::new(), next_expiry: None, asked: None }
    }

    /// How many shards the application may have.
    #[must_use]
    pub fn count(&self) -> usize {
        self.own.len() + self.going.len()
    }

    /// The assignment of `shard`, unless it is going.
    #[must_use]
    pub fn owned(&self, shard: u32) -> Option<&D> {
        self.own.get(&shard).map(|entry| &entry.assignment)
    }

    /// The assignment of `shard`, going or not.
    pub fn assignment_mut(&mut self, shard: u32) -> Option<&mut D> {
        let going = self.going.get_mut(&shard).map(|going| &mut going.entry);
        self.own.get_mut(&shard).or(going).map(|entry| &mut entry.assignment)
    }

    /// The assignments that are not going.
    pub fn own(&self) -> impl Iterator<Item = &D> {
        self.own.values().map(|entry| &entry.assignment)
    }

    /// The assignments that are being handed over or are lost.
    pub fn going(&self) -> impl Iterator<Item = &D> {
        self.going.values().map(|going| &going.entry.assignment)
    }

    /// The assignments that the application was told of.
    pub fn promised(&self) -> impl Iterator<Item = &D> {
        self.own.values().filter(|entry| entry.promised.is_some()).map(|entry| &entry.assignment).chain(self.going())
    }

    /// Adds an assignment. The shard's previous one must have been released.
    pub fn assign(&mut self, now: Tick, shard: u32, assignment: D) {
        self.own.insert(shard, Entry { assignment, promised: None });
        // It may have ended already.
        self.check(now, shard);
    }

    /// Takes `shard` out of `own` if its assignment is ending. One that the application never heard of is released.
    pub fn check(&mut self, now: Tick, shard: u32) {
        if self.own.get(&shard).is_some_and(|entry| entry.assignment.stage() != Stage::Held)
            && let Some(entry) = self.own.remove(&shard).filter(|entry| entry.promised.is_some())
        {
            self.next_expiry = self.next_expiry.into_iter().chain(entry.promised).min();
            self.going.insert(shard, Going { entry, until: now.plus(self.grace), told: None });
        }
    }

    /// Shows each promised assignment in `own` to `is_refused`, and releases those for which it returns `true`.
    pub fn release_refused(&mut self, mut is_refused: impl FnMut(&mut D) -> bool) {
        self.own.retain(|_, entry| entry.promised.is_none() || !is_refused(&mut entry.assignment));
    }

    /// Takes a claim. It releases the going shards that it lacks, if it has `seen` the answer that took them away.
    /// With `resumes`, the application woke past its deadline, and the next answer says which of its shards go on.
    pub fn hear(&mut self, seen: u64, have: &BTreeMap<u32, u64>, resumes: bool) {
        self.going.retain(|shard, going| going.entry.is_in(*shard, have) || going.told.is_none_or(|told| seen < told));
        self.asked = resumes.then(|| have.clone());
    }

    /// Releases the going shards whose last promise has ended.
    pub fn expire(&mut self, now: Tick) -> Vec<Expired<D>> {
        if self.next_expiry.is_none_or(|expiry| now < expiry) {
            return Vec::new();
        }
        let ended = self.going.extract_if(.., |_, going| going.entry.promised <= Some(now));
        let expired = Vec::from_iter(ended.map(|(_, Going { entry, until, told })| Expired {
            assignment: entry.assignment,
            was_told: told.is_some(),
            is_grace_over: now >= until,
        }));
        self.next_expiry = self.going.values().filter_map(|going| going.entry.promised).min();
        expired
    }

    /// Makes the answer of this `number` to the claim that was `read` last, and notes what it promises.
    ///
    /// `lease_left` is of the holder's own lease. Read it before this call: a later lease begins only after the
    /// assignments of the earlier one have ended.
    pub fn tell(&mut self, now: Tick, read: Tick, lease_left: Duration, number: u64) -> Sets {
        let valid =
            if lease_left.is_zero() { lease_left } else { self.stall_timeout.min(now.since(read) + lease_left) };
        let (mut sets, valid_until) = (Sets { valid, ..Sets::default() }, read.plus(valid));
        Vec::from_iter(self.own.keys().copied()).into_iter().for_each(|shard| self.check(now, shard));
        sets.resumed = self.asked.take().map(|have| self.resumed(&have, valid));
        for (shard, entry) in &mut self.own {
            entry.promise(valid_until);
            sets.own.insert(*shard, entry.assignment.epoch());
        }
        for (shard, going) in &mut self.going {
            going.told.get_or_insert(number);
            match going.entry.assignment.stage() {
                Stage::Lost(why) => drop(sets.why.insert(*shard, why)),
                Stage::Held | Stage::Leaving if now >= going.until => drop(sets.why.insert(*shard, "GRACE_OVER")),
                Stage::Held | Stage::Leaving => {
                    going.entry.promise(valid_until.min(going.until));
                    sets.leaving.insert(*shard, going.until.since(read));
                }
            }
        }
        sets
    }

    /// W13: an assignment goes on after a stall only if nobody else can have had its shard meanwhile.
    ///
    /// A lapse or a release takes an entry out of `own`, and the shard comes back only under another epoch (E8). So an entry
    /// with the application's epoch was there all along. A lease without time left may have lapsed unnoticed.
    fn resumed(&self, have: &BTreeMap<u32, u64>, valid: Duration) -> Vec<u32> {
        let kept = self.own.iter().filter(|(shard, entry)| entry.is_in(**shard, have));
        kept.filter(|_| !valid.is_zero()).map(|(shard, _)| *shard).collect()
    }

    /// Releases everything. The application has ended, or every promise has.
    pub fn clear(&mut self) {
        self.own.clear();
        self.going.clear();
    }
}
