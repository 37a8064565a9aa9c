//! Keeps the problems that executors report, such as a stopped message, and passes an operator's retry back to them.
//!
//! Each renewal lists all of its executor's present problems, so the leader stores none of them. A retry travels in the
//! grants to that executor, until the executor no longer lists the problem.

use super::records::Records;
use super::{Effect, Leader, Note, Reply, RequestId};
use crate::error::Refusal;
use crate::ids::{ExecutorId, InvalidValue};
use crate::message::Push;
use crate::problem::{ObjectName, Problem, ProblemStatus, Problems, first_of_each_sort};
use crate::protocol::Renewal;
use crate::state::ClusterState;
use crate::time::Tick;
use std::collections::BTreeSet;
use std::time::Duration;

/// While there are problems, their metric is brought up to date this often.
const NOTED_EVERY: Duration = Duration::from_secs(1);

/// The problems that one executor has last reported.
#[derive(Debug, Clone)]
pub(super) struct ReportedProblems {
    pub problems: Problems,
    /// The numbers of the problems that an operator has retried.
    pub retries: BTreeSet<u64>,
}

/// The problems to show: at most [`MAX_LISTED`](crate::problem::MAX_LISTED), with those that are being retried first.
pub(super) fn listed(records: &Records, state: &ClusterState) -> Vec<ProblemStatus> {
    first_reported(records, state, |problem| !problem.is_note)
}

/// Like [`listed`], for the notes. Those about kinds are left to [`undeclared_kinds`].
pub(super) fn listed_notes(records: &Records, state: &ClusterState) -> Vec<ProblemStatus> {
    first_reported(records, state, |problem| problem.is_note && !problem.is_undeclared_kind())
}

/// One sentence for each stored kind that no executor declares. Only each executor knows its own kinds, so all of them
/// must report it.
pub(super) fn undeclared_kinds(records: &Records, state: &ClusterState) -> Vec<String> {
    let notes_of = |id: ExecutorId| {
        let listed = records.problems.get(&id).into_iter().flat_map(|it| &it.problems.listed);
        listed.map(|(_, problem)| problem).filter(|problem| problem.is_undeclared_kind())
    };

    let mut executors = state.executors.iter().map(|(id, _)| id);
    let Some(first) = executors.next() else { return Vec::new() };
    let mut common = Vec::from_iter(notes_of(first));
    for id in executors {
        common.retain(|note| notes_of(id).any(|it| it == *note));
    }
    common.iter().map(|note| format!("kind not declared: {}", note.advice)).collect()
}

fn first_reported(records: &Records, state: &ClusterState, is_meant: fn(&Problem) -> bool) -> Vec<ProblemStatus> {
    let mut all = Vec::new();
    for (id, reported) in &records.problems {
        let Some(row) = state.executor(*id) else { continue };
        let listed = reported.problems.listed.iter().filter(|(_, problem)| is_meant(problem));
        all.extend(listed.map(|(number, problem)| (reported.retries.contains(number), &row.name, problem)));
    }

    all.sort_by_key(|(retrying, name, _)| (!retrying, *name));
    let first = first_of_each_sort(all, |(retrying, _, problem)| (!retrying).then_some(&problem.what));
    first
        .into_iter()
        .map(|(retrying, name, problem)| ProblemStatus { executor: name.clone(), problem: problem.clone(), retrying })
        .collect()
}

impl Leader {
    /// Updates the metric of problems, if that is due. This needs no timer, because renewals keep causing steps.
    pub(super) fn note_problems(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let has_problems = !self.records.problems.is_empty();
        let is_due = match self.noted.problems_at {
            Some(at) => !has_problems || now.since(at) >= NOTED_EVERY,
            None => has_problems,
        };
        if is_due {
            self.noted.problems_at = if has_problems { Some(now) } else { None };
            out.push(Effect::Note(Note::Problems(listed(&self.records, &self.state))));
            self.note_undeclared_kinds(out);
        }
    }

    /// Logs each kind once, for as long as no executor declares it.
    fn note_undeclared_kinds(&mut self, out: &mut Vec<Effect>) {
        let sentences = undeclared_kinds(&self.records, &self.state);
        for sentence in &sentences {
            if !self.noted.undeclared_kinds.contains(sentence) {
                out.push(Effect::Note(Note::UndeclaredKind(sentence.clone())));
            }
        }
        self.noted.undeclared_kinds = sentences;
    }

    /// Records the problems in a renewal, unless a newer renewal has arrived first. Renewals are ordered by the
    /// `number` of their progress, so call this before that number is recorded.
    pub(super) fn hear_problems(&mut self, renewal: &Renewal) {
        let id = renewal.executor;
        let problems = &renewal.problems;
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

    /// Marks the problems of `object` as retried, and asks their executors to renew, since grants carry the retry.
    /// Refuses an object for which no executor offers a retry.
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
            if let Some(reported) = self.records.problems.get_mut(&executor) {
                reported.retries.insert(number);
            }
            if let Some(row) = self.state.executor(executor) {
                out.push(Effect::Prompt(Push { executor, key_hash: row.key_hash, set: self.set_of(executor) }));
            }
        }
        out.push(Effect::Reply(request, Reply::Done));
    }
}
