//! How moves and load are shown: what is loading or being prepared, who has failed, which shards are hot.

use super::reports::{list, ranges};
use super::{View, millis};
use crate::error::Refusal;
use crate::ids::{ExecutorId, ExecutorName, ShardId};
use crate::plan::{By, Input, Planner, Preview, Question};
use crate::report::{Level, span};
use crate::status::{ClusterStatus, HotShard, PinStatus, PlacementStatus};
use crate::time::Tick;

/// A copy of the leader's planner with a view, from which any thread can make a preview.
#[derive(Debug)]
pub struct Previewer {
    pub(super) view: View,
    pub(super) planner: Planner,
}

impl Previewer {
    /// What placement would do.
    ///
    /// # Errors
    /// The question names an executor that is not registered.
    pub fn answer(self, question: &Question) -> Result<Preview, Refusal> {
        let Self { view, planner } = self;
        let input = Input { state: &view.state, hosts: &view.fleet(), now: view.now, now_ms: view.now_ms };
        Ok(Preview {
            objections: view.objections(None),
            ..planner.preview(&input, view.settings.placement.by, question)?
        })
    }
}

/// Converts a load per second to a load per minute.
fn per_minute(rate: f64) -> u64 {
    (rate * 60.0).round() as u64
}

impl View {
    fn name_of(&self, id: ExecutorId) -> Option<&ExecutorName> {
        self.state.executor(id).map(|row| &row.name)
    }

    /// The load of the shards that `id` owns, if any of it is known.
    pub(super) fn load_of(&self, id: ExecutorId) -> Option<u64> {
        let estimates = &self.placement.estimates;
        if estimates.rounds() == 0 {
            return None;
        }
        let rates = self.state.held_by(id).owned.iter().map(|shard| estimates.rate(shard));
        rates.reduce(|sum, rate| Some(sum? + rate?))?.map(per_minute)
    }

    /// The load of every shard per minute, as the sum of its calls and reported costs. Empty if none is known.
    #[must_use]
    pub fn loads(&self) -> Vec<Option<u64>> {
        let estimates = &self.placement.estimates;
        if estimates.rounds() == 0 {
            return Vec::new();
        }
        self.state.shard_count.shards().map(|shard| estimates.rate(shard).map(per_minute)).collect()
    }

    /// Rises when [`View::loads`] changes.
    #[must_use]
    pub fn load_round(&self) -> u32 {
        self.placement.estimates.rounds()
    }

    /// The shards that have an owner and are not served yet.
    pub fn loading_shards(&self) -> impl Iterator<Item = ShardId> {
        let loading = &self.placement.loading;
        loading.owners().flat_map(|owner| loading.at(owner)).map(|(shard, _)| shard)
    }

    /// The shards that are served while their next owner prepares them.
    pub fn preparing_shards(&self) -> impl Iterator<Item = (ShardId, ExecutorId)> {
        self.placement.preparing.iter().map(|(shard, id)| (*shard, *id))
    }

    fn is_stuck(&self, since: Tick) -> bool {
        self.now.since(since) >= self.settings.load_warning()
    }

    /// A sentence about the shards that `id` has been loading for too long, if there are any.
    pub(super) fn stuck_loading(&self, id: ExecutorId) -> Option<String> {
        let oldest = self.placement.loading.oldest(id).filter(|since| self.is_stuck(*since))?;
        let stuck = self.placement.loading.at(id).filter(|(_, it)| !it.lapsed && self.is_stuck(it.since));
        let stuck: Vec<_> = stuck.map(|(shard, _)| shard).collect();
        let name = self.name_of(id)?;
        let age = span(millis(self.now.since(oldest)));
        let which = format!("{} {}", if stuck.len() == 1 { "shard" } else { "shards" }, ranges(stuck.into_iter()));
        Some(format!("{name} has been loading {which} for {age}: see its log, or restart it"))
    }

    /// The part of the first sentence about loading shards.
    pub(super) fn loading_part(&self) -> Option<(Level, String)> {
        let loading = &self.placement.loading;
        let since = loading.owners().flat_map(|id| loading.at(id)).map(|(_, it)| it.since).min()?;
        let stuck = loading.owners().filter_map(|id| loading.oldest(id)).any(|since| self.is_stuck(since));
        let names = list(loading.owners().filter_map(|id| self.name_of(id)).map(ToString::to_string), ", ");
        let subject = self.subject(loading.total());
        let age = span(millis(self.now.since(since)));
        let level = if stuck { Level::NotServed } else { Level::Moving };
        Some((level, format!("{subject} not served yet: loading on {names} for {age}.")))
    }

    pub(super) fn add_placement(&self, status: &mut ClusterStatus) {
        let estimates = &self.placement.estimates;
        let owner = |shard| self.name_of(self.state.shard(shard)?.state.executor()?).cloned();
        let hot = |shard: &ShardId| {
            let load_per_min = per_minute(estimates.rate(*shard)?);
            (load_per_min > 0).then(|| HotShard { shard: *shard, owner: owner(*shard), load_per_min })
        };
        let pins = self.state.pins(self.now_ms).map(|(shard, pin)| PinStatus {
            shard,
            to: pin.to.clone(),
            left_ms: pin.until_ms.map(|until| until.abs_diff(self.now_ms)),
        });

        let placement = PlacementStatus {
            by: self.settings.placement.by,
            paused: self.state.pause().is_some(),
            planned_moves: u32::try_from(self.placement.queued).unwrap_or(u32::MAX),
            pins: pins.collect(),
            hottest: estimates.hottest.iter().filter_map(hot).collect(),
        };

        status.notes.extend(self.state.pause().map(|pause| {
            let by = pause.by.as_ref().map(|by| format!(" by {by}")).unwrap_or_default();
            format!("balancing is paused{by}; `shard-manager rebalance resume` ends that")
        }));
        status.notes.extend(self.failure_notes(status));
        status.notes.extend(self.hot_notes(&placement));
        status.placement = Some(placement);
    }

    fn takers(&self) -> impl Iterator<Item = (ExecutorId, u32)> {
        let takers = self.state.executors().filter(|(id, row)| row.takes_shards() && !self.fleet().is_unfit(*id));
        takers.map(|(id, row)| (id, row.weight.get()))
    }

    /// One note for each host that is below its share of the shards because loads have failed, up to `LISTED` of them.
    fn failure_notes(&self, status: &ClusterStatus) -> Vec<String> {
        let refusers = self.records.reports().filter(|(_, report)| !report.refusals.is_empty()).map(|(id, _)| id);
        let failed = self.placement.health.failures().keys().filter_map(|name| Some(self.state.named(name)?.0));
        let suspects: std::collections::BTreeSet<_> = refusers.chain(failed).collect();
        let total: u64 = if suspects.is_empty() { 0 } else { self.takers().map(|(_, weight)| u64::from(weight)).sum() };

        let note = |id: ExecutorId| {
            let row = self.state.executor(id).filter(|row| row.takes_shards() && !self.fleet().is_unfit(id))?;
            let share = u64::from(status.shard_count.get()) * u64::from(row.weight.get()) / total;
            let owned = self.state.held_by(id).owned.len() - self.placement.loading.count(id);

            let failures = self.placement.health.failures().get(&row.name);
            let refusal = || self.records.get(id)?.report()?.refusals.iter().next();
            let why = failures.map(|it| it.why.clone());
            let why =
                why.or_else(|| refusal().map(|(shard, it)| format!("shard {shard} did not load: {}", it.reason)))?;

            let pause = failures.map(|it| it.paused_until.since(self.now)).filter(|left| !left.is_zero());
            let next = pause.map(|left| format!("; moves to it resume in {}", span(millis(left)))).unwrap_or_default();
            let name = &row.name;
            if owned as u64 >= share {
                return None;
            }
            Some(format!("{name} serves {owned} shards of its share of {share}: {why}{next}"))
        };

        suspects.into_iter().filter_map(note).take(super::reports::LISTED).collect()
    }

    /// A note for each shard that alone has more than the fair load of an executor.
    fn hot_notes(&self, placement: &PlacementStatus) -> Vec<String> {
        let estimates = &self.placement.estimates;
        let takers = if placement.by == By::Load { self.takers().count() } else { 0 };
        let note = |hot: &HotShard| {
            let fair_shares = estimates.share(hot.shard).mean * takers as f64;
            let is_hot = fair_shares > 1.0 && estimates.is_significant(takers);
            is_hot.then(|| {
                format!("shard {} is hot: it has {fair_shares:.1} times the fair load of an executor", hot.shard)
            })
        };
        placement.hottest.iter().filter_map(note).collect()
    }
}
