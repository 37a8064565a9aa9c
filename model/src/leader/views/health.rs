//! How parked, bad and suspected shards are shown, and why hosts may not take shards.

use super::reports::{LISTED, list, ranges};
use super::{View, millis};
use crate::health::Objection;
use crate::ids::{ExecutorId, ShardId};
use crate::plan::Input;

fn parked(shard: ShardId, by: Option<&String>) -> String {
    let by = by.map(|by| format!(" by {by}")).unwrap_or_default();
    format!("is parked{by}: nobody serves it until `shard-manager unpark {shard}`")
}

const BAD: &str = "is a bad shard: executors that load other shards refuse it";

impl View {
    pub(in crate::leader) fn objection(&self, id: ExecutorId, shard: Option<ShardId>) -> Option<Objection> {
        let input = Input { state: &self.state, hosts: &self.fleet(), now: self.now, now_ms: self.now_ms };
        self.placement.health.objection(&input, &self.placement.loading, id, shard)
    }

    /// One sentence for each executor that may not take `shard`, up to `LISTED` of them. If `shard` is `None`, only
    /// objections that apply to every shard count.
    pub(super) fn objections(&self, shard: Option<ShardId>) -> Vec<String> {
        let owner = shard.and_then(|shard| self.state.shard(shard)?.state.executor());
        let others = self.state.executors().filter(|(id, _)| Some(*id) != owner);
        let all = others.filter_map(|(id, row)| Some((&row.name, self.objection(id, shard)?)));
        // Parking and refusals are reported in sentences of their own.
        let mut all: Vec<_> = all.filter(|(_, it)| !matches!(it, Objection::Parked | Objection::Refused(_))).collect();
        all.sort_by_key(|(name, it)| (it.bar(), *name));
        all.iter().take(LISTED).map(|(name, objection)| format!("{name} {objection}")).collect()
    }

    /// The shards that nobody may load.
    pub fn parked_shards(&self) -> impl Iterator<Item = ShardId> {
        self.placement.health.parked(&self.state).map(|(shard, _)| shard)
    }

    /// The shards that are refused by hosts that can load others.
    pub fn bad_shards(&self) -> impl Iterator<Item = ShardId> {
        self.placement.health.bad().iter().copied()
    }

    /// How many shards are *set aside*: they are parked or bad, and have no owner or are still loading.
    pub(super) fn count_set_aside(&self) -> u32 {
        let is_out = |shard: &ShardId| {
            let executor = self.state.shard(*shard).and_then(|row| row.state.executor());
            executor.is_none_or(|id| self.placement.loading.get(id, *shard).is_some())
        };
        self.parked_shards().chain(self.bad_shards()).filter(is_out).map(|_| 1).sum()
    }

    /// For `status`: the parked and the bad shards.
    pub(super) fn set_aside_troubles(&self) -> Vec<String> {
        let health = &self.placement.health;
        let refused = if health.bad().is_empty() { Vec::new() } else { self.refused_by_all() };
        let bad = |shard| match refused.binary_search(&shard) {
            Ok(_) => self.refused_trouble(shard),
            Err(_) => format!("shard {shard} {BAD}: {}", self.refusal_reasons(shard)),
        };
        let more = |shards: String, what| (!shards.is_empty()).then(|| format!("shards {shards} are {what} too"));
        let first =
            health.parked(&self.state).take(LISTED).map(|(shard, by)| format!("shard {shard} {}", parked(shard, by)));
        first
            .chain(more(ranges(self.parked_shards().skip(LISTED)), "parked"))
            .chain(self.bad_shards().take(LISTED).map(bad))
            .chain(more(ranges(self.bad_shards().skip(LISTED)), "bad"))
            .collect()
    }

    pub(super) fn suspects_trouble(&self) -> Option<String> {
        let suspects = self.placement.health.suspects();
        if suspects.is_empty() {
            return None;
        }

        let noun = if suspects.len() == 1 { "shard" } else { "shards" };
        let shards = ranges(suspects.iter().copied());
        Some(format!(
            "two processes ended or lost their leases while loading {noun} {shards}: such shards load one at a time, to \
             find the cause"
        ))
    }

    /// Why `shard` has no owner, if the reason is that it is parked or a suspect. If `shard` is `None`, the answer is
    /// about all shards without an owner.
    pub(super) fn why_withheld(&self, shard: Option<ShardId>) -> Option<String> {
        let health = &self.placement.health;
        let is_meant = |it: &ShardId| {
            shard.is_none_or(|shard| shard == *it)
                && self.state.shard(*it).is_some_and(|row| row.state.executor().is_none())
        };
        let meant = shard.map_or(self.state.totals().unassigned as usize, |_| 1);
        let parked = self.parked_shards().filter(is_meant).count();
        let suspects = health.suspects().iter().copied().filter(is_meant).count();
        match (parked, suspects) {
            _ if meant == 0 || parked + suspects < meant => None,
            (1, 0) => Some("it is parked".to_owned()),
            (_, 0) => Some("they are parked".to_owned()),
            _ => Some("shards that were loading in two crashes wait for their turn to load alone".to_owned()),
        }
    }

    /// For `explain`: what counts against `shard`, who may not take it, and when it is tried again.
    pub(super) fn explain_health(&self, shard: ShardId) -> Vec<String> {
        let health = &self.placement.health;
        if let Some((_, by)) = health.parked(&self.state).find(|(it, _)| *it == shard) {
            return vec![format!("it {}", parked(shard, by))];
        }

        let mut lines = Vec::new();
        if health.bad().contains(&shard) {
            lines.push(format!("it {BAD}"));
        }
        if let Some(crashes) = health.crashes(shard) {
            lines.push(match &crashes.victim {
                Some(name) => {
                    format!("{name} ended or lost its lease while loading it alone; it is parked if another does too")
                }
                None => "it is a suspect: it was loading in two crashes".to_owned(),
            });
        }

        let objections = self.objections(Some(shard));
        if !objections.is_empty() {
            lines.push(format!("not every executor may take it: {}", list(objections.into_iter(), "; ")));
        }
        if let Some(due) = health.next_offer(shard)
            && self.now < due
            && !self.fleet().is_accepted(shard)
        {
            lines.push(format!("it is offered again in {} ms", millis(due.since(self.now))));
        }
        lines
    }
}
