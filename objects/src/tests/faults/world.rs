//! Takes the steps on a cluster, and collects what the judge needs.

use super::cell::{self, ARCHIVES, ASYNC, CELLS, Event, JOURNAL, Notes, Order, PLAIN};
use super::judge::{History, Record};
use super::steps::{KEYS, Step};
use super::tasks;
use crate::tests::cluster::{Cluster, ProcessId, Service, TICK};
use crate::{Client, Error, Page, TaskRef, lock};
use futures::TryStreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// After the last fault, all messages must have taken effect within this time.
const PATIENCE: Duration = Duration::from_secs(900);

pub struct World {
    cluster: Cluster,
    notes: Arc<Notes>,
    calls: Vec<(&'static str, JoinHandle<Result<u64, Error>>)>,
    ended_processes: Vec<ProcessId>,
}

impl World {
    pub async fn start(partitions: u32) -> Self {
        let notes = Arc::<Notes>::default();
        let own = Arc::clone(&notes);
        let service = Service::with_partitions(partitions, move |process| {
            cell::methods(&own).merge(tasks::methods(&own, process))
        });
        Self { cluster: Cluster::start(&service).await, notes, calls: Vec::new(), ended_processes: Vec::new() }
    }

    pub async fn take(&mut self, step: Step) {
        let cluster = &mut self.cluster;
        if let Step::Crash { executor } | Step::CrashRunner { executor } | Step::Stop { executor } = step {
            self.ended_processes.push(cluster.executors[executor].process);
        }
        match step {
            Step::Call { from, key, orders, is_keyed, timeout_ms } => {
                for order in orders {
                    let (client, id) = (cluster.executors[from].store.client(), self.calls.len());
                    let call = call(client, key, (id, order), is_keyed, Duration::from_millis(timeout_ms));
                    self.calls.push((key, tokio::spawn(call)));
                }
            }
            Step::Wait { ms } => sleep(Duration::from_millis(ms)).await,
            Step::Move { shard, how } => cluster.move_shard(shard, how).await,
            Step::Crash { executor } => cluster.crash(executor).await,
            Step::CrashRunner { executor } => cluster.crash_runner(executor),
            Step::Stop { executor } => drop(cluster.stop(executor).await),
            Step::FailCommit { shard, fault, hides_outcome } => {
                cluster.service.store_of(shard).fail_next_write(fault, hides_outcome)
            }
            Step::FailDiscards { shard, batches } => cluster.service.store_of(shard).refuse_discards(batches),
            Step::LandLateCommits => cluster.service.deliver_late_writes(),
            Step::FailRequest(mishap) => lock(&cluster.network.mishaps).push_back(mishap),
            Step::LandLateRequests => _ = tokio::spawn(cluster.network.land_late_requests()),
        }
        // So that the next step may come in the middle of what this one has begun.
        for _ in 0..self.calls.len() % 8 {
            tokio::task::yield_now().await;
        }
    }

    /// Ends the faults, waits until nothing is left to do, and reads the rows.
    pub async fn finish(mut self) -> Record {
        let (cluster, mut calls) = (&self.cluster, Vec::new());
        for (key, call) in self.calls.drain(..) {
            calls.push((key, call.await.unwrap()));
        }
        lock(&cluster.network.mishaps).clear();
        cluster.end_stale_leases().await;
        let stores = || cluster.service.stores().iter();
        let has_work = || stores().any(|it| !it.waiting_messages().is_empty() || !it.received().is_empty());
        // The second round comes after all that the first has caused.
        for _ in 0..2 {
            cluster.network.land_late_requests().await;
            cluster.service.deliver_late_writes();
            let deadline = Instant::now() + PATIENCE;
            while has_work() && Instant::now() < deadline {
                sleep(TICK).await;
            }
        }
        let (mut histories, attempts) = (Vec::new(), lock(&self.notes.attempts).clone());
        for key in KEYS {
            // A commit that has hidden its outcome fails the next read.
            let history = || history(cluster.executors[0].store.client(), key, &attempts);
            histories.push((key, if let Ok(history) = history().await { history } else { history().await.unwrap() }));
        }
        let begun_too_late = lock(&self.notes.begun_too_late).clone();
        Record {
            calls,
            histories,
            left: stores().flat_map(|it| it.waiting_messages()).collect(),
            inboxes: stores().flat_map(|it| it.received()).collect(),
            begun_too_late,
            attempts,
            ended_processes: self.ended_processes,
        }
    }
}

async fn call(
    client: Client,
    key: &str,
    args: (usize, Order),
    is_keyed: bool,
    timeout: Duration,
) -> Result<u64, Error> {
    let (method, idempotency_key) =
        (if args.1.is_async() { ASYNC } else { PLAIN }, is_keyed.then(|| args.0.to_string()));
    let attempt =
        || client.call(method, key, args.clone()).idempotency_key(idempotency_key.as_deref()).timeout(timeout);
    match attempt().await {
        // If the second call has not run, that says nothing about the first.
        Err(unknown @ Error::OutcomeUnknown(_)) if is_keyed => {
            attempt().await.map_err(|error| if matches!(error, Error::MethodError { .. }) { error } else { unknown })
        }
        ended => ended,
    }
}

async fn history(client: Client, key: &str, attempts: &[tasks::Begun]) -> Result<History, Error> {
    let cell = client.at(CELLS, key);
    let (mut lives, counted) = (client.at(ARCHIVES, key).read().await?, cell.read().await?.events);
    let journal = cell.log::<Event>(JOURNAL).page(Page::first(1000)).await?;
    let mut outputs = Vec::new();
    for last in attempts {
        if journal.iter().any(|(_, it)| matches!(it, Event::Ended { attempt, .. } if *attempt == last.attempt)) {
            let events = cell.output_of(tasks::WORK, TaskRef::Id(&last.id), None).await?;
            outputs.push((last.clone(), events.map_ok(|it| Arc::unwrap_or_clone(it.event)).try_collect().await?));
        }
    }
    lives.push(journal.into_iter().map(|(_, event)| event).collect());
    Ok(History { lives, counted, outputs })
}
