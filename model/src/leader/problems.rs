//! Keeps the problems that hosts report, and passes an operator's retry on to them.

use super::{Effect, Leader, Reply, RequestId};
use crate::error::Refusal;
use crate::ids::{ExecutorId, InvalidValue};
use crate::message::Push;
use crate::problem::{ObjectName, Problems};
use crate::protocol::Renewal;
use std::collections::BTreeSet;

/// What one host has reported last.
#[derive(Debug, Clone)]
pub(super) struct ReportedProblems {
    pub problems: Problems,
    /// The numbers of those that an operator has retried. Each grant repeats them, until the host withdraws the problem.
    pub retries: BTreeSet<u64>,
}

impl Leader {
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
