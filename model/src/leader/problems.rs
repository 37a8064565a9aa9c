//! Keeps the problems that hosts report, and passes an operator's retry on to them.

use super::records::Records;
use super::{Effect, Leader, Note, Reply, RequestId};
use crate::error::Refusal;
use crate::ids::{ExecutorId, InvalidValue};
use crate::message::Push;
use crate::problem::{ObjectName, ProblemStatus, Problems, first_of_each_sort};
use crate::protocol::Renewal;
use crate::state::ClusterState;
use crate::time::Tick;
use std::collections::BTreeSet;
use std::time::Duration;

/// While there are problems, their metric is brought up to date this often.
const NOTED_EVERY: Duration = Duration::from_secs(1);

/// What one host has reported last.
#[derive(Debug, Clone)]
pub(super) struct ReportedProblems {
    pub problems: Problems,
    /// The numbers of those that an operator has retried. Each grant repeats them, until the host withdraws the problem.
    pub retries: BTreeSet<u64>,
}

/// At most [`MAX_LISTED`](crate::problem::MAX_LISTED), with those that are being retried first.
pub(super) fn listed(records: &Records, state: &ClusterState) -> Vec<ProblemStatus> {
    let mut all = Vec::new();
    for (id, reported) in &records.problems {
        let Some(row) = state.executor(*id) else { continue };
        let listed = reported.problems.listed.iter();
        all.extend(listed.map(|(number, problem)| (reported.retries.contains(number), &row.name, problem)));
    }
    all.sort_by_key(|(retrying, name, _)| (!retrying, *name));
    let first = first_of_each_sort(all, |(retrying, _, problem)| (!retrying).then_some(&problem.what));
    first
        .into_iter()
        .map(|(retrying, name, problem)| ProblemStatus::new(name.clone(), problem.clone(), retrying))
        .collect()
}

impl Leader {
    /// Tells the metric of the listed problems. The renewals that repeat them bring further steps.
    pub(super) fn note_problems(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let is_due = match self.noted.problems_at {
            Some(at) => self.records.problems.is_empty() || now.since(at) >= NOTED_EVERY,
            None => !self.records.problems.is_empty(),
        };
        if is_due {
            self.noted.problems_at = (!self.records.problems.is_empty()).then_some(now);
            out.push(Effect::Note(Note::Problems(listed(&self.records, &self.state))));
        }
    }

    /// Ignores a renewal that was overtaken, so it must come before the renewal's progress is taken in.
    pub(super) fn hear_problems(&mut self, renewal: &Renewal) {
        let (id, problems) = (renewal.executor, &renewal.problems);
        if problems.listed.is_empty() && !self.records.problems.contains_key(&id) {
            return;
        }
        let known = self.records.get(id).map_or(0, |record| record.progress_number);
        if renewal.progress.as_ref().is_some_and(|progress| progress.number < known) {
            return;
        }
        let mut retries = self.records.problems.remove(&id).map(|it| it.retries).unwrap_or_default();
        if !problems.listed.is_empty() {
            retries.retain(|retried| problems.listed.iter().any(|(number, _)| number == retried));
            self.records.problems.insert(id, ReportedProblems { problems: problems.clone(), retries });
        }
    }

    pub(super) fn retries_for(&self, id: ExecutorId) -> Vec<u64> {
        self.records.problems.get(&id).into_iter().flat_map(|it| it.retries.iter().copied()).collect()
    }

    /// Refuses an object that no host reports. The host is asked to renew, and so to fetch the retry.
    pub(super) fn retry_object(&mut self, request: RequestId, object: &ObjectName, out: &mut Vec<Effect>) {
        let mut found = Vec::new();
        for (id, reported) in &self.records.problems {
            let own =
                reported.problems.listed.iter().filter(|(_, it)| it.can_retry && it.object.as_ref() == Some(object));
            found.extend(own.map(|(number, _)| (*id, *number)));
        }
        if found.is_empty() {
            let unknown = InvalidValue::new("key", object, "an object that `shard-manager status` offers to retry");
            return Self::refuse(request, Refusal::InvalidField(unknown), out);
        }
        for (executor, number) in found {
            self.records.problems.get_mut(&executor).map(|reported| reported.retries.insert(number));
            if let Some(row) = self.state.executor(executor) {
                out.push(Effect::Prompt(Push { executor, key_hash: row.key_hash, set: self.set_of(executor) }));
            }
        }
        out.push(Effect::Reply(request, Reply::Done));
    }
}
