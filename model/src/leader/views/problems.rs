//! How the problems that hosts report are shown.

use super::View;
use crate::problem::{MAX_LISTED, ProblemStatus};

impl View {
    /// At most [`MAX_LISTED`], with those that are being retried first.
    pub(super) fn problems(&self) -> Vec<ProblemStatus> {
        let mut all = Vec::new();
        for (id, reported) in &self.records.problems {
            let Some(row) = self.state.executor(*id) else { continue };
            let listed = reported.problems.listed.iter();
            all.extend(listed.map(|(number, problem)| (reported.retries.contains(number), &row.name, problem)));
        }
        all.sort_by_key(|(retrying, name, _)| (!retrying, *name));
        let first = all.into_iter().take(MAX_LISTED);
        first.map(|(retrying, name, problem)| ProblemStatus::new(name.clone(), problem.clone(), retrying)).collect()
    }

    /// One sentence for each of `listed`, and one for the rest.
    pub(super) fn problem_troubles(&self, listed: &[ProblemStatus]) -> Vec<String> {
        let counts = self.records.problems.values().map(|it| it.problems.listed.len() + it.problems.unlisted as usize);
        let more = counts.sum::<usize>().saturating_sub(listed.len());
        let rest = (more > 0).then(|| format!("executors report {more} more such problems; their logs name each"));
        listed.iter().map(ToString::to_string).chain(rest).collect()
    }
}
