//! The application's task. Its calls and its end go into the journal, and each attempt into the notes.

use super::cell::{CELLS, CallId, Cell, Event, Notes, record};
use crate::tests::cluster::ProcessId;
use crate::{Method, MethodError, MethodResult, Methods, Task, TaskDefinition, TaskFailure, Turn, lock};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const NAMES: [&str; 2] = ["s", "t"];
pub const TRIES: u32 = 2;

pub const WORK: TaskDefinition<Cell, (CallId, Plan), (AttemptId, bool)> =
    CELLS.task("work").tries(TRIES).limit(3).then(DONE).on_failure(GAVE_UP).keep_output(Duration::from_secs(86_400));
const PROGRESS: Method<Cell, (AttemptId, u8)> = CELLS.method("progress");
const DONE: Method<Cell, ((AttemptId, bool),)> = CELLS.method("done");
const GAVE_UP: Method<Cell, (TaskFailure,)> = CELLS.method("gave_up");

/// The call that has started the task, and which of its attempts it is.
pub type AttemptId = (CallId, u32);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Plan {
    pub calls: u8,
    /// Before each call.
    pub pause_ms: u64,
    /// So many of its first attempts fail, after their calls.
    pub failures: u32,
    pub then_fails_once: bool,
}

#[derive(Debug, Clone)]
pub struct Begun {
    pub attempt: AttemptId,
    pub process: ProcessId,
    pub has_failed: bool,
    pub id: String,
    pub emitted: u8,
}

async fn work(
    task: Task<Cell>,
    notes: Arc<Notes>,
    process: ProcessId,
    by: CallId,
    plan: Plan,
) -> MethodResult<(AttemptId, bool)> {
    let (attempt, index) = ((by, task.attempt()), lock(&notes.attempts).len());
    lock(&notes.attempts).push(Begun { attempt, process, has_failed: false, id: task.id().to_owned(), emitted: 0 });
    let own = Arc::clone(&notes);
    // So the calls ignore the signal.
    let calls = tokio::spawn(async move {
        for nth in 0..plan.calls {
            sleep(Duration::from_millis(plan.pause_ms)).await;
            task.call(PROGRESS, (attempt, nth)).await?;
            task.emit((attempt, nth)).await?;
            lock(&own.attempts)[index].emitted += 1;
        }
        Ok(())
    });
    match calls.await? {
        Ok(()) if attempt.1 > plan.failures => return Ok((attempt, plan.then_fails_once)),
        // Two of a call's requests got no answer.
        Ok(()) | Err(crate::Error::OutcomeUnknown(_)) => lock(&notes.attempts)[index].has_failed = true,
        Err(_) => {}
    }
    Err(MethodError::new("Planned", serde_json::json!(attempt)))
}

fn progress(cell: &mut Turn<Cell>, attempt: AttemptId, nth: u8) -> MethodResult {
    record(cell, &Event::Progressed { attempt, nth }).map(drop)
}

fn done(cell: &mut Turn<Cell>, notes: &Notes, (attempt, fails_once): (AttemptId, bool)) -> MethodResult {
    record(cell, &Event::Ended { attempt, has_failed: false })?;
    if fails_once { notes.fail_once(attempt.0, None) } else { Ok(()) }
}

fn gave_up(cell: &mut Turn<Cell>, failure: TaskFailure) -> MethodResult {
    record(cell, &Event::Ended { attempt: serde_json::from_str(&failure.message)?, has_failed: true }).map(drop)
}

pub fn methods(notes: &Arc<Notes>, process: ProcessId) -> Methods {
    let [first, second] = [(); 2].map(|()| Arc::clone(notes));
    Methods::new()
        .task(WORK, move |task, by, plan| work(task, Arc::clone(&first), process, by, plan))
        .method(PROGRESS, progress)
        .method(DONE, move |cell: &mut Turn<_>, result| done(cell, &second, result))
        .method(GAVE_UP, gave_up)
}
