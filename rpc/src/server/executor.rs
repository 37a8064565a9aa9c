//! The gRPC server of an agent executor. It serves `ExecutorService` and `AgentService`.

use super::admission::Bound;
use super::agent;
use super::run::{Common, answered, common, sized};
use super::services::{GrpcService, Services};
use super::undecodable::Undecodable;
use crate::api::ExecutorApi;
use crate::invoker::Invoker;
use crate::status::{invalid, refused};
use crate::tunnel::TunnelService;
use crate::wire::executor_service_server::{ExecutorService, ExecutorServiceServer, SERVICE_NAME};
use crate::{decode, encode, wire};
use std::sync::Arc;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

/// The gRPC server of an executor, for its manager's calls and for calls to its agents.
pub struct ExecutorServer {
    common: Common,
    api: Arc<dyn ExecutorApi>,
    agents: Arc<dyn Invoker>,
    takes_sets: bool,
}

common!(ExecutorServer);

impl ExecutorServer {
    /// Serves `api` and `agents`.
    #[must_use]
    pub fn new(api: Arc<dyn ExecutorApi>, agents: Arc<dyn Invoker>) -> Self {
        Self {
            common: Common::new(&["leasehold.v1.ExecutorService", "leasehold.v1.AgentService"]),
            api,
            agents,
            takes_sets: true,
        }
    }

    /// The same services for a tunnel. The executor chose and verified the gateway, so no token is checked.
    #[must_use]
    pub fn tunnel_service(self) -> TunnelService {
        TunnelService::http(Undecodable(Self { takes_sets: false, ..self }.services().prepare())).of_agents()
    }

    fn services(self) -> Services<impl GrpcService> {
        // Pushes have a bound of their own, so that invocations cannot keep them out.
        let calls = Bound::new("calls at once", self.common.limits.calls);
        Services {
            main_name: SERVICE_NAME,
            main: sized!(ExecutorServiceServer::new(Handlers { api: self.api, calls, takes_sets: self.takes_sets })),
            others: Routes::new(agent::service(self.agents, &self.common.limits)),
        }
    }
}

struct Handlers {
    api: Arc<dyn ExecutorApi>,
    calls: Arc<Bound>,
    /// Whether `AssignShards` is served. It is not served over a tunnel. A push carries the hash of the lease key as
    /// proof that a manager sent it, and a gateway that saw this hash could replay it.
    takes_sets: bool,
}

#[tonic::async_trait]
impl ExecutorService for Handlers {
    async fn assign_shards(
        &self,
        request: Request<wire::AssignShardsRequest>,
    ) -> Result<Response<wire::AssignShardsResponse>, Status> {
        if !self.takes_sets {
            return Err(Status::unimplemented("shard sets are not accepted through a tunnel"));
        }
        let _slot = self.calls.take().map_err(|refusal| refused(&refusal))?;
        let renew_now = request.get_ref().renew_now;
        let push = decode::push(request.into_inner()).map_err(invalid)?;
        answered(self.api.assign(push, renew_now).await, |answer| encode::push_answer(&answer))
    }

    async fn inspect(&self, _: Request<wire::InspectRequest>) -> Result<Response<wire::InspectResponse>, Status> {
        // This call takes no slot, so that an operator can inspect even an overloaded executor.
        answered(self.api.inspect().await, encode::inspection)
    }

    async fn list_agents(
        &self,
        request: Request<wire::ListAgentsRequest>,
    ) -> Result<Response<wire::ListAgentsResponse>, Status> {
        let _slot = self.calls.take().map_err(|refusal| refused(&refusal))?;
        let query = decode::shards_query(request.into_inner()).map_err(invalid)?;
        answered(self.api.list_agents(query).await, encode::shards_page)
    }
}
