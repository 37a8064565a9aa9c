//! One call of a method, with its options.

use super::{Client, DEFAULT_TIMEOUT};
use crate::turn::check_not_nested;
use crate::{Error, alarm, trace};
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
/// | [`Error::Rejected`], [`Error::MethodError`] | the method has run, and stored nothing |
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
}

impl<R: DeserializeOwned> Call<R> {
    async fn run(self) -> Result<R, Error> {
        check_not_nested()?;
        let Self { client, to, method, args, idempotency_key, timeout, .. } = self;
        let args = args?;
        let kind = to.kind.clone();
        let name = method.clone();

        // `holds` means that the caller is itself running in a shard, whose hand-over would wait for it. Such a call is
        // admitted even if the receiver's shard is being handed over.
        let holds = client.shards.as_ref().is_some_and(|shards| shards.note_call() || alarm::is_running());
        let call = calls::Call { to, method, args, idempotency_key, timeout, holds, trace: trace::current() };
        let outcome = client.calls.call(call).await?;
        result_of(&kind, &name, &outcome)
    }
}

/// Decodes the `outcome` of the method `kind.name` into its result or its error.
pub(crate) fn result_of<R: DeserializeOwned>(kind: &str, name: &str, outcome: &str) -> Result<R, Error> {
    let unfit = |why| Error::InvalidResult(format!("{kind}.{name} has run, and its result cannot be decoded: {why}"));
    let result = serde_json::from_str::<Outcome<&RawValue>>(outcome).map_err(unfit)?.into_result()?;
    serde_json::from_str(result.get()).map_err(unfit)
}

impl<R: DeserializeOwned + 'static> IntoFuture for Call<R> {
    type Output = Result<R, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let span = trace::call(&self.to, &self.method);
            self.run().instrument(span.clone()).await.inspect_err(|error| trace::fail(&span, error))
        })
    }
}

impl<R> fmt::Debug for Call<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("to", &self.to).field("method", &self.method).finish_non_exhaustive()
    }
}
