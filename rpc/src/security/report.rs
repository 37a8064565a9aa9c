//! The call `GetSecurityStatus`, which lists what is unprotected on one process.
//! `shard-manager status` shows the answer.

use crate::channel::Channel;
use crate::client::send;
use crate::wire;
use crate::wire::security_service_client::SecurityServiceClient;
use leasehold_model::error::CallError;
use serde::Serialize;

/// The answer to `GetSecurityStatus`. The default means that there is nothing to report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct SecurityStatus {
    /// One sentence for each listener that other machines can use without credentials, as in a transition.
    pub open: Vec<String>,
    /// Whether `security.transition` is on.
    pub transition: bool,
    /// Callers that only the transition lets in.
    pub insecure_callers: Vec<InsecureCaller>,
}

/// A caller that will be refused after the transition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct InsecureCaller {
    /// Its IP address.
    pub host: String,
    /// The gRPC method or HTTP path that it called.
    pub route: String,
    /// The reason that it will be refused with.
    pub reason: String,
    /// Milliseconds since its last such call.
    pub idle_ms: u64,
    /// Whether its connection is still open.
    pub connected: bool,
}

/// Asks the process at the other end of `channel`.
///
/// # Errors
/// A refusal, or no answer within the channel's deadline.
pub async fn security_status(channel: Channel) -> Result<SecurityStatus, CallError> {
    let mut client = SecurityServiceClient::new(channel.inner);
    let call = move |request| async move { client.get_security_status(request).await };
    let answer = send(wire::GetSecurityStatusRequest {}, channel.deadline, call).await?;
    let callers = answer.insecure_callers.into_iter().map(|caller| {
        let wire::InsecureCaller { host, route, reason, idle_ms, connected } = caller;
        InsecureCaller { host, route, reason, idle_ms, connected }
    });
    Ok(SecurityStatus { open: answer.open, transition: answer.transition, insecure_callers: callers.collect() })
}
