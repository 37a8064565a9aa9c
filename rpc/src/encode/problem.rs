//! The problems that hosts report, and an operator's retry.

use crate::wire;
use leasehold_model::problem::{ObjectName, Problem, ProblemStatus, Problems};

pub(crate) fn object(ObjectName { kind, key }: ObjectName) -> wire::ObjectName {
    wire::ObjectName { kind, key }
}

fn problem((number, Problem { what, object: named, advice, can_retry, .. }): (u64, Problem)) -> wire::Problem {
    wire::Problem { number, what, object: named.map(object), advice, can_retry }
}

/// Absent if there are none.
pub(super) fn problems(it: Problems) -> Option<wire::Problems> {
    (it != Problems::default())
        .then(|| wire::Problems { listed: it.listed.into_iter().map(problem).collect(), unlisted: it.unlisted })
}

pub(super) fn status(it: ProblemStatus) -> wire::ProblemStatus {
    wire::ProblemStatus { executor: it.executor.into(), problem: Some(problem((0, it.problem))), retrying: it.retrying }
}
