//! Carries out the application's *asks*: its calls and reads of objects, which go to each object's owner.
//!
//! Each runs as a task, and its reply names the number of the line that asked. A read can be abandoned. A call cannot.

use crate::objects::protocol::Ask;
use crate::protocol::Reply;
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_objects_calls::{Answer, Client};
use leasehold_objects_storage::Error;
use std::collections::HashMap;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

/// The most requests under way, counting those of the application and those that other processes send here.
const MAX_OPEN: usize = 32_768;

pub(crate) struct Asks {
    client: Client,
    /// The task of a read returns the number of its line, and any other task returns `None`.
    tasks: JoinSet<Option<u64>>,
    /// The reads under way, by the numbers of their lines.
    reads: HashMap<u64, AbortHandle>,
}

impl Asks {
    pub fn new(client: Client) -> Self {
        Self { client, tasks: JoinSet::new(), reads: HashMap::new() }
    }

    /// Begins the request in the line with the number `to`. Its answer goes to `replies`.
    ///
    /// If the request comes from an attempt of a task, `stopwatch` measures the time that this attempt uses.
    pub fn begin(
        &mut self,
        to: u64,
        ask: Ask,
        stopwatch: Option<Stopwatch>,
        replies: Option<mpsc::WeakSender<Reply>>,
    ) -> Result<(), Error> {
        self.check_room()?;

        let client = self.client.clone();
        let only_reads = !matches!(ask, Ask::Call(..));
        let task = self.tasks.spawn(async move {
            let answer = match stopwatch {
                Some(stopwatch) => stopwatch.scope(answer(&client, ask)).await,
                None => answer(&client, ask).await,
            };
            send(replies.as_ref(), answer.map_or_else(|error| refusal(to, &error), |answer| reply(to, answer)));
            only_reads.then_some(to)
        });
        if only_reads {
            self.reads.insert(to, task);
        }
        Ok(())
    }

    /// Runs other work that counts towards [`MAX_OPEN`].
    pub fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) -> Result<(), Error> {
        self.check_room()?;
        self.tasks.spawn(async move {
            work.await;
            None
        });
        Ok(())
    }

    fn check_room(&self) -> Result<(), Error> {
        if self.tasks.len() >= MAX_OPEN {
            return Err(Error::Overloaded(format!("{MAX_OPEN} calls are under way in this process; try again")));
        }
        Ok(())
    }

    /// Cancels the read that `line` has asked for.
    pub fn abandon(&mut self, line: u64) {
        if let Some(read) = self.reads.remove(&line) {
            read.abort();
        }
    }

    /// Cancels all reads. Calls run to their end, since they may change something.
    pub fn abandon_all(&mut self) {
        for (_, read) in self.reads.drain() {
            read.abort();
        }
    }

    /// Waits until a request ends, and forgets it. `None` if none is under way. Cancel safe.
    pub async fn forget_next(&mut self) -> Option<()> {
        // An error can be ignored: an abandoned read has left `reads` already, and a panic ends the whole holder.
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
        Answer::Outcome(outcome) => Reply::outcome(to, outcome),
        Answer::State(state) => Reply::State { to, state },
        Answer::Entries(entries) => Reply::Entries { to, entries },
        Answer::Appended(appended) => Reply::Appended { to, appended },
        Answer::Keys(keys) => Reply::Keys { to, keys },
        Answer::TimedOutcome(..)
        | Answer::MethodTime(_)
        | Answer::Heard
        | Answer::Statistics(..)
        | Answer::Ends(..)
        | Answer::LastErrors(..)
        | Answer::LiveSummary(..)
        | Answer::Rooms(..)
        | Answer::LiveStatus(_)
        | Answer::Delivered
        | Answer::DeliveredWith(_)
        | Answer::Failed(..)
        | Answer::Operated(_)
        | Answer::Rows(_)
        | Answer::Turn(_) => Reply::refusal(to, "UNREACHABLE", "the owner has answered another request"),
    }
}

pub(crate) fn refusal(to: u64, error: &Error) -> Reply {
    let message = error.to_string();
    Reply::Error { to: Some(to), code: error.code(), message, retry_after_ms: None, facts: error.into() }
}

/// Queues a reply for a connection that may have ended. Returns whether the reply was queued.
pub(crate) fn send(replies: Option<&mpsc::WeakSender<Reply>>, reply: Reply) -> bool {
    replies.and_then(mpsc::WeakSender::upgrade).is_some_and(|replies| replies.try_send(reply).is_ok())
}
