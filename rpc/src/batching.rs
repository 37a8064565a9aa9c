//! Combines small invocations into one `InvokeBatch` call, if they are ready for the same executor at the same moment.
//!
//! The overhead of a gRPC call, on the client and on the server, is larger than the cost of reading an agent. No call
//! is delayed to fill a batch: a batch holds the calls that became ready in one turn of the runtime, and each answer is
//! passed on as it arrives. A call goes alone if no other is under way, if it is large, if the executor did not answer
//! the last one.

use crate::bounds::MAX_BATCH;
use crate::channel::Channel;
use crate::client::{AgentClient, unusable};
use crate::invoker::Invoker;
use crate::security::peer::PeerCredential;
use crate::{decode, encode, status, wire};
use async_trait::async_trait;
use leasehold_model::agents::DeletionAnswer;
use leasehold_model::error::CallError;
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::{AgentId, ExecutorId};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Streaming;

/// Bytes of the largest payload in a batch. A full batch stays well below the largest message.
const MAX_BATCHED_PAYLOAD: usize = 4096;
/// How long the end of a stream is awaited after its last answer.
const END_PATIENCE: Duration = Duration::from_secs(1);

type Outcome = Result<InvocationAnswer, CallError>;
/// Gives a caller the outcome of its call. `None` means that the call was not sent, so the caller must send it alone.
type Reply = oneshot::Sender<Option<Outcome>>;

/// A router's client for the executor at one address. Calls are batched once [`Invoker::only`] has named the executor.
#[derive(Debug, Clone)]
pub struct BatchingClient {
    shared: Arc<Shared>,
    executor: Option<ExecutorId>,
}

#[derive(Debug)]
struct Shared {
    client: AgentClient,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    under_way: usize,
    /// The executor that answered the last call that ended. Only calls to that executor are batched. Calls to any other
    /// executor go alone. Such an executor may be unreachable, and a call that goes alone can tell whether it was sent.
    answering: Option<ExecutorId>,
    /// The batch that still takes calls, and the executor that it is for.
    open: Option<(ExecutorId, Vec<(wire::BatchedCall, Reply)>)>,
}

/// Counts a call as under way until this is dropped.
struct UnderWay<'a> {
    shared: &'a Shared,
    answered_by: Option<ExecutorId>,
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        state.under_way -= 1;
        state.answering = self.answered_by;
    }
}

impl BatchingClient {
    /// Calls what is at the other end of `channel`.
    #[must_use]
    pub fn new(channel: Channel) -> Self {
        Self { shared: Arc::new(Shared { client: AgentClient::new(channel), state: Mutex::default() }), executor: None }
    }

    /// The same client, whose calls only the executor with this id accepts.
    pub(crate) fn of(self, executor: ExecutorId) -> Self {
        Self { executor: Some(executor), ..self }
    }

    /// The client for a call outside a batch.
    fn alone(&self) -> AgentClient {
        let client = self.shared.client.clone();
        match self.executor {
            Some(executor) => client.of(executor),
            None => client,
        }
    }

    /// Counts the call as under way, and puts it into the open batch. Returns `None` if the call must go alone.
    fn begin(&self, invocation: &Invocation, within: Duration) -> Option<oneshot::Receiver<Option<Outcome>>> {
        let mut state = self.shared.state();
        state.under_way += 1;

        let executor = self.executor.filter(|id| state.answering == Some(*id))?;
        if state.under_way == 1 || invocation.payload.len() > MAX_BATCHED_PAYLOAD {
            return None;
        }

        let (batch_executor, calls) = state.open.get_or_insert_with(|| {
            tokio::spawn(Arc::clone(&self.shared).send_open_batch());
            (executor, Vec::new())
        });
        if *batch_executor != executor || calls.len() >= MAX_BATCH {
            return None;
        }

        let (reply, outcome) = oneshot::channel();
        calls.push((encode::batched_call(invocation.clone(), within), reply));
        Some(outcome)
    }
}

impl Shared {
    /// Locks the state. A panic under this lock leaves nothing half changed.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(abort_or_recover)
    }

    async fn send_open_batch(self: Arc<Self>) {
        // Let the other calls that are ready join the batch.
        tokio::task::yield_now().await;
        let Some((executor, mut calls)) = self.state().open.take() else { return };
        calls.retain(|(_, reply)| !reply.is_closed());
        let (calls, mut replies): (Vec<_>, Vec<_>) = calls.into_iter().map(|(call, reply)| (call, Some(reply))).unzip();

        // The error for the calls that get no answer of their own. With `None`, they are sent alone.
        let error = if calls.len() < 2 {
            None
        } else {
            match self.client.clone().of(executor).invoke_batch(calls).await {
                Ok(answers) => Some(pass_on(answers, &mut replies).await),
                Err(error) => Some(error),
            }
        };

        for reply in replies.into_iter().flatten() {
            // A caller that has gone needs no answer.
            drop(reply.send(error.clone().map(Err)));
        }
    }
}

/// Gives each answer to its caller. Returns the error for the callers that got none, whose calls may have run.
async fn pass_on(mut answers: Streaming<wire::InvokeBatchResponse>, replies: &mut [Option<Reply>]) -> CallError {
    for _ in 0..replies.len() {
        let all_gone = poll_fn(|cx| {
            let gone = replies.iter_mut().flatten().all(|reply| reply.poll_closed(cx).is_ready());
            if gone { Poll::Ready(()) } else { Poll::Pending }
        });
        let answer = tokio::select! {
            biased;
            answer = answers.message() => answer,
            // Dropping the stream cancels the calls.
            () = all_gone => Ok(None),
        };

        let answer = match answer {
            Ok(Some(answer)) => answer,
            Ok(None) => return CallError::Unknown("the batch ended without this answer".to_owned()),
            Err(status) => return CallError::Unknown(status::with_causes(status.message().to_owned(), &status)),
        };
        if let Some(reply) = replies.get_mut(answer.index as usize).and_then(Option::take) {
            let outcome = decode::batched_outcome(answer).unwrap_or_else(|invalid| Err(unusable(invalid)));
            drop(reply.send(Some(outcome)));
        }
    }

    // Wait for the end of the stream. Dropping it earlier would reset it, and a server closes a connection that has
    // many resets.
    drop(timeout(END_PATIENCE, answers.message()).await);
    CallError::Unknown("the executor answered another call of the batch twice".to_owned())
}

#[async_trait]
impl Invoker for BatchingClient {
    fn only(&self, executor: ExecutorId) -> Option<Arc<dyn Invoker>> {
        Some(Arc::new(self.clone().of(executor)))
    }

    fn relayed(&self, executor: ExecutorId, peer: Option<&PeerCredential>) -> Option<Arc<dyn Invoker>> {
        self.shared.client.relayed(executor, peer)
    }

    async fn invoke(&self, invocation: Invocation, within: Duration) -> Outcome {
        let mut under_way = UnderWay { shared: &self.shared, answered_by: None };
        let deadline = Instant::now() + within;
        let batched = self.begin(&invocation, within);

        let unknown = |why| Some(Err(CallError::Unknown(why)));
        let batched = match batched {
            Some(outcome) => match timeout_at(deadline, outcome).await {
                Ok(outcome) => outcome.unwrap_or_else(|_| unknown("the runtime is shutting down".to_owned())),
                Err(_) => unknown(format!("no answer within {within:?}")),
            },
            None => None,
        };
        let outcome = match batched {
            Some(outcome) => outcome,
            None => self.alone().invoke(invocation, deadline.saturating_duration_since(Instant::now())).await,
        };

        if matches!(outcome, Ok(_) | Err(CallError::Refused(_))) {
            under_way.answered_by = self.executor;
        }
        outcome
    }

    async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, CallError> {
        self.alone().delete(agent, within).await
    }
}
