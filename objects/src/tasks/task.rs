//! What the function of a task knows of its attempt, and may do through it.

use crate::client::{Unsuccessful, result_of};
use crate::turn::check_not_nested;
use crate::{Args, Error, Method, Object, format, trace};
use leasehold_objects_calls::{Attempt, Calls};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use tracing::Instrument;

/// One attempt of a task, on an object whose state is `T`. Cheap to clone. See [`Methods::task`](crate::Methods::task).
pub struct Task<T> {
    calls: Arc<Calls>,
    attempt: Arc<Attempt>,
    id: Arc<str>,
    state: PhantomData<fn() -> T>,
}

impl<T> Task<T> {
    pub(super) fn new(calls: Arc<Calls>, attempt: Arc<Attempt>) -> Self {
        Self { calls, id: attempt.id.to_string().into(), attempt, state: PhantomData }
    }

    /// The task's id. It is the same in every attempt, so it can be the idempotency key of a request to another
    /// service.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The key of its object.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.attempt.object.key
    }

    /// The name under which it was [started](crate::Turn::start_with).
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.attempt.name.as_deref()
    }

    /// Which attempt this is, from 1. Those that used no try count too.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.attempt.count
    }

    /// Whether an earlier attempt may have done a part of the work.
    #[must_use]
    pub fn may_have_begun(&self) -> bool {
        self.attempt() > 1
    }

    /// Runs `method` once on the task's own object, provided that this attempt is still the current one. If the shard
    /// is moving or the database is unavailable, the call waits without a deadline.
    ///
    /// # Errors
    /// [`Error::AttemptEnded`] once the attempt is over, cancelled or replaced. A call that was under way may have
    /// taken effect before that. Otherwise as a [`Call`](crate::Call).
    pub async fn call<A: Args, R: DeserializeOwned>(&self, method: Method<T, A, R>, args: A) -> Result<R, Error> {
        self.run(method, args).await.map_err(|ended| ended.error)
    }

    /// The task's own object. Call its methods by their names, as in `task.to_self().append(text).await`. Each such
    /// call is a [`call`](Self::call).
    #[must_use]
    pub fn to_self(&self) -> T::Handle<&Self>
    where
        T: Object,
    {
        T::handle(self)
    }

    pub(crate) async fn run<A: Args, R: DeserializeOwned>(
        &self,
        method: Method<T, A, R>,
        args: A,
    ) -> Result<R, Unsuccessful> {
        let number = self.attempt.number;
        let object = &self.attempt.object;
        let name = method.name();
        check_not_nested()?;
        method.check_kind("method", object)?;
        let args = method.encode_args(&args)?;

        let span = trace::call(object, name);
        let call = async {
            let outcome = self.calls.tasks().call(number, name.into(), args, trace::current()).await?;
            result_of(&object.kind, name, outcome)
        };
        call.instrument(span.clone()).await.inspect_err(|ended| trace::fail(&span, &ended.error))
    }

    /// Adds `item` to the task's [output](crate::Remote::output_of). It waits only while the buffer is full. All items are stored
    /// before the task ends.
    ///
    /// # Errors
    /// [`Error::AttemptEnded`] as for [`call`](Self::call), [`Error::InvalidField`] if the definition has no
    /// [`output`](crate::TaskDefinition::output), and [`Error::InvalidState`] if the item cannot be encoded or has over
    /// 1 MiB.
    pub async fn emit<V: Serialize + DeserializeOwned>(&self, item: V) -> Result<(), Error> {
        let text = format::encode(&item).map_err(|why| Error::InvalidState(format!("item: {why}")))?;
        self.calls.tasks().emit(self.attempt.number, vec![text])?.await
    }
}

impl<T> Clone for Task<T> {
    fn clone(&self) -> Self {
        Self { calls: self.calls.clone(), attempt: self.attempt.clone(), id: self.id.clone(), state: PhantomData }
    }
}

impl<T> fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Attempt { object, task, id, count, .. } = &*self.attempt;
        let mut shown = f.debug_struct("Task");
        shown
            .field("object", object)
            .field("task", task)
            .field("id", id)
            .field("attempt", count)
            .finish_non_exhaustive()
    }
}
