//! Collects what the history needs to know about executors that are about to lose shards.
//!
//! The history says why each shard has moved and how long it was not served. The store does not know that. So each
//! write is accompanied by a [`LastWord`]: what the leader last knew of each executor that the write takes shards from.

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
        let mut words = BTreeMap::new();
        for id in losers {
            if let Some(word) = self.last_word(id) {
                words.insert(id, word);
            }
        }

        // Add the planner's reason for each release.
        for command in commands {
            let Command::Plan(plan) = command else { continue };
            for (shard, from) in &plan.releases {
                if let Some(word) = words.get_mut(from)
                    && let Some(motive) = self.planner.motive(&self.state, *shard)
                {
                    word.motives.insert(*shard, motive);
                }
            }
        }
        words
    }

    fn last_word(&self, id: ExecutorId) -> Option<LastWord> {
        let record = self.records.get(id)?;

        let mut unfit = record.report().and_then(|report| report.unfit.clone());
        if unfit.is_none() && self.records.reachability.is_emptied(id) {
            unfit = Some("unreachable".to_owned());
        }
        let refused = record.report().into_iter().flat_map(|report| report.refusals.keys().copied()).collect();

        let lapsed_at = self.planner.loading().at(id).filter(|(_, it)| it.lapsed).map(|(_, it)| it.since).min();
        let failed_at = match record.progress.as_deref() {
            Some(progress) if progress.failed => {
                record.heard_at.map(|heard_at| heard_at.minus(Duration::from_millis(progress.failed_ms)))
            }
            Some(_) | None => None,
        };

        Some(LastWord {
            heard_at: record.heard_at,
            lapsed_at,
            failed_at,
            stopping: record.stops(),
            unfit,
            refused,
            ..LastWord::default()
        })
    }
}

/// The executors that `command` may take shards from.
fn losers(state: &ClusterState, command: &Command) -> Vec<ExecutorId> {
    match command {
        Command::Reap(ids) => ids.clone(),
        Command::Plan(plan) => plan.releases.iter().map(|(_, from)| *from).collect(),
        Command::Register { replaces, .. } => Vec::from_iter(*replaces),
        Command::WithOplogStore(_, registration) => losers(state, registration),
        Command::RaiseEpoch { shard, .. } => Vec::from_iter(state.shard(*shard).and_then(|row| row.state.owner())),
        Command::Deregister(id) => vec![*id],
        Command::SetOplogStore(_)
        | Command::OfferDatabaseMark(_)
        | Command::ConfirmRelease { .. }
        | Command::Members(_)
        | Command::Quota(_)
        | Command::SetLeaseLength(..)
        | Command::SetWitnessedLease(..)
        | Command::SetTimeline(_)
        | Command::SetEra(_)
        | Command::SetFork(_)
        | Command::SetDraining(..)
        | Command::DrainLife(_)
        | Command::Forget(_)
        | Command::SetProbing(_)
        | Command::Steer(_)
        | Command::RecordLapse(_) => Vec::new(),
    }
}
