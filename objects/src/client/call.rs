//! One call of a method, with its options.

use super::{Client, DEFAULT_TIMEOUT};
use crate::methods::code_of;
use crate::turn::check_not_nested;
use crate::{CallError, Error, Refusal, alarm, hangs, idempotency, trace};
use futures::future::BoxFuture;
use leasehold_objects_calls::{self as calls, Outcome};
use leasehold_objects_storage::ObjectId;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use tracing::Instrument;

/// A call whose result is `R`. Awaiting it makes the call. A method that has begun goes on if the caller leaves.
///
/// | It fails with | Then |
/// | --- | --- |
/// | [`Error::Rejected`], [`Error::MethodError`], [`Error::ConstraintViolated`] | the method has run, and stored nothing |
/// | [`Error::OutcomeUnknown`] | it may have taken effect; call again under the same idempotency key |
/// | [`Error::InvalidResult`] | it has taken effect, and its result does not fit `R` |
/// | any other | it has not taken effect, and never will |
///
/// Inside a turn it fails with [`Error::NestedTurn`]: use [`Turn::send`](crate::Turn::send) there.
#[must_use = "nothing happens until it is awaited"]
pub struct Call<R> {
    client: Client,
    to: ObjectId,
    method: Arc<str>,
    args: Result<Arc<str>, Error>,
    idempotency_key: Option<Arc<str>>,
    timeout: Duration,
    result: PhantomData<fn() -> R>,
}

impl<R> Call<R> {
    pub(super) fn new(client: &Client, to: ObjectId, method: &str, args: Result<Arc<str>, Error>) -> Self {
        Self {
            client: client.clone(),
            to,
            method: method.into(),
            args,
            idempotency_key: None,
            timeout: DEFAULT_TIMEOUT,
            result: PhantomData,
        }
    }

    /// Stores the call's result, error or rejection under `key` for a day. A later call of the same method on the same
    /// object with the same key gets the stored answer, and does not run. A key has 1 to 256 bytes. `None` means no
    /// key.
    pub fn idempotency_key<'a>(self, key: impl Into<Option<&'a str>>) -> Self {
        Self { idempotency_key: key.into().map(Arc::from), ..self }
    }

    /// How long it may take with all its attempts, 1 ms to 1 h. Default: 30 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Expects that the method may refuse with a value of the type `F`. A method of an [`object`](crate::object) that
    /// declares its refusal needs no call of this.
    pub fn refusable<F: Refusal>(self) -> RefusableCall<R, F> {
        RefusableCall(self, PhantomData)
    }

    /// Makes the call in a span of its own. Returns its result, or its error with the text of its outcome.
    async fn run(self) -> Result<R, Unsuccessful>
    where
        R: DeserializeOwned,
    {
        let span = trace::call(&self.to, &self.method);
        let kind = self.to.kind.clone();
        let name = self.method.clone();
        let call = async { result_of(&kind, &name, self.send().await?) };
        call.instrument(span.clone()).await.inspect_err(|ended| trace::fail(&span, &ended.error))
    }

    async fn send(self) -> Result<Arc<str>, Error> {
        check_not_nested()?;
        let Self { client, to, method, args, idempotency_key, timeout, .. } = self;
        let args = args?;
        if let Some(shards) = &client.shards {
            idempotency::admit(shards, idempotency_key.as_deref())?;
        }

        // `holds` means that the caller is itself running in a shard, whose hand-over would wait for it. Such a call is
        // admitted even if the receiver's shard is being handed over.
        let holds = client.shards.as_ref().is_some_and(|shards| shards.note_call() || alarm::holds_shard());
        let is_background = hangs::is_in_background();
        let call = calls::Call {
            to,
            method,
            args,
            idempotency_key,
            timeout,
            holds,
            is_background,
            trace: trace::current(),
            tried: None,
        };
        client.calls.call(call).await
    }
}

/// A [`Call`] of a method that may refuse with a value of the type `F`. It fails with a [`CallError`].
#[must_use = "nothing happens until it is awaited"]
pub struct RefusableCall<R, F>(Call<R>, PhantomData<fn() -> F>);

impl<R, F> RefusableCall<R, F> {
    /// See [`Call::idempotency_key`].
    pub fn idempotency_key<'a>(self, key: impl Into<Option<&'a str>>) -> Self {
        Self(self.0.idempotency_key(key), PhantomData)
    }

    /// See [`Call::timeout`].
    pub fn timeout(self, timeout: Duration) -> Self {
        Self(self.0.timeout(timeout), PhantomData)
    }
}

/// Why a call has no result.
pub(crate) struct Unsuccessful {
    pub error: Error,
    /// The value of a refusal.
    data: Option<Box<RawValue>>,
}

impl Unsuccessful {
    /// The error for a caller that expects refusals of the type `F`. A refusal whose value is no `F`, such as one from
    /// another release, stays an [`Error::Rejected`].
    pub fn typed<F: Refusal>(self) -> CallError<F> {
        let Error::Rejected { code, .. } = &self.error else { return CallError::Other(self.error) };
        let refusal = match &self.data {
            Some(data) => serde_json::from_str(data.get()).ok(),
            // A struct without fields is encoded as null, which reads as no value. Then only the code identifies it.
            None => serde_json::from_str("null").ok().filter(|refusal: &F| code_of(refusal) == *code),
        };
        refusal.map_or(CallError::Other(self.error), CallError::Refused)
    }
}

impl From<Error> for Unsuccessful {
    fn from(error: Error) -> Self {
        Self { error, data: None }
    }
}

/// Decodes the `outcome` of the method `kind.name` into its result or its error.
pub(crate) fn result_of<R: DeserializeOwned>(kind: &str, name: &str, outcome: Arc<str>) -> Result<R, Unsuccessful> {
    if let Some(violation) = calls::violation_in(&outcome) {
        return Err(Error::ConstraintViolated(violation).into());
    }

    let unfit = |why| Error::InvalidResult(format!("{kind}.{name} has run, and its result cannot be decoded: {why}"));
    let outcome = serde_json::from_str::<Outcome<&RawValue>>(&outcome).map_err(unfit)?;

    let data = if let Outcome::Rejected { data, .. } = &outcome { data.map(RawValue::to_owned) } else { None };
    let result = outcome.into_result().map_err(|error| Unsuccessful { error, data })?;
    Ok(serde_json::from_str(result.get()).map_err(unfit)?)
}

impl<R: DeserializeOwned + 'static> IntoFuture for Call<R> {
    type Output = Result<R, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map_err(|ended| ended.error) })
    }
}

impl<R: DeserializeOwned + 'static, F: Refusal> IntoFuture for RefusableCall<R, F> {
    type Output = Result<R, CallError<F>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.0.run().await.map_err(Unsuccessful::typed) })
    }
}

impl<R, F> fmt::Debug for RefusableCall<R, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<R> fmt::Debug for Call<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("to", &self.to).field("method", &self.method).finish_non_exhaustive()
    }
}
