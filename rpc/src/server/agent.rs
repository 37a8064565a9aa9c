//! Serves `AgentService`: the calls to agents, at an executor or at a gateway.

use super::Limits;
use super::admission::Bound;
use super::run::{Common, answered, common, sized};
use super::services::{GrpcService, Services};
use crate::bounds::{MAX_BATCH, MEANT};
use crate::invoker::Invoker;
use crate::status::{invalid, refused};
use crate::wire::agent_service_server::{AgentService, AgentServiceServer, SERVICE_NAME};
use crate::{decode, encode, wire};
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use leasehold_model::error::Refusal;
use leasehold_model::{ExecutorId, InvalidValue};
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

/// The gRPC server of a gateway.
pub struct AgentServer {
    common: Common,
    api: Arc<dyn Invoker>,
}

common!(AgentServer);

impl AgentServer {
    /// Serves `api`.
    #[must_use]
    pub fn new(api: Arc<dyn Invoker>) -> Self {
        Self { common: Common::new(&["leasehold.v1.AgentService"]), api }
    }

    fn services(self) -> Services<impl GrpcService> {
        Services { main_name: SERVICE_NAME, main: service(self.api, &self.common.limits), others: Routes::default() }
    }
}

/// The service, for an executor or a gateway.
pub(super) fn service(api: Arc<dyn Invoker>, limits: &Limits) -> AgentServiceServer<impl AgentService + use<>> {
    let calls = Bound::new("invocations at once", limits.calls);
    sized!(AgentServiceServer::new(Handlers { api, calls, at_most: limits.invocation }))
}

struct Handlers {
    api: Arc<dyn Invoker>,
    calls: Arc<Bound>,
    at_most: Duration,
}

impl Handlers {
    /// How long the call may take: as long as its caller waits, up to this server's limit.
    fn patience<T>(&self, request: &Request<T>) -> Result<Duration, InvalidValue> {
        Ok(caller_waits(request.metadata())?.map_or(self.at_most, |wait| wait.min(self.at_most)))
    }

    /// Refuses a call that names another executor, such as an earlier one at this address.
    fn check_executor(&self, metadata: &MetadataMap) -> Result<(), Status> {
        let Some(executor) = meant(metadata).map_err(invalid)? else { return Ok(()) };
        if self.api.is(executor) {
            return Ok(());
        }
        Err(refused(&Refusal::ShardingNotReady { executor: executor.to_string() }))
    }
}

#[tonic::async_trait]
impl AgentService for Handlers {
    async fn invoke(&self, request: Request<wire::InvokeRequest>) -> Result<Response<wire::InvokeResponse>, Status> {
        let _slot = self.calls.take().map_err(|refusal| refused(&refusal))?;
        let within = self.patience(&request).map_err(invalid)?;
        self.check_executor(request.metadata())?;
        let invocation = decode::invocation(request.into_inner()).map_err(invalid)?;
        answered(self.api.invoke(invocation, within).await, encode::answer)
    }

    type InvokeBatchStream = BoxStream<'static, Result<wire::InvokeBatchResponse, Status>>;

    async fn invoke_batch(
        &self,
        request: Request<wire::InvokeBatchRequest>,
    ) -> Result<Response<Self::InvokeBatchStream>, Status> {
        let at_most = self.patience(&request).map_err(invalid)?;
        self.check_executor(request.metadata())?;
        let calls = request.into_inner().calls;
        if calls.len() > MAX_BATCH {
            return Err(invalid(InvalidValue::new("calls", calls.len(), format!("at most {MAX_BATCH} calls"))));
        }

        // The calls run at once, and each answer is sent when it is ready.
        let run = |(index, call)| {
            let api = Arc::clone(&self.api);
            let slot = self.calls.take();
            let outcome = async move {
                let _slot = slot?;
                let (invocation, within) = decode::batched_call(call).map_err(Refusal::InvalidField)?;
                api.invoke(invocation, within.min(at_most)).await
            };
            outcome.map(move |outcome| Ok(encode::batched_outcome(index, outcome)))
        };
        Ok(Response::new((0..).zip(calls).map(run).collect::<FuturesUnordered<_>>().boxed()))
    }

    async fn delete(&self, request: Request<wire::DeleteRequest>) -> Result<Response<wire::DeleteResponse>, Status> {
        let _slot = self.calls.take().map_err(|refusal| refused(&refusal))?;
        let within = self.patience(&request).map_err(invalid)?;
        self.check_executor(request.metadata())?;
        let agent = decode::deletion(request.into_inner()).map_err(invalid)?;
        answered(self.api.delete(agent, within).await, encode::deletion_answer)
    }
}

/// The id of the executor that a call is meant for, if it names one.
pub(super) fn meant(metadata: &MetadataMap) -> Result<Option<ExecutorId>, InvalidValue> {
    let text = metadata.get(MEANT).map(|value| value.to_str().unwrap_or_default());
    text.map(|text| text.parse().map_err(|_| InvalidValue::new(MEANT, text, "an executor's id"))).transpose()
}

/// How long the caller waits, by its `grpc-timeout`.
pub(super) fn caller_waits(metadata: &MetadataMap) -> Result<Option<Duration>, InvalidValue> {
    let Some(value) = metadata.get("grpc-timeout") else { return Ok(None) };
    let text = value.to_str().unwrap_or_default();
    match parse_timeout(text) {
        Some(wait) => Ok(Some(wait)),
        None => Err(InvalidValue::new("grpc-timeout", text, "1 to 8 digits and one of H, M, S, m, u, n")),
    }
}

/// Parses 1 to 8 digits, followed by a letter for the unit.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if !(1..=8).contains(&digits.len()) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(count * 3600),
        "M" => Duration::from_secs(count * 60),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(text: &str) -> Result<Option<Duration>, InvalidValue> {
        let mut metadata = MetadataMap::new();
        metadata.insert("grpc-timeout", text.parse().unwrap());
        caller_waits(&metadata)
    }

    #[test]
    fn the_callers_wait_is_read_in_every_unit_and_refused_by_name_otherwise() {
        assert_eq!(caller_waits(&MetadataMap::new()), Ok(None));
        for (text, expected) in [
            ("99999999H", Duration::from_secs(99_999_999 * 3600)),
            ("2M", Duration::from_secs(120)),
            ("3S", Duration::from_secs(3)),
            ("4m", Duration::from_millis(4)),
            ("5u", Duration::from_micros(5)),
            ("0n", Duration::ZERO),
        ] {
            assert_eq!(waits(text), Ok(Some(expected)), "{text}");
        }
        for text in ["", "S", "1", "-1S", "+1S", "123456789S", "1s", "1 S", "18446744073709551615m"] {
            assert_eq!(waits(text).unwrap_err().field, "grpc-timeout", "{text}");
        }
    }
}
