//! B4: a call is not begun after its deadline.
//!
//! Tokio's time is paused, and the wall clock is not. So when a test blocks its thread, no timer withdraws a call, as in
//! a process that is too busy for its timers. To the caller, the owner's clock seems to be ahead.

use super::cluster::network::Mishap;
use super::cluster::{Cluster, Service};
use crate::{Error, Kind, Method, MethodResult, Methods, Turn, lock};
use std::time::Duration;
use tokio::time::sleep;

const NOTES: Kind<Vec<String>> = Kind::new("notes");
const NOTE: Method<Vec<String>, (String,), Vec<String>> = NOTES.method("note");
const TIMEOUT: Duration = Duration::from_millis(500);

fn outlast_timeout() {
    std::thread::sleep(TIMEOUT + Duration::from_millis(10));
}

fn note(notes: &mut Turn<Vec<String>>, text: String) -> MethodResult<Vec<String>> {
    notes.state.push(text);
    Ok(notes.state.clone())
}

async fn start() -> Cluster {
    Cluster::start(&Service::new(|_| Methods::new().method(NOTE, note))).await
}

fn owner_of_a(cluster: &Cluster) -> usize {
    cluster.owners[cluster.executors[0].store.shards.shard_of("a") as usize]
}

#[tokio::test(start_paused = true)]
async fn b4_a_call_whose_deadline_passes_on_the_way_to_its_owner_is_not_begun() {
    let cluster = start().await;
    let client = cluster.executors[1 - owner_of_a(&cluster)].store.client();
    lock(&cluster.network.mishaps).extend([Mishap::Late; 2]);
    client.call(NOTE, "a", ("late".into(),)).timeout(TIMEOUT).await.unwrap_err();
    lock(&cluster.network.mishaps).clear();

    outlast_timeout();
    cluster.network.land_late_requests().await;

    assert_eq!(client.call(NOTE, "a", ("next".into(),)).await.unwrap(), ["next"]);
}

#[tokio::test(start_paused = true)]
async fn b4_a_call_whose_deadline_passes_in_the_queue_is_refused_and_a_caller_with_time_left_repeats_it() {
    let cluster = start().await;
    let store = &cluster.executors[owner_of_a(&cluster)].store;
    let client = store.client();
    let mut calls = Vec::new();

    let hold_up_calls = async |_: &mut Turn<Vec<String>>| {
        for (text, timeout) in [("hasty", TIMEOUT), ("patient", 100 * TIMEOUT)] {
            let call = client.call(NOTE, "a", (text.into(),)).timeout(timeout);
            calls.push(tokio::spawn(async move { call.await }));
            sleep(Duration::from_millis(1)).await;
        }
        outlast_timeout();
        Ok::<_, Error>(())
    };
    store.kind(NOTES).unwrap().open("a", hold_up_calls).await.unwrap();

    assert_eq!(calls.remove(0).await.unwrap().unwrap(), ["patient", "hasty"]);
}
