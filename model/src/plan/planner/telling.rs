//! What the planner tells others: advice for hosts, reasons for the history, and explanations and previews for
//! operators.

use super::{Input, Planner};
use crate::health::Health;
use crate::history::Motive;
use crate::ids::{ExecutorId, ShardId};
use crate::leader::millis;
use crate::plan::backlogs::Backlogs;
use crate::plan::load::Estimates;
use crate::plan::loading::Loading;
use crate::plan::queue::{Intent, Stage};
use crate::plan::shares::Availability;
use crate::plan::{By, Reason};
use crate::progress::Advice;
use crate::report::span;
use crate::state::ClusterState;
use crate::steering::Pin;
use imbl::OrdMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What views show of placement. Taking it costs little.
#[derive(Debug, Clone)]
pub(crate) struct Snapshot {
    pub loading: Loading,
    /// Who prepares which shard.
    pub preparing: OrdMap<ShardId, ExecutorId>,
    /// How many moves are decided and have not begun their hand-over.
    pub queued: usize,
    pub health: Health,
    pub estimates: Arc<Estimates>,
}

impl Planner {
    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            loading: self.loading.clone(),
            preparing: self.queue.preparing.clone(),
            queued: self.queue.len(),
            health: self.health.clone(),
            estimates: Arc::clone(&self.loads.estimates),
        }
    }

    pub const fn health(&self) -> &Health {
        &self.health
    }

    pub const fn loading(&self) -> &Loading {
        &self.loading
    }

    pub fn count_preparing(&self) -> usize {
        self.queue.preparing.len()
    }

    /// What the next grant tells `id`: which shards to prepare, whether it has settled, and whether anybody takes its
    /// shards.
    pub fn advice(&self, id: ExecutorId) -> Advice {
        let released = self.prepared.range((id, ShardId(0))..=(id, ShardId(u32::MAX))).map(|(_, shard)| *shard);
        Advice {
            prepare: self.queue.preparing_at(id).map(|(shard, _)| shard).chain(released).collect(),
            settled: !self.unsettled.contains(&id),
            no_taker: self.stranded.contains(&id),
        }
    }

    /// The last step of a plan: finds the executors to which no shard is on its way any more, and notes which have
    /// settled.
    pub(super) fn conclude(&mut self, input: &Input<'_>, mut read: BTreeSet<ExecutorId>) {
        if self.queue.len() == 0 && self.targets.is_empty() && self.loading.total() == 0 {
            read.extend(&self.unsettled);
        }

        for id in read {
            if self.shares.incoming(id) + self.health.count_loading(&self.loading, id) > 0 {
                continue;
            }

            self.health.end_series(id);
            if self.newcomers.contains(&id) && !self.goes_by_load() && !self.lacks_shards(input, id) {
                self.newcomers.remove(&id);
            }
            if self.unsettled.contains(&id) && self.has_settled(input, id) {
                self.unsettled.remove(&id);
                self.out.advised.insert(id);
            }
        }
    }

    /// Whether `id`, to which no shard is on its way, has settled: nothing has failed there, and no further shard is
    /// due (P1).
    fn has_settled(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let Some(availability) = self.shares.availability(id) else {
            return input.state.executor(id).is_some_and(|row| row.draining);
        };
        if availability > Availability::Busy {
            return false;
        }

        // A refusal does not count against the host if the shard is at fault.
        let is_at_fault = |shard| self.health.bad().contains(&shard) || self.parked.contains(&shard);
        if self.health.refusals().by(id).any(|(shard, it)| input.now < it.until && !is_at_fault(shard)) {
            return false;
        }

        // While balancing is paused, no further shard is due.
        if input.state.pause().is_some() {
            return true;
        }
        if availability == Availability::Busy || !input.hosts.all_reported() {
            return false;
        }
        match self.rules.by {
            By::Count => !self.lacks_shards(input, id),
            By::Load => !self.newcomers.contains(&id),
        }
    }

    /// Why the last plan has released `shard`, for the history. `None` if the shard is neither parked nor part of a
    /// planned move. The history then infers the reason from the owner's state.
    pub fn motive(&self, state: &ClusterState, shard: ShardId) -> Option<Motive> {
        if let Some(parked) = state.records.parked.get(&shard) {
            return Some(Motive { cause: Some("parked"), asked_by: parked.by.clone(), cold: false });
        }

        let departure = self.departures.get(&shard)?;
        let asked_by = match departure.reason {
            Reason::Moved => self.wishes.get(shard).and_then(|wish| wish.by.clone()),
            Reason::Pinned => state.records.pins.get(&shard).and_then(|pin| pin.by.clone()),
            Reason::Drain | Reason::Waiting | Reason::Home | Reason::Count | Reason::Load | Reason::Grouping => None,
        };
        let cause = if departure.reason == Reason::Drain { None } else { Some(departure.reason.as_str()) };
        Some(Motive { cause, asked_by, cold: departure.late })
    }

    /// Every move that is decided and not granted: the shard, its target and why.
    pub fn moves(&self) -> BTreeMap<ShardId, (ExecutorId, &'static str)> {
        let why = |shard| self.departures.get(shard).map_or("has no owner that serves it", |it| it.reason.as_str());
        let released = self.targets.iter().map(|(shard, to)| (*shard, (*to, why(shard))));
        released.chain(self.queue.iter().map(|(shard, it)| (shard, (it.to, it.reason.as_str())))).collect()
    }

    /// Plans all moves at once, `by` counts or load, for a preview. This overwrites the planner's rules, so call it on
    /// a copy.
    pub fn plan_everything(&mut self, input: &Input<'_>, by: By, most_for_load: usize) {
        if by != self.rules.by {
            self.call_off_all(|intent| intent.reason.is_balancing());
        }
        self.rules.by = by;
        self.rules.max_moves = u32::MAX;
        self.changed_executors.extend(input.state.executors().map(|(id, _)| id));
        self.loading = Loading::default();
        self.backlogs = Backlogs::default();

        self.plan(input);
        self.grouping.due = input.now;
        self.group_partitions(input);
        if self.goes_by_load() {
            self.move_for_load(input, most_for_load);
        }
    }

    /// Sentences about the move of `shard`, what the operator wants of it, and its load.
    pub fn explain(&self, input: &Input<'_>, shard: ShardId) -> Vec<String> {
        let owner = input.row(shard).state.owner();
        let mut lines = Vec::new();

        if let Some(owner) = owner
            && let Some(arrival) = self.loading.get(owner, shard)
        {
            let age = span(millis(input.now.since(arrival.since)));
            lines.push(format!("it is not served: {} has been loading it for {age}", name_of(input, owner)));
        }
        if let Some(intent) = self.queue.get(shard) {
            lines.push(self.explain_move(input, shard, intent));
        }
        if let Some(&to) = self.targets.get(&shard)
            && owner != Some(to)
        {
            lines.push(format!("it goes to {} next", name_of(input, to)));
        }

        if let Some(pin) = input.state.pin(shard, input.now_ms) {
            lines.push(self.explain_pin(input, shard, pin));
        }
        if let Some((wish, until)) = self.wishes.get(shard).zip(self.wishes.until.get(&shard)) {
            let by = by_whom(wish.by.as_deref());
            let left = span(millis(until.since(input.now)));
            lines.push(format!("it was sent to {}{by}; balancing leaves it alone for {left}", wish.to));
        }
        if let Some(pause) = input.state.pause() {
            lines.push(format!("balancing is paused{}", by_whom(pause.by.as_deref())));
        }

        if let Some(rate) = self.loads.estimates.rate(shard) {
            lines.push(format!("its load is {rate:.1} a second"));
        }
        lines
    }

    fn explain_move(&self, input: &Input<'_>, shard: ShardId, intent: Intent) -> String {
        let stage = match intent.stage {
            Stage::Planned => "it waits for its turn".to_owned(),
            Stage::Preparing(_) if self.is_prepared(input, intent.to, shard) => "it is prepared there".to_owned(),
            Stage::Preparing(until) => {
                format!("it is being prepared there, for {} more at most", span(millis(until.since(input.now))))
            }
            Stage::Late => "preparing took too long, so it moves cold".to_owned(),
        };
        format!("it is to move to {} ({}): {stage}", name_of(input, intent.to), intent.reason.as_str())
    }

    fn explain_pin(&self, input: &Input<'_>, shard: ShardId, pin: &Pin) -> String {
        let target = self.operators_target(input, shard).map(|(id, _)| id);
        let takes = |id| self.health.objection(input, &self.loading, id, Some(shard)).is_none();
        let holds = target.is_some_and(|id| takes(id) || input.row(shard).state.owner() == Some(id));

        let left = pin.until_ms.map(|until| format!(" for {} more", span(until.abs_diff(input.now_ms))));
        let by = by_whom(pin.by.as_deref());
        let yields = if holds { String::new() } else { format!("; the pin yields while {} cannot take it", pin.to) };
        format!("it is pinned to {}{}{by}{yields}", pin.to, left.unwrap_or_default())
    }
}

/// The name of the executor `id`, or an empty text if it is not registered.
fn name_of(input: &Input<'_>, id: ExecutorId) -> String {
    input.name(id).map(ToString::to_string).unwrap_or_default()
}

/// The words ` by NAME`, or an empty text if the operator is not known.
fn by_whom(operator: Option<&str>) -> String {
    operator.map(|operator| format!(" by {operator}")).unwrap_or_default()
}
