//! Answers that come after their caller's attempt has ended.
//!
//! A router ends a slow attempt and asks again under the same idempotency key. Normally the agent answers the repeat.
//! But a stopping executor admits no calls, and there may be no next owner for the router to ask. So the executor keeps
//! the first attempt's answer here, and gives it to the repeat.

use futures::FutureExt;
use leasehold_model::error::CallError;
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::refusal::Class;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

/// How long an answer waits for its caller: twice a router's longest pause.
const KEPT: Duration = Duration::from_secs(1);
/// The most calls whose late answers are awaited or kept at once. Beyond that, an answer is not kept, and a stopping
/// executor refuses the repeat like any other call.
const MAX_CALLS: usize = 4096;

type Answer = Result<InvocationAnswer, CallError>;

/// What the attempts of one call share: hashes of the agent, key, method and payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallId([u64; 4]);

impl CallId {
    /// `None` for a call without a key, which nobody can repeat.
    pub(super) fn of(Invocation { agent, method, payload, idempotency_key }: &Invocation) -> Option<Self> {
        let key = idempotency_key.as_ref()?;
        Some(Self([agent.as_str().as_bytes(), key.as_bytes(), method.as_bytes(), payload].map(xxh3_64)))
    }
}

#[derive(Debug, Default)]
struct Call {
    /// How many of the call's ended attempts still have a `follow` task, which awaits or keeps their answer.
    attempts: usize,
    answer: Option<Answer>,
    collected: bool,
}

/// The calls whose attempt ended before their answer came. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct LateAnswers(watch::Sender<BTreeMap<CallId, Call>>);

impl LateAnswers {
    /// Waits for an attempt's answer. If this future is dropped, the answer is kept for a repeat.
    pub(super) async fn wait(&self, id: Option<CallId>, answer: impl Pending) -> Answer {
        let mut attempt = Attempt { late: self, id, answer: Some(answer) };
        let answer = attempt.answer.as_mut().expect("it was just set").await;
        attempt.answer = None;
        answer
    }

    /// Waits for the final answer to an earlier attempt of the call. `None` if there will be none.
    pub(super) async fn collect(&self, id: Option<CallId>) -> Option<Answer> {
        let id = id?;
        let mut calls = self.0.subscribe();
        let ended = calls.wait_for(|calls| calls.get(&id).is_none_or(|call| call.answer.is_some()));
        let answer = ended.await.ok()?.get(&id)?.answer.clone();
        self.change(id, |call| call.collected = true);
        answer
    }

    /// Gives the callers a moment to collect their answers.
    pub(super) async fn collected(&self) {
        let mut calls = self.0.subscribe();
        // After the timeout, assume that the remaining callers have given up.
        drop(timeout(KEPT, calls.wait_for(|calls| calls.values().all(|call| call.collected)).map(drop)).await);
    }

    /// Awaits the answer of an attempt that its caller has left, and keeps it for a moment if it is final.
    async fn follow(self, id: CallId, answer: impl Pending) {
        let answer = answer.await;
        if answer.is_ok() || matches!(&answer, Err(CallError::Refused(why)) if why.class() == Class::Rejected) {
            self.change(id, |call| call.answer = Some(answer));
            sleep(KEPT).await;
        }
        self.change(id, |call| call.attempts -= 1);
    }

    /// Changes a call's entry, which lasts while one of its attempts is followed.
    fn change(&self, id: CallId, change: impl FnOnce(&mut Call)) {
        self.0.send_modify(|calls| {
            let call = calls.entry(id).or_default();
            change(call);
            if call.attempts == 0 {
                calls.remove(&id);
            }
        });
    }
}

/// An answer to come.
pub(super) trait Pending: Future<Output = Answer> + Send + Unpin + 'static {}
impl<F: Future<Output = Answer> + Send + Unpin + 'static> Pending for F {}

struct Attempt<'a, F: Pending> {
    late: &'a LateAnswers,
    id: Option<CallId>,
    /// `None` once the answer has come.
    answer: Option<F>,
}

impl<F: Pending> Drop for Attempt<'_, F> {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        let Some(answer) = self.answer.take() else { return };

        let has_room = self.late.0.borrow().len() < MAX_CALLS;
        if has_room && let Ok(runtime) = Handle::try_current() {
            self.late.change(id, |call| call.attempts += 1);
            runtime.spawn(self.late.clone().follow(id, answer));
        }
    }
}
