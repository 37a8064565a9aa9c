//! The Rust twin of tasks.py, which describes it.

use crate::released;
use crate::rooms::{ROOMS, RUN, Room, fail, failure, is_planned};
use leasehold_objects::{Error, Method, MethodResult, Methods, Task, TaskDefinition, TaskFailure, Timer, Turn};
use serde_json::json;
use std::time::Duration;

const DONE: Method<Room, (u32,)> = ROOMS.method("done");
const GAVE_UP: Method<Room, (TaskFailure,)> = ROOMS.method("gave_up");
const TASKS: [TaskDefinition<Room, (String,), u32>; 4] = [
    ROOMS.task("single").then(DONE).tries(1),
    ROOMS.task("patient").then(DONE).tries(1000),
    ROOMS.task("hasty").then(DONE).tries(2).timeout(Duration::from_secs(4)).on_failure(GAVE_UP),
    ROOMS.task("narrow").then(DONE).tries(1).limit(3),
];
pub const TALKER: TaskDefinition<Room, (String,), u32> = ROOMS.task("talker").then(DONE).tries(1).output();

/// Notices the signal, which drops the attempt's future.
struct Waiting(Option<(Task<Room>, String)>);

impl Drop for Waiting {
    fn drop(&mut self) {
        let Some((task, tag)) = self.0.take() else { return };
        println!("event signalled {}", task.key());
        if is_planned("deaf", &tag) {
            tokio::spawn(async move {
                released(&tag).await;
                finish(&task, &tag).await
            });
        }
    }
}

async fn note(task: &Task<Room>, what: &str) -> Result<(), Error> {
    let step = vec![json!("append"), json!("log"), json!(format!("{what} {}", task.attempt()))];
    task.call(RUN, (vec![step],)).await.map(drop)
}

async fn work(task: Task<Room>, tag: String) -> MethodResult<u32> {
    note(&task, "begun").await?;
    println!("event attempt {}", task.key());
    let mut waiting = Waiting(Some((task.clone(), tag.clone())));
    released(&tag).await;
    waiting.0.take();
    finish(&task, &tag).await
}

async fn talk(task: Task<Room>, tag: String) -> MethodResult<u32> {
    task.emit(format!("begun {}", task.attempt())).await?;
    let result = work(task.clone(), tag).await?;
    for number in 0..3000 {
        task.emit(number).await?;
    }
    Ok(result)
}

async fn finish(task: &Task<Room>, tag: &str) -> MethodResult<u32> {
    if is_planned("crash", tag) {
        std::process::exit(3);
    }
    fail(tag)?;
    println!("event calling {}", task.key());
    let noted = note(task, "ended").await;
    if matches!(noted, Err(Error::AttemptEnded(_))) {
        println!("event refused {}", task.key());
    }
    Ok(noted.map(|()| task.attempt())?)
}

fn append(room: &mut Turn<Room>, text: &String) -> MethodResult<()> {
    Ok(room.log("log").append(text).map(drop)?)
}

pub fn start(room: &mut Turn<Room>, name: &str, tag: &str) -> Result<(), Error> {
    let task = TASKS
        .into_iter()
        .chain([TALKER])
        .find(|it| it.name() == name)
        .ok_or_else(|| failure(format!("no task {name}")))?;
    room.start_with(Timer::now().name(tag), task, (tag.to_owned(),))
}

pub fn define(methods: Methods) -> Methods {
    let methods = methods
        .method(DONE, |room: &mut Turn<Room>, result: u32| append(room, &format!("result {result}")))
        .method(GAVE_UP, |room: &mut Turn<Room>, it: TaskFailure| append(room, &format!("failure {}", it.error)));
    TASKS.into_iter().fold(methods.task(TALKER, talk), |methods, task| methods.task(task, work))
}
