//! What the history needs to know of executors that lose shards.

use super::Leader;
use crate::command::Command;
use crate::history::LastWord;
use crate::ids::ExecutorId;
use crate::state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl Leader {
    /// For the history: what is known of the executors that `commands` take shards from.
    #[must_use]
    pub fn last_words(&self, commands: &[Command]) -> BTreeMap<ExecutorId, LastWord> {
        let losers: BTreeSet<_> = commands.iter().flat_map(|command| losers(&self.state, command)).collect();
        let word = |id| {
            let record = self.records.get(id)?;
            let unfit = record.report().and_then(|report| report.unfit.clone());
            let unfit = unfit.or_else(|| self.records.reachability.is_emptied(id).then(|| "unreachable".to_owned()));
            let refused = record.report().into_iter().flat_map(|report| report.refusals.keys().copied()).collect();
            let lapsed_at = self.planner.loading().at(id).filter(|(_, it)| it.lapsed).map(|(_, it)| it.since).min();
            let failed_for =
                record.progress.as_deref().filter(|it| it.failed).map(|it| Duration::from_millis(it.failed_ms));
            let failed_at = record.heard_at.zip(failed_for).map(|(heard, span)| heard.minus(span));
            let stopping = record.stops();
            Some((
                id,
                LastWord {
                    heard_at: record.heard_at,
                    lapsed_at,
                    failed_at,
                    stopping,
                    unfit,
                    refused,
                    ..LastWord::default()
                },
            ))
        };
        let mut words: BTreeMap<_, _> = losers.into_iter().filter_map(word).collect();
        let plans = commands.iter().filter_map(|it| if let Command::Plan(plan) = it { Some(plan) } else { None });
        for (shard, from) in plans.flat_map(|plan| &plan.releases) {
            if let Some((word, motive)) = words.get_mut(from).zip(self.planner.motive(&self.state, *shard)) {
                word.motives.insert(*shard, motive);
            }
        }
        words
    }
}

fn losers(state: &ClusterState, command: &Command) -> Vec<ExecutorId> {
    match command {
        Command::Reap(ids) => ids.clone(),
        Command::Plan(plan) => plan.releases.iter().map(|(_, from)| *from).collect(),
        Command::Register { replaces, .. } => Vec::from_iter(*replaces),
        Command::WithOplogStore(_, registration) => losers(state, registration),
        Command::RaiseEpoch { shard, .. } => Vec::from_iter(state.shard(*shard).and_then(|row| row.state.owner())),
        Command::Deregister(id) => vec![*id],
        Command::SetOplogStore(_)
        | Command::ConfirmRelease { .. }
        | Command::Members(_)
        | Command::Quota(_)
        | Command::SetLeaseLength(..)
        | Command::SetWitnessedLease(..)
        | Command::SetTimeline(_)
        | Command::SetEra(_)
        | Command::SetDraining(..)
        | Command::DrainLife(_)
        | Command::Forget(_)
        | Command::SetProbing(_)
        | Command::Steer(_)
        | Command::RecordLapse(_) => Vec::new(),
    }
}
