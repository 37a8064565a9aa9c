//! How the problems that hosts report are shown.

use super::View;
use crate::leader::problems::{listed, listed_notes, undeclared_kinds};
use crate::problem::ProblemStatus;

impl View {
    pub(super) fn problems(&self) -> Vec<ProblemStatus> {
        listed(&self.records, &self.state)
    }

    /// One sentence for each note that hosts report.
    pub(super) fn reported_notes(&self) -> Vec<String> {
        let mut notes = undeclared_kinds(&self.records, &self.state);
        notes.extend(listed_notes(&self.records, &self.state).iter().map(ToString::to_string));
        notes
    }

    /// One sentence for each of `listed`, and one for the rest.
    pub(super) fn problem_troubles(&self, listed: &[ProblemStatus]) -> Vec<String> {
        let counts = self.records.problems.values().map(|it| it.problems.count_without_notes());
        let more = counts.sum::<usize>().saturating_sub(listed.len());
        let rest = (more > 0).then(|| format!("executors report {more} more such problems; their logs name each"));
        listed.iter().map(ToString::to_string).chain(rest).collect()
    }
}
