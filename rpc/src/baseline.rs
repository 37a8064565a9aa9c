//! The baseline of the benchmarks: a bare tonic service with the manager's messages.
//!
//! Its answers are made once and copied. Nothing is decoded into the model, bounded, tracked or checked, so a
//! comparison with it shows what Leasehold adds to the cost of gRPC.

use crate::wire::manager_service_client::ManagerServiceClient;
use crate::wire::manager_service_server::{ManagerService, ManagerServiceServer};
use crate::{encode, wire};
use futures::stream::Empty;
use leasehold_model::Address;
use leasehold_model::message::RoutingTable;
use leasehold_model::protocol::{Grant, Registration, Renewal};
use std::future::Future;
use tokio::net::TcpListener;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status};

/// Answers every registration and renewal with one grant and every request for the table with one table.
#[derive(Debug, Clone)]
pub struct BareServer {
    grant: Option<wire::Grant>,
    table: Option<wire::RoutingTable>,
}

impl BareServer {
    /// A server that always answers with `grant` and `table`.
    #[must_use]
    pub fn new(grant: &Grant, table: &RoutingTable) -> Self {
        Self { grant: encode::grant(grant), table: encode::routing_table(table) }
    }

    /// Serves until `shutdown`.
    ///
    /// # Errors
    /// When the transport gives up.
    pub async fn serve(
        self,
        listener: TcpListener,
        shutdown: impl Future<Output = ()> + Send,
    ) -> Result<(), tonic::transport::Error> {
        let incoming = tonic::transport::server::TcpIncoming::from(listener).with_nodelay(Some(true));
        Server::builder()
            .add_service(ManagerServiceServer::new(self))
            .serve_with_incoming_shutdown(incoming, shutdown)
            .await
    }
}

/// Calls without decoding the answers into a model.
#[derive(Debug, Clone)]
pub struct BareClient(ManagerServiceClient<Channel>, Option<wire::QuotaReport>);

impl BareClient {
    /// Dials lazily.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn dial(address: &Address) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address is a valid authority");
        Self(ManagerServiceClient::new(endpoint.tcp_nodelay(true).connect_lazy()), None)
    }

    /// The same client, whose renewals say that it has this version of the catalog of quotas.
    #[must_use]
    pub fn with_catalog(self, catalog_version: u64) -> Self {
        Self(self.0, Some(wire::QuotaReport { catalog_version, ..Default::default() }))
    }

    /// Sends one renewal. It encodes the message each time, as a real caller must.
    ///
    /// # Errors
    /// The status, as text.
    pub async fn renew(&self, renewal: &Renewal) -> Result<(), String> {
        let message = wire::RenewShardLeaseRequest { quotas: self.1.clone(), ..encode::renewal(renewal.clone()) };
        let call = self.0.clone().renew_shard_lease(message).await;
        call.map(drop).map_err(|status| status.to_string())
    }

    /// Sends one registration.
    ///
    /// # Errors
    /// The status, as text.
    pub async fn register(&self, registration: Registration) -> Result<(), String> {
        let call = self.0.clone().register(encode::registration(registration)).await;
        call.map(drop).map_err(|status| status.to_string())
    }

    /// Fetches the routing table once.
    ///
    /// # Errors
    /// The status, as text.
    pub async fn routing_table(&self) -> Result<(), String> {
        let call = self.0.clone().get_routing_table(wire::GetRoutingTableRequest::default()).await;
        call.map(drop).map_err(|status| status.to_string())
    }
}

fn absent<T>() -> Result<T, Status> {
    Err(Status::unimplemented("the baseline has no such call"))
}

#[tonic::async_trait]
impl ManagerService for BareServer {
    type FollowShardsStream = Empty<Result<wire::FollowShardsResponse, Status>>;
    type WatchRoutingTableStream = Empty<Result<wire::WatchRoutingTableResponse, Status>>;

    async fn register(&self, _: Request<wire::RegisterRequest>) -> Result<Response<wire::RegisterResponse>, Status> {
        Ok(Response::new(wire::RegisterResponse { grant: self.grant.clone() }))
    }

    async fn renew_shard_lease(
        &self,
        _: Request<wire::RenewShardLeaseRequest>,
    ) -> Result<Response<wire::RenewShardLeaseResponse>, Status> {
        Ok(Response::new(wire::RenewShardLeaseResponse { grant: self.grant.clone() }))
    }

    async fn extend_lease(
        &self,
        _: Request<wire::ExtendLeaseRequest>,
    ) -> Result<Response<wire::ExtendLeaseResponse>, Status> {
        absent()
    }

    async fn poll_witness(
        &self,
        _: Request<wire::PollWitnessRequest>,
    ) -> Result<Response<wire::PollWitnessResponse>, Status> {
        absent()
    }

    async fn follow_shards(
        &self,
        _: Request<wire::FollowShardsRequest>,
    ) -> Result<Response<Self::FollowShardsStream>, Status> {
        absent()
    }

    async fn deregister(
        &self,
        _: Request<wire::DeregisterRequest>,
    ) -> Result<Response<wire::DeregisterResponse>, Status> {
        absent()
    }

    async fn get_routing_table(
        &self,
        _: Request<wire::GetRoutingTableRequest>,
    ) -> Result<Response<wire::GetRoutingTableResponse>, Status> {
        Ok(Response::new(wire::GetRoutingTableResponse { table: self.table.clone(), stale_ms: None }))
    }

    async fn watch_routing_table(
        &self,
        _: Request<wire::WatchRoutingTableRequest>,
    ) -> Result<Response<Self::WatchRoutingTableStream>, Status> {
        absent()
    }

    async fn get_cluster_status(
        &self,
        _: Request<wire::GetClusterStatusRequest>,
    ) -> Result<Response<wire::GetClusterStatusResponse>, Status> {
        absent()
    }

    async fn drain_life(
        &self,
        _: Request<wire::DrainLifeRequest>,
    ) -> Result<Response<wire::DrainLifeResponse>, Status> {
        absent()
    }

    async fn steer_placement(
        &self,
        _: Request<wire::SteerPlacementRequest>,
    ) -> Result<Response<wire::SteerPlacementResponse>, Status> {
        absent()
    }

    async fn preview_placement(
        &self,
        _: Request<wire::PreviewPlacementRequest>,
    ) -> Result<Response<wire::PreviewPlacementResponse>, Status> {
        absent()
    }

    async fn list_managers(
        &self,
        _: Request<wire::ListManagersRequest>,
    ) -> Result<Response<wire::ListManagersResponse>, Status> {
        absent()
    }

    async fn list_crashes(
        &self,
        _: Request<wire::ListCrashesRequest>,
    ) -> Result<Response<wire::ListCrashesResponse>, Status> {
        absent()
    }

    async fn retry_object(
        &self,
        _: Request<wire::RetryObjectRequest>,
    ) -> Result<Response<wire::RetryObjectResponse>, Status> {
        absent()
    }

    async fn forget_executor(
        &self,
        _: Request<wire::ForgetExecutorRequest>,
    ) -> Result<Response<wire::ForgetExecutorResponse>, Status> {
        absent()
    }

    async fn set_oplog_store(
        &self,
        _: Request<wire::SetOplogStoreRequest>,
    ) -> Result<Response<wire::SetOplogStoreResponse>, Status> {
        absent()
    }

    async fn agree_on_database(
        &self,
        _: Request<wire::AgreeOnDatabaseRequest>,
    ) -> Result<Response<wire::AgreeOnDatabaseResponse>, Status> {
        absent()
    }

    async fn get_history(
        &self,
        _: Request<wire::GetHistoryRequest>,
    ) -> Result<Response<wire::GetHistoryResponse>, Status> {
        absent()
    }

    async fn explain_shard(
        &self,
        _: Request<wire::ExplainShardRequest>,
    ) -> Result<Response<wire::ExplainShardResponse>, Status> {
        absent()
    }

    async fn set_draining(
        &self,
        _: Request<wire::SetDrainingRequest>,
    ) -> Result<Response<wire::SetDrainingResponse>, Status> {
        absent()
    }
}
