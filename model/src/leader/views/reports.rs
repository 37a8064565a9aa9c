//! Shows what hosts have reported: the shards that they refuse, and that they are unfit.

use super::View;
use crate::host_report::{HostReport, ShardRefusal};
use crate::ids::{ExecutorName, ShardId};
use crate::state::ShardState;

/// How many shards, ranges of shards or reasons `status` lists in one place.
pub(super) const LISTED: usize = 8;

impl View {
    fn named_reports(&self) -> Vec<(&ExecutorName, &HostReport)> {
        let named = self.records.reports().filter_map(|(id, report)| Some((&self.state.executor(id)?.name, report)));
        let mut named: Vec<_> = named.collect();
        named.sort_by_key(|(name, _)| *name);
        named
    }

    fn refusals_of(&self, shard: ShardId) -> impl Iterator<Item = (&ExecutorName, &ShardRefusal)> {
        self.named_reports().into_iter().filter_map(move |(name, report)| Some((name, report.refusals.get(&shard)?)))
    }

    fn unfit_hosts(&self) -> impl Iterator<Item = String> {
        self.named_reports().into_iter().filter_map(|(name, report)| {
            Some(format!("{name} is unfit: {}; it is given no shards until it is fit again", report.unfit.as_ref()?))
        })
    }

    pub(super) fn refused_by_all(&self) -> Vec<ShardId> {
        self.fleet().refused_by_all(&self.placement.health)
    }

    pub(super) fn refusal_reasons(&self, shard: ShardId) -> String {
        list(self.refusals_of(shard).map(|(name, refusal)| format!("{name}: {}", refusal.reason)), "; ")
    }

    pub(super) fn refused_trouble(&self, shard: ShardId) -> String {
        format!("shard {shard} is refused by every executor that could take it: {}", self.refusal_reasons(shard))
    }

    /// For `status`: the shards that do not load, then the unfit hosts.
    pub(super) fn reported_troubles(&self) -> Vec<String> {
        let mut refused = self.refused_by_all();
        refused.retain(|shard| !self.placement.health.bad().contains(shard));
        let (listed, more) = refused.split_at(refused.len().min(LISTED));
        let mut troubles: Vec<String> = listed.iter().map(|shard| self.refused_trouble(*shard)).collect();
        if !more.is_empty() {
            let shards = ranges(more.iter().copied());
            troubles.push(format!("shards {shards} are refused too: `shard-manager explain SHARD` gives the reasons"));
        }
        troubles.extend(self.set_aside_troubles().into_iter().chain(self.suspects_trouble()).chain(self.unfit_hosts()));
        troubles
    }

    /// For `explain`: every refusal of `shard`.
    pub(super) fn explain_reports(&self, shard: ShardId) -> Vec<String> {
        let sentence = |(name, ShardRefusal { epoch, reason }): (&ExecutorName, &ShardRefusal)| {
            format!("{name} refused it at epoch {epoch}: {reason}")
        };
        self.refusals_of(shard).map(sentence).collect()
    }

    /// The shards without an owner, as `0-5, 9`.
    pub(super) fn unassigned_shards(&self) -> String {
        ranges(self.state.shards().filter(|(_, row)| row.state == ShardState::Unassigned).map(|(shard, _)| shard))
    }
}

/// Lists shards as ranges, such as `0-5, 9`.
pub(crate) fn ranges(ascending: impl Iterator<Item = ShardId>) -> String {
    let shards: Vec<ShardId> = ascending.collect();
    let range = |run: &[ShardId]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    list(shards.chunk_by(|one, next| one.0 + 1 == next.0).map(range), ", ")
}

/// Joins the first [`LISTED`] of `items`, and adds "and more" if there are others.
pub(super) fn list(mut items: impl Iterator<Item = String>, separator: &str) -> String {
    let mut listed: Vec<String> = items.by_ref().take(LISTED).collect();
    if items.next().is_some() {
        listed.push("and more".to_owned());
    }
    listed.join(separator)
}
