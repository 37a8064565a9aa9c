//! C1: whether a shard is to blame for its refusals, or the hosts and their storage.
//!
//! A shard is bad once two hosts that serve other shards have refused it, and one that refused it has loaded another
//! since the first refusal. If no load shows that by itself, one move is tried despite the windows.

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
    storage_works: bool,
}

/// The one move that may go despite the windows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Trial {
    #[default]
    NotDue,
    Open,
    /// There is no other until some shard has loaded.
    Spent,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Blame {
    cases: OrdMap<ShardId, Case>,
    /// The cases with two refusers, oldest first.
    undecided: OrdSet<(Tick, ShardId)>,
    /// What each name has refused since its last load.
    since_load: OrdMap<ExecutorName, BTreeSet<ShardId>>,
    pub bad: OrdSet<ShardId>,
    trial: Trial,
}

impl Blame {
    /// `loaded_at` is when the host last loaded a shard, if it serves any. Returns whether `shard` has turned out bad.
    pub fn refused(&mut self, now: Tick, shard: ShardId, name: &ExecutorName, loaded_at: Option<Tick>) -> bool {
        let case =
            self.cases.entry(shard).or_insert(Case { since: now, refusers: BTreeMap::new(), storage_works: false });
        *case.refusers.entry(name.clone()).or_default() |= loaded_at.is_some();
        case.storage_works |= loaded_at >= Some(case.since);
        self.undecided.extend((case.refusers.len() > 1).then_some((case.since, shard)));
        self.since_load.entry(name.clone()).or_default().insert(shard);
        self.decide(shard)
    }

    /// `name` has loaded a shard. Returns those that have turned out bad.
    pub fn loaded(&mut self, name: &ExecutorName) -> BTreeSet<ShardId> {
        if self.trial == Trial::Spent {
            self.trial = Trial::NotDue;
        }
        let mut shards = self.since_load.remove(name).unwrap_or_default();
        shards.retain(|shard| {
            let case = &mut self.cases[shard];
            case.refusers.insert(name.clone(), true);
            case.storage_works = true;
            self.decide(*shard)
        });
        shards
    }

    fn decide(&mut self, shard: ShardId) -> bool {
        let case = &self.cases[&shard];
        let is_bad = case.storage_works && case.refusers.values().filter(|serves| **serves).nth(1).is_some();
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
            if self.since_load.get_mut(name).is_some_and(|shards| shards.remove(&shard) && shards.is_empty()) {
                self.since_load.remove(name);
            }
        }
    }

    pub fn trial_due(&self, lease: Duration) -> Option<Tick> {
        self.undecided.get_min().filter(|_| self.trial == Trial::NotDue).map(|(since, _)| since.plus(lease / 2))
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
