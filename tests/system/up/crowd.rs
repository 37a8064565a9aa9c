//! crowd.py in Rust.

use axum::extract::State;
use axum::{Router, routing::post};
use leasehold_objects::{
    Client, Error, Kind, Method, MethodError, MethodResult, Methods, Task, TaskDefinition, TaskFailure, Turn,
};
use leasehold_shards::Quotas;
use std::env::var;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::sleep;

type Steps = Vec<(String, u64)>;
type Work = TaskDefinition<String, (Steps,), ()>;

const JOBS: Kind<String> = Kind::new("job");
const DONE: Method<String, ((),)> = JOBS.method("done");
const FAILED: Method<String, (TaskFailure,)> = JOBS.method("failed");
const SLOW: Method<String, (u64,)> = JOBS.method("slow");
const END: Method<String, (String,)> = JOBS.method("end");
const SEND_ENDS: Method<String, (String, u32)> = JOBS.method("send_ends");
const ORDER: Method<String, (String, Steps)> = JOBS.method("order");
const TASKS: [(&str, Work); 3] = [define("wide", 3, 256), define("narrow", 3, 3), define("long", 300, 256)];

const fn define(name: &'static str, timeout_s: u64, limit: u32) -> (&'static str, Work) {
    (name, JOBS.task(name).tries(1).timeout(Duration::from_secs(timeout_s)).limit(limit).then(DONE).on_failure(FAILED))
}

fn done(job: &mut Turn<String>, (): ()) -> MethodResult {
    job.state = "done".to_owned();
    Ok(())
}

fn failed(job: &mut Turn<String>, failure: TaskFailure) -> MethodResult {
    job.state = format!("{}: {}", failure.error, failure.message);
    Ok(())
}

async fn slow(job: &mut Turn<String>, ms: u64) -> MethodResult {
    job.log::<u64>("calls").append(&ms)?;
    sleep(Duration::from_millis(ms)).await;
    Ok(())
}

fn end(_: &mut Turn<String>, how: String) -> MethodResult {
    match how.as_str() {
        "rejected" => Err(MethodError::rejected("ORDERED", "as ordered")),
        "failed" => Err(std::io::Error::other("as ordered").into()),
        _ => Ok(()),
    }
}

fn send_ends(job: &mut Turn<String>, how: String, count: u32) -> MethodResult {
    Ok((0..count).try_for_each(|_| job.send(END, &job.key(), (how.clone(),)))?)
}

fn order(job: &mut Turn<String>, task: String, steps: Steps) -> MethodResult {
    Ok(job.start(TASKS.iter().find(|it| it.0 == task).expect("the test knows the tasks").1, (steps,))?)
}

fn note(change: i32) {
    let line = format!("{} {change}\n", UNIX_EPOCH.elapsed().expect("the clock is set").as_millis());
    let file = std::fs::File::options().append(true).create(true).open(var("CROWD_SLOTS").expect("the test sets it"));
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the file can be written");
}

struct InSlot;

impl Drop for InSlot {
    fn drop(&mut self) {
        note(-1);
    }
}

async fn play(task: Task<String>, steps: Steps, (client, quotas): (Client, Quotas)) -> MethodResult {
    let mut kept = Vec::new();
    for (what, ms) in steps {
        let time = Duration::from_millis(ms);
        match what.trim_start_matches("keep ") {
            "sleep" => sleep(time).await,
            "compute" => std::thread::sleep(time),
            "call" => task.call(SLOW, (ms,)).await?,
            "call other" => client.call(SLOW, "other", (ms,)).await?,
            "read other" => drop(client.at(JOBS, "other").read().await?),
            "slot" => {
                let slot = quotas.reserve("slots", 1).await?;
                note(1);
                let _leaves = InSlot;
                slot.guard(sleep(time)).await?;
            }
            "rate" => drop(quotas.reserve("rate", 1).await?),
            name if ms == 0 => kept.push(quotas.reserve(name, 1).await?),
            name => kept.push(quotas.reserve_within(name, 1, time).await?),
        }
    }
    Ok(())
}

async fn post_order(client: State<Client>, body: String) -> Result<(), Error> {
    let (key, task, steps): (String, _, _) = serde_json::from_str(&body).expect("the test sends an order");
    client.call(ORDER, &key, (task, steps)).await
}

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let database = leasehold_objects::connect_from_env().await?;
    let shards = leasehold_shards::join_from_env().start(()).await?;
    let store = database.start(&shards).await?;
    let mut methods =
        Methods::new().method(DONE, done).method(FAILED, failed).async_method(SLOW, slow).method(ORDER, order);
    for (_, task) in TASKS {
        let handles = (store.client(), shards.quotas().clone());
        methods = methods.task(task, move |task, steps| play(task, steps, handles.clone()));
    }
    store.serve(methods.method(END, end).method(SEND_ENDS, send_ends))?;
    let routes = Router::new().route("/order", post(post_order)).with_state(store.client());
    let listener = tokio::net::TcpListener::bind((var("HOST")?, var("PORT")?.parse()?)).await?;
    Ok(shards.serve_until_signal(listener, routes.layer(store.layer()).layer(shards.layer())).await?)
}
