//! What the holder (`shard-executor hold`) has promised its application, and when a shard may be released.
//!
//! The holder keeps the lease, but the application does the work, in another process. So the holder must not release a
//! shard while the application may still act on it. The application sends *claims*, which list the shards that it has.
//! Each *answer* lists the shards that it may use, and for how long. That time is a *promise*.
//!
//! A shard is *going* once it is being handed over or is lost. It is released, by dropping its entry, when a claim no
//! longer lists it, when the application ends, or when its last promise ends. A shard that is not going stays, however
//! long the application is silent.

use crate::time::Tick;
use std::collections::BTreeMap;
use std::time::Duration;

/// One assignment of one shard, on which the application acts.
pub trait Delegated {
    /// Its epoch.
    fn epoch(&self) -> u64;
    /// Its present stage, which never returns to [`Stage::Held`]. If the lease lapses, the assignment ends before the
    /// next lease begins.
    fn stage(&self) -> Stage;
}

/// The state of an assignment at the holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stage {
    /// The assignment continues.
    Held,
    /// The shard is being handed over. The application may still flush its state.
    Leaving,
    /// The shard is lost. The text is the cause, for [`Sets::why`].
    Lost(&'static str),
}

/// What one answer says about the shards. Its durations count from when the holder read the claim that it answers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Sets {
    /// How long the application may rely on this answer.
    pub valid: Duration,
    /// The epoch of each shard that the application owns.
    pub own: BTreeMap<u32, u64>,
    /// For each shard that is being handed over, how long that may take.
    pub leaving: BTreeMap<u32, Duration>,
    /// For each lost shard, the cause.
    pub why: BTreeMap<u32, &'static str>,
    /// The shards whose assignments have continued while the application was stalled. `None` unless the claim asked for
    /// this list.
    pub resumed: Option<Vec<u32>>,
}

/// An assignment that was released because its last promise ended, before the application gave it up.
#[derive(Debug)]
pub struct Expired<D> {
    /// The released assignment.
    pub assignment: D,
    /// Whether an answer had told the application that it no longer owns the shard.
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
    /// The number of the first answer that no longer listed the shard as owned.
    told: Option<u64>,
}

/// The shards that the application may have.
#[derive(Debug, Clone, Hash)]
pub struct Ledger<D> {
    grace: Duration,
    stall_timeout: Duration,
    own: BTreeMap<u32, Entry<D>>,
    going: BTreeMap<u32, Going<D>>,
    /// No promise for a going shard ends before this. It saves `expire` from scanning all of them on every call.
    next_expiry: Option<Tick>,
    /// The shards and epochs of the latest claim, if that claim asks which assignments have survived a stall.
    asked: Option<BTreeMap<u32, u64>>,
}

impl<D: Delegated> Entry<D> {
    fn promise(&mut self, until: Tick) {
        self.promised = self.promised.max(Some(until));
    }

    /// Whether a claim, which lists the shards and epochs in `have`, includes this assignment of `shard`.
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

    /// Marks `shard` as going if its assignment is ending. If the application was never told of it, releases it at
    /// once.
    pub fn check(&mut self, now: Tick, shard: u32) {
        let is_ending = self.own.get(&shard).is_some_and(|entry| entry.assignment.stage() != Stage::Held);
        if !is_ending {
            return;
        }

        let Some(entry) = self.own.remove(&shard) else { return };
        let Some(promised) = entry.promised else { return };
        self.next_expiry = Some(self.next_expiry.map_or(promised, |expiry| expiry.min(promised)));
        self.going.insert(shard, Going { entry, until: now.plus(self.grace), told: None });
    }

    /// Shows each promised assignment in `own` to `is_refused`, and releases those for which it returns `true`.
    pub fn release_refused(&mut self, mut is_refused: impl FnMut(&mut D) -> bool) {
        self.own.retain(|_, entry| entry.promised.is_none() || !is_refused(&mut entry.assignment));
    }

    /// Applies a claim, which lists the shards and epochs in `have`. `seen` is the number of the last answer that the
    /// application has read.
    ///
    /// A going shard is released if the claim lacks it and the application has seen the answer that took it away.
    /// `resumes` means that the application was stalled until after its deadline. The next answer then says which of
    /// its assignments continue.
    pub fn hear(&mut self, seen: u64, have: &BTreeMap<u32, u64>, resumes: bool) {
        self.going.retain(|shard, going| {
            going.entry.is_in(*shard, have) || going.told.is_none_or(|first_answer| seen < first_answer)
        });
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

    /// Makes the answer with this `number`, and notes what it promises. `read` is when the holder read the latest
    /// claim.
    ///
    /// `lease_left` is the time left on the holder's own lease. Read it before this call, which checks the assignments.
    /// In the other order, a new lease could begin in between, and its time would be promised for assignments that have
    /// ended.
    pub fn tell(&mut self, now: Tick, read: Tick, lease_left: Duration, number: u64) -> Sets {
        let valid =
            if lease_left.is_zero() { lease_left } else { self.stall_timeout.min(now.since(read) + lease_left) };
        let valid_until = read.plus(valid);
        let mut sets = Sets { valid, ..Sets::default() };

        for shard in Vec::from_iter(self.own.keys().copied()) {
            self.check(now, shard);
        }
        sets.resumed = self.asked.take().map(|have| self.resumed(&have, valid));

        for (shard, entry) in &mut self.own {
            entry.promise(valid_until);
            sets.own.insert(*shard, entry.assignment.epoch());
        }

        for (shard, going) in &mut self.going {
            going.told.get_or_insert(number);
            match going.entry.assignment.stage() {
                Stage::Lost(why) => {
                    sets.why.insert(*shard, why);
                }
                Stage::Held | Stage::Leaving if now >= going.until => {
                    sets.why.insert(*shard, "GRACE_OVER");
                }
                Stage::Held | Stage::Leaving => {
                    going.entry.promise(valid_until.min(going.until));
                    sets.leaving.insert(*shard, going.until.since(read));
                }
            }
        }
        sets
    }

    /// The shards of `have` whose assignments continue after a stall: those that nobody else can have owned meanwhile
    /// (W13).
    fn resumed(&self, have: &BTreeMap<u32, u64>, valid: Duration) -> Vec<u32> {
        // A lease without time left may have lapsed unnoticed.
        if valid.is_zero() {
            return Vec::new();
        }

        // A lapse or a release takes an entry out of `own`, and the shard returns only under another epoch. So an entry
        // that still has the application's epoch was there all along.
        let kept = self.own.iter().filter(|(shard, entry)| entry.is_in(**shard, have));
        kept.map(|(shard, _)| *shard).collect()
    }

    /// Releases all shards. Call it only after the application has ended, or after all promises have ended.
    pub fn clear(&mut self) {
        self.own.clear();
        self.going.clear();
    }
}
