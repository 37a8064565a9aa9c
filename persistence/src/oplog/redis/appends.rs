//! Batches the appends of many agents into one script.
//!
//! Each connection has a task that takes its appends in order, and collects the next batch while a script is under way.
//! An append is carried out even if its caller has gone. Other calls about an agent wait until its earlier appends [are
//! settled](Appends::settled), so all calls about an agent keep their order.
//!
//! If a script gets no answer in time, all its appends have an unknown outcome. The task may also give up earlier. Once
//! a script has been unanswered for a quarter of [`Settings::silence`](super::Settings), the task gives up as soon as
//! any caller that was still waiting for it stops waiting.

use super::link::{Effect, Failure, Link, Place};
use super::values::{Answer, accepted, encode, epoch};
use super::{key_fields, newest_snapshot, scripts};
use crate::oplog::{Append, Error, Fencing};
use crate::queue::{self, BatchLimits, Queue, Queued, Reply, Submitter};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_model::AgentId;
use redis::ScriptInvocation;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use tokio::time::timeout;

/// The limits of a batch. The script of a full batch blocks the server for about 2 ms.
const BATCH: BatchLimits = BatchLimits { calls: 256, bytes: 1 << 20, idle_yields: 8 };

/// An append, and whom to answer.
struct Job {
    /// The oplog's key.
    key: String,
    append: Append,
    answer: Reply<()>,
    /// A clone of [`Appends::unsettled`], which counts this job until it is answered.
    _unsettled: Arc<()>,
}

enum Asked {
    Append(Job),
    /// Answered when the agent's earlier appends have their outcomes.
    Settled(AgentId, Reply<()>),
}

impl Queued for Asked {
    fn key(&self) -> queue::KeyHash {
        match self {
            Self::Append(job) => queue::hash(job.append.agent.as_str()),
            Self::Settled(agent, _) => queue::hash(agent.as_str()),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Append(job) => job.append.entries.iter().map(|entry| entry.body.len()).sum(),
            Self::Settled(..) => 0,
        }
    }
}

/// The appends of one connection.
pub(super) struct Appends {
    queue: Submitter<Asked>,
    /// Each unanswered append has a clone, so the reference count shows whether there are any.
    unsettled: Arc<()>,
}

impl Appends {
    /// Starts the task. It ends once this value is dropped and the queued calls are answered.
    pub fn new(place: Arc<Place>, link: Arc<Link>) -> Self {
        let (queue, asked) = queue::channel(&place.name, BATCH);
        tokio::spawn(run(place, link, asked));
        Self { queue, unsettled: Arc::default() }
    }

    /// Appends to the oplog at `key`.
    pub async fn append(&self, key: String, append: Append) -> Result<(), Error> {
        let job = |answer| Asked::Append(Job { key, append, answer, _unsettled: Arc::clone(&self.unsettled) });
        self.queue.submit(job).await
    }

    /// Waits until every earlier append of `agent` has its outcome, whether or not its caller still waits for it.
    pub async fn settled(&self, agent: &AgentId) {
        if Arc::strong_count(&self.unsettled) > 1 {
            // An error means that the task has ended, and all appends with it.
            let _ = self.queue.submit(|answer| Asked::Settled(agent.clone(), answer)).await;
        }
    }
}

async fn run(place: Arc<Place>, link: Arc<Link>, mut queue: Queue<Asked>) {
    while let Some(calls) = queue.next_batch().await {
        let mut batch = Batch { jobs: Vec::with_capacity(calls.len()) };
        for call in calls {
            match call {
                Asked::Append(job) => batch.jobs.push(job),
                // Answer at once: the agent's earlier appends were in earlier batches, which have ended.
                Asked::Settled(_, answer) => drop(answer.send(Ok(()))),
            }
        }
        if !batch.jobs.is_empty() {
            let reply = batch.written(&place, &link).await;
            batch.answer(&place, reply);
        }
    }
}

/// The appends of one script.
struct Batch {
    jobs: Vec<Job>,
}

impl Batch {
    fn script(&self, fencing: Fencing) -> ScriptInvocation<'static> {
        let script = match fencing {
            Fencing::On => &scripts::APPENDING,
            #[cfg(feature = "unfenced")]
            Fencing::Off => &scripts::APPENDING_UNFENCED,
        };
        let mut call = script.prepare_invoke();
        for Job { key, append, .. } in &self.jobs {
            call.key(key);
            add(&mut call, append);
        }
        call
    }

    /// Runs the batch's script. Returns the refusals, by the position of their appends in the batch.
    async fn written(&mut self, place: &Place, link: &Link) -> Result<BTreeMap<usize, Answer>, Failure> {
        let script = self.script(place.settings.fencing);
        let mut written = pin!(link.ask::<(usize, Vec<(usize, Answer)>)>(&script));
        let (judged, refused) = match timeout(place.settings.silence / 4, &mut written).await {
            Ok(reply) => reply?,
            Err(_) => {
                let waiting = self.jobs.iter_mut().filter(|job| !job.answer.is_closed());
                let mut leaving: FuturesUnordered<_> = waiting.map(|job| job.answer.closed()).collect();
                tokio::select! {
                    reply = written => reply?,
                    _ = leaving.next() => return Err(Failure::Lost("no answer, and a caller waits no longer".into())),
                }
            }
        };

        if judged == self.jobs.len() {
            return Ok(refused.into_iter().collect());
        }
        Err(Failure::Lost(format!("{judged} answers to {} appends", self.jobs.len())))
    }

    fn answer(&mut self, place: &Place, reply: Result<BTreeMap<usize, Answer>, Failure>) {
        let jobs = std::mem::take(&mut self.jobs);
        match reply {
            Ok(mut refused) => {
                for (at, Job { append, answer, .. }) in jobs.into_iter().enumerate() {
                    let outcome = match refused.remove(&at) {
                        Some(refusal) => {
                            accepted(refusal, append.writer, append.expected, &place.at_oplog(&append.agent)).map(drop)
                        }
                        None => Ok(()),
                    };
                    // If the caller is gone, the outcome is dropped, and the write stays.
                    let _ = answer.send(outcome);
                }
            }
            Err(failure) => {
                // With several appends, it is unknown which one caused the failure.
                let failure = if jobs.len() > 1 { failure.of_many() } else { failure };
                for Job { append, answer, .. } in jobs {
                    let _ = answer.send(Err(failure.to_error(Effect::Writes, &place.at_oplog(&append.agent))));
                }
            }
        }
    }
}

/// Adds the arguments of one append, in the order that [`scripts::APPENDING`] expects.
fn add(call: &mut ScriptInvocation<'_>, append: &Append) {
    let keys: Vec<_> = key_fields(append).collect();
    let snapshot = newest_snapshot(append);
    let fields = 1 + append.entries.len() + keys.len() + usize::from(snapshot.is_some());

    call.arg(epoch(append.writer)).arg(append.writer.executor.as_bytes().as_slice());
    call.arg(append.expected.0).arg(keys.len()).arg(2 * fields);
    for (key, _) in &keys {
        call.arg(key);
    }

    // The fields to set, each followed by its value.
    call.arg("next").arg(append.end().0);
    for (entry, at) in append.entries.iter().zip(append.expected.0..) {
        call.arg(at).arg(encode(append.writer, entry));
    }
    for (key, at) in &keys {
        call.arg(key).arg(at);
    }
    if let Some(at) = snapshot {
        call.arg("snapshot").arg(at);
    }
}
