//! Decides whether a shard is to blame for its refusals, or the hosts and their storage are.
//!
//! A shard is *bad* once two hosts that serve other shards have refused it, and one of the refusing hosts has loaded
//! another shard since the first refusal. That load shows that storage works.
//!
//! Such a load may never happen by itself. Each host has a *window*, which limits how many shards may be out of service
//! on their way to it, and refused shards count against that limit. If they fill every window, no shard moves. So one
//! move, the *trial*, is then allowed despite the windows.

use crate::ids::{ExecutorName, ShardId};
use crate::time::Tick;
use imbl::{OrdMap, OrdSet};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The refusals of one shard since it was last served.
#[derive(Debug, Clone)]
struct Case {
    since: Tick,
    /// Who refused it, and whether each serves other shards.
    refusers: BTreeMap<ExecutorName, bool>,
    /// Whether one of the refusers has loaded another shard since the first refusal.
    storage_works: bool,
}

/// The one move that may go despite the windows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Trial {
    #[default]
    NotDue,
    Open,
    /// The trial has been made. There is no other until some shard has loaded.
    Spent,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Blame {
    cases: OrdMap<ShardId, Case>,
    /// The cases with at least two refusers, oldest first.
    undecided: OrdSet<(Tick, ShardId)>,
    /// For each host, by name, the shards that it has refused since it last loaded a shard.
    since_load: OrdMap<ExecutorName, BTreeSet<ShardId>>,
    pub bad: OrdSet<ShardId>,
    trial: Trial,
}

impl Blame {
    /// Records that `name` has refused `shard`, and returns whether the shard has turned out bad. `loaded_at` is when
    /// the host last loaded a shard, or `None` if it serves none.
    pub fn refused(&mut self, now: Tick, shard: ShardId, name: &ExecutorName, loaded_at: Option<Tick>) -> bool {
        let case =
            self.cases.entry(shard).or_insert(Case { since: now, refusers: BTreeMap::new(), storage_works: false });
        *case.refusers.entry(name.clone()).or_default() |= loaded_at.is_some();
        case.storage_works |= loaded_at >= Some(case.since);
        if case.refusers.len() > 1 {
            self.undecided.insert((case.since, shard));
        }
        self.since_load.entry(name.clone()).or_default().insert(shard);
        self.decide(shard)
    }

    /// Records that `name` has loaded a shard. Returns the shards that it had refused and that have now turned out bad.
    pub fn loaded(&mut self, name: &ExecutorName) -> BTreeSet<ShardId> {
        if self.trial == Trial::Spent {
            self.trial = Trial::NotDue;
        }

        let mut bad = BTreeSet::new();
        for shard in self.since_load.remove(name).unwrap_or_default() {
            let case = &mut self.cases[&shard];
            case.refusers.insert(name.clone(), true);
            case.storage_works = true;
            if self.decide(shard) {
                bad.insert(shard);
            }
        }
        bad
    }

    /// Marks `shard` as bad if its case proves that. Returns whether it did.
    fn decide(&mut self, shard: ShardId) -> bool {
        let case = &self.cases[&shard];
        let serving_refusers = case.refusers.values().filter(|serves| **serves).count();
        let is_bad = case.storage_works && serving_refusers >= 2;
        if is_bad {
            self.forget(shard);
            self.bad.insert(shard);
        }
        is_bad
    }

    pub fn forget(&mut self, shard: ShardId) {
        self.bad.remove(&shard);
        let Some(case) = self.cases.remove(&shard) else { return };
        self.undecided.remove(&(case.since, shard));
        if self.undecided.is_empty() {
            self.trial = Trial::NotDue;
        }

        for name in case.refusers.keys() {
            let Some(shards) = self.since_load.get_mut(name) else { continue };
            let was_listed = shards.remove(&shard);
            if was_listed && shards.is_empty() {
                self.since_load.remove(name);
            }
        }
    }

    /// When to allow a trial: half a lease after the first refusal of the oldest undecided shard.
    pub fn trial_due(&self, lease: Duration) -> Option<Tick> {
        if self.trial != Trial::NotDue {
            return None;
        }
        self.undecided.get_min().map(|(since, _)| since.plus(lease / 2))
    }

    pub const fn open_trial(&mut self) {
        self.trial = Trial::Open;
    }

    pub fn is_trial_open(&self) -> bool {
        self.trial == Trial::Open
    }

    pub const fn spend_trial(&mut self) {
        self.trial = Trial::Spent;
    }
}
