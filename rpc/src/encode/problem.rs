//! Encodes the problems that executors report, and the name of an object that an operator retries.

use crate::wire;
use leasehold_model::problem::{ObjectName, Problem, ProblemStatus, Problems};

pub(crate) fn object(ObjectName { kind, key }: ObjectName) -> wire::ObjectName {
    wire::ObjectName { kind, key }
}

fn problem(number: u64, Problem { what, object: named, advice, can_retry, .. }: Problem) -> wire::Problem {
    wire::Problem { number, what, object: named.map(object), advice, can_retry }
}

/// `None` if there are no problems.
pub(super) fn problems(problems: Problems) -> Option<wire::Problems> {
    if problems == Problems::default() {
        return None;
    }

    let mut wire = wire::Problems { listed: Vec::new(), unlisted: problems.unlisted, notes: Vec::new() };
    for (number, reported) in problems.listed {
        let list = if reported.is_note { &mut wire.notes } else { &mut wire.listed };
        list.push(problem(number, reported));
    }
    Some(wire)
}

pub(super) fn status(status: ProblemStatus) -> wire::ProblemStatus {
    wire::ProblemStatus {
        executor: status.executor.into(),
        problem: Some(problem(0, status.problem)),
        retrying: status.retrying,
    }
}
