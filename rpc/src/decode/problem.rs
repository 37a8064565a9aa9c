//! Decodes the problems that executors report, and the name of an object that an operator retries.

use super::status::list;
use super::{Decoded, Path, at_most, required, text};
use crate::wire;
use leasehold_model::problem::{MAX_LISTED, ObjectName, Problem, ProblemStatus, Problems};
use leasehold_model::{ExecutorName, InvalidValue};

const MAX_KIND: usize = 128;
const MAX_KEY: usize = 1024;

pub(crate) fn object(wire: Option<wire::ObjectName>) -> Decoded<ObjectName> {
    let wire::ObjectName { kind, key } = required("object", wire)?;
    if !(1..=MAX_KEY).contains(&key.len()) {
        return Err(InvalidValue::new("key", format!("{} bytes", key.len()), format!("1 to {MAX_KEY} bytes")));
    }
    Ok(ObjectName { kind: text("kind", kind, MAX_KIND)?, key })
}

fn problem(wire: wire::Problem) -> Decoded<(u64, Problem)> {
    let named = if wire.object.is_some() { Some(object(wire.object).within("object")?) } else { None };
    Ok((wire.number, Problem::new(&wire.what, named, &wire.advice, wire.can_retry)))
}

fn note(wire: wire::Problem) -> Decoded<(u64, Problem)> {
    let (number, Problem { what, object, advice, .. }) = problem(wire)?;
    Ok((number, Problem::note(&what, object, &advice)))
}

pub(super) fn problems(wire: Option<wire::Problems>) -> Decoded<Problems> {
    let wire::Problems { listed, unlisted, notes } = wire.unwrap_or_default();
    at_most("listed", listed.len(), MAX_LISTED)?;
    at_most("notes", notes.len(), MAX_LISTED)?;

    let all = [list("listed", listed, problem)?, list("notes", notes, note)?].concat();
    let mut problems = Problems::new(all.into_iter());
    problems.unlisted = unlisted;
    Ok(problems)
}

pub(super) fn status(wire: wire::ProblemStatus) -> Decoded<ProblemStatus> {
    let (_, problem) = problem(required("problem", wire.problem)?)?;
    Ok(ProblemStatus {
        executor: ExecutorName::new(wire.executor).called("executor")?,
        problem,
        retrying: wire.retrying,
    })
}
