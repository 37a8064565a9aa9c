//! Finds out what listens at an address.
//!
//! An answer that makes no sense most likely comes from the wrong port. A gRPC health check then tells the user whether
//! the address has the wanted service, another gRPC service, or something else.

use crate::channel::Channel;
use tokio::time::timeout;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// The service that is expected at the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// A manager.
    Manager,
    /// Agents: a gateway, or an executor.
    Agents,
}

impl Service {
    const fn name(self) -> &'static str {
        match self {
            Self::Manager => "leasehold.v1.ManagerService",
            Self::Agents => "leasehold.v1.AgentService",
        }
    }
}

/// What was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// The expected service, whether or not it is ready at the moment.
    Wanted,
    /// A gRPC server that has no such service.
    AnotherService,
    /// Something that answers but has no gRPC health service, such as an HTTP port.
    NoSuchServer,
}

/// Asks `grpc.health.v1` what is at the other end of `channel`. Returns `None` if nothing answers within the channel's
/// deadline.
pub async fn find(channel: Channel, service: Service) -> Option<Found> {
    let mut client = HealthClient::new(channel.inner);
    let request = HealthCheckRequest { service: service.name().to_owned() };
    match timeout(channel.deadline, client.check(request)).await.ok()? {
        Ok(_) => Some(Found::Wanted),
        // Only a gRPC health service answers NOT_FOUND. An HTTP 404 arrives as UNIMPLEMENTED, and a
        // non-gRPC body as INTERNAL.
        Err(status) if status.code() == Code::NotFound => Some(Found::AnotherService),
        Err(status) if [Code::Unimplemented, Code::Internal].contains(&status.code()) => Some(Found::NoSuchServer),
        Err(_) => None,
    }
}
