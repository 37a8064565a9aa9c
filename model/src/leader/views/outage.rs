//! Reports shards that are on their way to an owner, but have been out of service for too long to count as moving.

use super::{View, millis};
use crate::history::{History, Run};
use crate::ids::ShardId;
use crate::report::span;
use std::collections::BTreeSet;
use std::time::Duration;

/// A gap in service that lasts at least this long is an outage. A hand-over takes less, even if it uses all of the
/// default grace.
const LONG: Duration = Duration::from_secs(15);

impl View {
    /// A sentence about the shards in a long outage, if there are any. The time counts from when a shard was last
    /// served, however many hosts have tried to load it since.
    pub(super) fn long_outage(&self, wall_ms: i64, history: &History) -> Option<String> {
        let loading = &self.placement.loading;
        let loads = || loading.owners().flat_map(|id| loading.at(id)).map(|(shard, it)| (shard, it.since));
        let has_releases = self.state.totals().releasing > 0;
        let executors = has_releases.then(|| self.state.executors()).into_iter().flatten();
        let releases = executors.flat_map(|(id, _)| self.state.held_by(id).releasing.iter());
        // A release that an earlier leader began is at least as old as this leadership.
        let releases = releases.map(|shard| (shard, history.not_served_since(shard).unwrap_or(self.began)));
        let age_ms = |(shard, since)| (shard, millis(self.now.since(since)));
        let mut ages = Vec::from_iter(loads().chain(releases).map(age_ms));

        // A shard may have been out of service before its present load began. The history knows since when.
        if let Some(oldest_ms) = loads().map(|load| age_ms(load).1).max() {
            let grants =
                history.entries().rev().take_while(|it| wall_ms.abs_diff(it.at_ms) <= oldest_ms + millis(LONG));
            for transfer in grants.flat_map(|it| &it.transfers).filter(|it| it.not_served_ms.is_none()) {
                let Some(ms) = transfer.since_ms.and_then(|at| u64::try_from(wall_ms - at).ok()) else { continue };
                ages.extend(transfer.shards.iter().flat_map(|run| self.still_loading(*run)).map(|shard| (shard, ms)));
            }
        }

        ages.retain(|(_, ms)| *ms >= millis(LONG));
        let longest = span(ages.iter().map(|(_, ms)| *ms).max()?);
        let count = BTreeSet::from_iter(ages.iter().map(|(shard, _)| shard)).len();
        Some(format!("{} out of service (for {longest}).", self.subject(count)))
    }

    /// The shards of `run` that their owners are still loading at the run's epoch.
    fn still_loading(&self, run: Run) -> impl Iterator<Item = ShardId> {
        let Run(first, last, epoch) = run;
        (first..=last).map(ShardId).filter(move |shard| {
            let owner =
                self.state.shard(*shard).filter(|row| row.epoch.get() == epoch).and_then(|row| row.state.owner());
            owner.is_some_and(|owner| self.placement.loading.get(owner, *shard).is_some())
        })
    }
}
