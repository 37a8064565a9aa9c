//! What the history needs to know of executors that lose shards.

use super::Leader;
use crate::command::Command;
use crate::history::LastWord;
use crate::ids::ExecutorId;
use std::collections::{BTreeMap, BTreeSet};

impl Leader {
    /// For the history: what is known of the executors that `commands` take shards from.
    #[must_use]
    pub fn last_words(&self, commands: &[Command]) -> BTreeMap<ExecutorId, LastWord> {
        let losers: BTreeSet<_> = commands.iter().flat_map(losers).collect();
        let word = |id| {
            let record = self.records.get(id)?;
            let unfit = record.report().and_then(|report| report.unfit.clone());
            let refused = record.report().into_iter().flat_map(|report| report.refusals.keys().copied()).collect();
            Some((id, LastWord { heard_at: record.heard_at, unfit, refused }))
        };
        losers.into_iter().filter_map(word).collect()
    }
}

fn losers(command: &Command) -> Vec<ExecutorId> {
    match command {
        Command::Reap(ids) => ids.clone(),
        Command::Plan(plan) => plan.releases.iter().map(|(_, from)| *from).collect(),
        Command::Register { replaces, .. } => Vec::from_iter(*replaces),
        Command::WithOplogStore(_, registration) => losers(registration),
        Command::SetOplogStore(_)
        | Command::Deregister(_)
        | Command::ConfirmRelease { .. }
        | Command::Members(_)
        | Command::Quota(_)
        | Command::SetLeaseLength(..)
        | Command::SetDraining(..)
        | Command::DrainLife(_)
        | Command::Forget(_)
        | Command::RaiseEpoch { .. } => Vec::new(),
    }
}
