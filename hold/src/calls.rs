//! What an executor or a worker asks of the owners of objects.

use crate::objects::protocol::Ask;
use crate::protocol::Reply;
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_objects_calls::{Answer, Client};
use leasehold_objects_storage::Error;
use std::collections::HashMap;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

/// Requests of the application, and of other processes, that are under way.
const MAX_OPEN: usize = 32_768;

pub(crate) struct Asks {
    client: Client,
    /// Each ends with its line, if it is one of `reads`.
    tasks: JoinSet<Option<u64>>,
    reads: HashMap<u64, AbortHandle>,
}

impl Asks {
    pub fn new(client: Client) -> Self {
        Self { client, tasks: JoinSet::new(), reads: HashMap::new() }
    }

    /// Begins the request of the line `to`, whose answer goes to `replies`. `stopwatch` is that of the task that asks.
    pub fn begin(
        &mut self,
        to: u64,
        ask: Ask,
        stopwatch: Option<Stopwatch>,
        replies: Option<mpsc::WeakSender<Reply>>,
    ) -> Result<(), Error> {
        self.check_room()?;
        let (client, only_reads) = (self.client.clone(), !matches!(ask, Ask::Call(..)));
        let task = self.tasks.spawn(async move {
            let answer = match stopwatch {
                Some(stopwatch) => stopwatch.scope(answer(&client, ask)).await,
                None => answer(&client, ask).await,
            };
            send(replies.as_ref(), answer.map_or_else(|error| refusal(to, &error), |answer| reply(to, answer)));
            only_reads.then_some(to)
        });
        self.reads.extend(only_reads.then_some((to, task)));
        Ok(())
    }

    /// Runs other work within the same bound.
    pub fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) -> Result<(), Error> {
        self.check_room()?;
        self.tasks.spawn(async move {
            work.await;
            None
        });
        Ok(())
    }

    fn check_room(&self) -> Result<(), Error> {
        let full = || Error::Overloaded(format!("{MAX_OPEN} calls are under way in this process; try again"));
        (self.tasks.len() < MAX_OPEN).then_some(()).ok_or_else(full)
    }

    pub fn abandon(&mut self, line: u64) {
        self.reads.remove(&line).inspect(AbortHandle::abort);
    }

    /// Calls go on, as commits do.
    pub fn abandon_all(&mut self) {
        self.reads.drain().for_each(|(_, read)| read.abort());
    }

    /// Waits until a request ends, and forgets it. `None` if none is under way. Cancel safe.
    pub async fn forget_next(&mut self) -> Option<()> {
        // One that was abandoned is forgotten already, and a panic ends the holder.
        if let Ok(Some(line)) = self.tasks.join_next().await? {
            self.reads.remove(&line);
        }
        Some(())
    }
}

async fn answer(client: &Client, ask: Ask) -> Result<Answer, Error> {
    match ask {
        Ask::Call(call) => client.call(call).await.map(Answer::Outcome),
        Ask::Keys { kind, after, limit, timeout } => client.keys(kind, after, limit, timeout).await.map(Answer::Keys),
        Ask::Query(object, query, timeout) => client.query(object, query, timeout).await,
    }
}

fn reply(to: u64, answer: Answer) -> Reply {
    match answer {
        Answer::Outcome(outcome) => Reply::Outcome { to, outcome },
        Answer::State(state) => Reply::State { to, state },
        Answer::Entries(entries) => Reply::Entries { to, entries },
        Answer::Appended(appended) => Reply::Appended { to, appended },
        Answer::Keys(keys) => Reply::Keys { to, keys },
        Answer::TimedOutcome(..)
        | Answer::MethodTime(_)
        | Answer::Heard
        | Answer::Statistics(..)
        | Answer::Delivered
        | Answer::DeliveredWith(_)
        | Answer::Failed(..)
        | Answer::Operated(_)
        | Answer::Turn(_) => Reply::refusal(to, "UNREACHABLE", "the owner has answered another request"),
    }
}

pub(crate) fn refusal(to: u64, error: &Error) -> Reply {
    Reply::refusal(to, error.code(), error.to_string())
}

/// Queues a reply for a connection that may have ended. Returns whether that took it.
pub(crate) fn send(replies: Option<&mpsc::WeakSender<Reply>>, reply: Reply) -> bool {
    replies.and_then(mpsc::WeakSender::upgrade).is_some_and(|replies| replies.try_send(reply).is_ok())
}
