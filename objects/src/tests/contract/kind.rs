//! The kind that all scenarios use.

use super::scripts::Scripts;
use crate::{Bytes, Kind, Method, MethodResult, Methods, Task, TaskDefinition, TaskFailure, Turn};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

pub type Notes = Vec<Value>;
type Scripted = TaskDefinition<Notes, (Value,), Value>;

pub const BOXES: Kind<Notes> = Kind::new("box");
pub const RUN: Method<Notes, (Value,), Vec<Value>> = BOXES.method("run");
const RUN_ASYNC: Method<Notes, (Value,), Vec<Value>> = BOXES.method("run_async");
pub const RUN_EXISTING: Method<Notes, (Value,), Vec<Value>> = BOXES.method("run_existing").must_exist();
const RUN_CREATING: Method<Notes, (Value,), Vec<Value>> = BOXES.method("run_creating").creates();
const GAVE_UP: Method<Notes, (TaskFailure,)> = BOXES.method("gave_up");
const KEEP: Method<Notes, (Vec<Bytes>,), Vec<Bytes>> = BOXES.method("keep");
const RELAY: Method<Notes, (Vec<Bytes>,), Vec<Bytes>> = BOXES.method("relay");

const WORK: Scripted =
    BOXES.task("work").tries(3).timeout(Duration::from_secs(60)).limit(2).then(RUN).on_failure(GAVE_UP);
const ONCE: Scripted = BOXES.task("once").tries(1).then(RUN).on_failure(GAVE_UP);
const BARE: Scripted = BOXES.task("bare");
pub const WITH_OUTPUT: [Scripted; 2] = [
    BOXES.task("stream").tries(2).timeout(Duration::from_secs(60)).limit(2).then(RUN).on_failure(GAVE_UP).output(),
    BOXES.task("brief").tries(1).on_failure(GAVE_UP).keep_output(Duration::from_secs(10)),
];
const ECHO: TaskDefinition<Notes, (Vec<Bytes>,), Vec<Bytes>> = BOXES.task("echo").then(KEEP);

async fn run_async(turn: &mut Turn<Notes>, scripts: Arc<Scripts>, script: Value) -> MethodResult<Vec<Value>> {
    Ok(scripts.play_async(turn, &script).await?)
}

async fn work(task: Task<Notes>, scripts: Arc<Scripts>, script: Value) -> MethodResult<Value> {
    Ok(scripts.play_attempt(&task, &script).await?)
}

fn gave_up(turn: &mut Turn<Notes>, scripts: &Scripts, failure: TaskFailure) -> MethodResult {
    let TaskFailure { id, name, error, message, code } = failure;
    turn.state
        .push(json!({ "id": scripts.number_of(&id), "name": name, "error": error, "message": message, "code": code }));
    Ok(())
}

fn keep(turn: &mut Turn<Notes>, parts: Vec<Bytes>) -> MethodResult<Vec<Bytes>> {
    parts.iter().try_for_each(|part| turn.log("blobs").append(part).map(drop))?;
    Ok(parts)
}

fn relay(turn: &mut Turn<Notes>, parts: Vec<Bytes>) -> MethodResult<Vec<Bytes>> {
    turn.send(KEEP, "b", (parts.clone(),))?;
    turn.start(ECHO, (parts.clone(),))?;
    Ok(parts)
}

async fn echo(_: Task<Notes>, parts: Vec<Bytes>) -> MethodResult<Vec<Bytes>> {
    Ok(parts)
}

pub fn methods(scripts: &Arc<Scripts>) -> Methods {
    let [first, second, third, fourth] = [(); 4].map(|()| Arc::clone(scripts));
    let run = move |turn: &mut Turn<Notes>, script: Value| -> MethodResult<_> { Ok(first.play(turn, &script)?) };
    let work = move |task, script| work(task, Arc::clone(&second), script);
    Methods::new()
        .object::<Notes>()
        .with(Arc::clone(scripts))
        .method(RUN, run.clone())
        .method(RUN_CREATING, run.clone())
        .method(RUN_EXISTING, run)
        .async_method_with(RUN_ASYNC, third, run_async)
        .method(GAVE_UP, move |turn: &mut Turn<_>, failure| gave_up(turn, &fourth, failure))
        .method(KEEP, keep)
        .method(RELAY, relay)
        .task(WORK, work.clone())
        .task(ONCE, work.clone())
        .task(WITH_OUTPUT[0], work.clone())
        .task(WITH_OUTPUT[1], work.clone())
        .task(BARE, work)
        .task(ECHO, echo)
}
