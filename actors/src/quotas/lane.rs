//! The fast path of a reservation, which takes no lock.
//!
//! A *lane* holds a *loan* for one thread: some units that an account has lent to that thread until a deadline. Threads
//! therefore write to no common cache line. A reservation is one compare-and-swap on the lane, and so is its end.
//! Whatever a lane cannot do is done under the accounts' lock.

use super::state::Shared;
use leasehold_model::Tick;
use leasehold_model::quota::account::{Loan, Ticket};
use leasehold_model::quota::{Kind, ResourceName};
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

/// How many lanes a resource has. Further threads share them.
const LANES: usize = 32;
/// How many chains the hash table of resources has.
const CHAINS: usize = 64;
/// The width of each count in [`Lane::word`].
const COUNT_BITS: u32 = 24;
/// The most that a lane can hold.
pub(super) const MAX_LOAN: u64 = (1 << COUNT_BITS) - 1;

/// One thread's loan of one resource. It is aligned, so that the counts of its `Arc` have a cache line of their own too.
#[repr(align(128))]
pub(super) struct Lane {
    /// From the lowest bit: idle units, units in use, and the low bits of the generation. 0 without a loan.
    word: AtomicU64,
    /// When the loan ends, as a tick. It is written before `word`.
    until: AtomicU64,
    /// The account's generation when it made the loan. It is written before `word`.
    generation: AtomicU64,
    pub(super) name: ResourceName,
    pub(super) kind: Kind,
    pub(super) shared: Arc<Shared>,
}

const fn idle(word: u64) -> u64 {
    word & MAX_LOAN
}

const fn in_use(word: u64) -> u64 {
    (word >> COUNT_BITS) & MAX_LOAN
}

impl Lane {
    /// Moves `amount` from the idle units to those in use, if the loan is valid and has enough.
    #[inline]
    pub(super) fn reserve(&self, now: Tick, amount: u64) -> Option<Ticket> {
        let mut generation = 0;
        let taken = self.word.fetch_update(AcqRel, Acquire, |word| {
            generation = self.generation.load(Acquire);
            let fits = word != 0 && amount <= idle(word) && now.0 < self.until.load(Acquire);
            fits.then(|| word - amount + (amount << COUNT_BITS))
        });
        taken.ok().map(|_| Ticket { generation, amount })
    }

    /// Ends a reservation without the lock, and returns whether that was possible.
    ///
    /// The ticket may come from an earlier loan, as long as the account's generation is the same. The generation
    /// changes only when the account's totals start over, or when a lease returns after its slots were lost.
    #[inline]
    pub(super) fn settle(&self, ticket: Ticket, used: u64) -> bool {
        let freed = match self.kind {
            Kind::Concurrency => ticket.amount,
            // A rate's tokens count as spent once they are reserved. If all were used, there is nothing to record.
            Kind::Rate if used == ticket.amount => return true,
            Kind::Rate | Kind::Capacity if used > ticket.amount => return false,
            Kind::Rate | Kind::Capacity => ticket.amount - used,
        };

        let settled = self.word.fetch_update(AcqRel, Acquire, |word| {
            let fits = ticket.amount <= in_use(word) && self.generation.load(Acquire) == ticket.generation;
            fits.then(|| word - (ticket.amount << COUNT_BITS) + freed)
        });
        settled.is_ok()
    }

    /// Gives an empty lane a loan. Called under the lock.
    pub(super) fn fill(&self, loan: Loan) {
        self.until.store(loan.until.0, Release);
        self.generation.store(loan.generation, Release);
        self.word.store(loan.generation << (2 * COUNT_BITS) | loan.amount, Release);
    }

    /// Takes the loan back, as idle units and units in use. Called under the lock.
    pub(super) fn drain(&self) -> (u64, u64) {
        let word = self.word.swap(0, AcqRel);
        (idle(word), in_use(word))
    }
}

/// The lanes of one resource.
struct Entry {
    name: ResourceName,
    kind: Kind,
    lanes: [OnceLock<Arc<Lane>>; LANES],
    next: OnceLock<Box<Self>>,
}

/// A hash table of the resources' lanes. It only grows, so a look-up writes nothing. Its size is bounded, because it
/// takes only names that a manager has defined.
pub(super) struct Lanes([OnceLock<Box<Entry>>; CHAINS]);

impl Lanes {
    pub(super) const fn new() -> Self {
        Self([const { OnceLock::new() }; CHAINS])
    }

    /// Reserves from this thread's lane.
    #[inline]
    pub(super) fn reserve(&self, now: Tick, name: &str, amount: u64) -> Option<(&Arc<Lane>, Ticket)> {
        let mut entry = self.chain(name).get()?;
        loop {
            // A name can have several entries: if the managers' store was replaced, the resource may have come back
            // with another kind.
            if entry.name.as_str() == name
                && let Some(lane) = entry.lanes[this_thread()].get()
                && let Some(ticket) = lane.reserve(now, amount)
            {
                return Some((lane, ticket));
            }
            entry = entry.next.get()?;
        }
    }

    /// This thread's lane, made on first use.
    pub(super) fn lane(&self, name: &ResourceName, kind: Kind, shared: &Arc<Shared>) -> &Arc<Lane> {
        let new = || Box::new(Entry { name: name.clone(), kind, lanes: Default::default(), next: OnceLock::new() });
        let mut entry = self.chain(name.as_str()).get_or_init(new);
        while entry.name != *name || entry.kind != kind {
            entry = entry.next.get_or_init(new);
        }

        entry.lanes[this_thread()].get_or_init(|| {
            Arc::new(Lane {
                word: AtomicU64::new(0),
                until: AtomicU64::new(0),
                generation: AtomicU64::new(0),
                name: name.clone(),
                kind,
                shared: Arc::clone(shared),
            })
        })
    }

    #[inline]
    fn chain(&self, name: &str) -> &OnceLock<Box<Entry>> {
        let hash = name.bytes().fold(0_usize, |hash, byte| hash.wrapping_mul(5).wrapping_add(byte.into()));
        &self.0[hash % CHAINS]
    }
}

/// The index of this thread's lane in each resource. It affects only speed.
#[inline]
fn this_thread() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static INDEX: usize = THREADS.fetch_add(1, Relaxed) % LANES);
    INDEX.with(|index| *index)
}
