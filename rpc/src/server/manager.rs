//! The gRPC server of a manager, and its handlers for `ManagerService`.
//!
//! A handler takes a slot under one of the server's bounds, decodes the request, calls the [`Manager`], and encodes the
//! answer. Changes also get an audit line.

use super::access::Requester;
use super::admission::{Bound, Slot};
use super::large_answer::{self, Lists};
use super::run::{Common, answered, common, sized};
use super::services::{GrpcService, Services};
use super::whole_tables::whole_tables;
use crate::bounds::MAX_TABLE;
use crate::greeting::Greeter;
use crate::manager::Manager;
use crate::routing::without_failures;
use crate::status::{invalid, refused, status};
use crate::wire::manager_service_server::{ManagerService, ManagerServiceServer, SERVICE_NAME};
use crate::wire::membership_service_server::MembershipServiceServer;
use crate::wire::quota_service_server::QuotaServiceServer;
use crate::witness::not_a_witness;
use crate::{blocking, decode, encode, wire};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use leasehold_model::membership::Routing;
use leasehold_model::routing::Pace;
use leasehold_model::status::Detail;
use leasehold_model::{ExecutorId, ExecutorName, StoreMark};
use std::convert::Infallible;
use std::sync::Arc;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tower::util::AndThen;

/// The gRPC server of a manager.
pub struct ManagerServer {
    common: Common,
    api: Arc<dyn Manager>,
    greeter: Option<Arc<dyn Greeter>>,
}

common!(ManagerServer);

impl ManagerServer {
    /// Serves `api`.
    #[must_use]
    pub fn new(api: Arc<dyn Manager>) -> Self {
        Self {
            common: Common::new(&[
                "leasehold.v1.ManagerService",
                "leasehold.v1.MembershipService",
                "leasehold.v1.QuotaService",
            ]),
            api,
            greeter: None,
        }
    }

    /// Lets the unit of this manager answer the probes of other units.
    #[must_use]
    pub fn greeter(self, greeter: Option<Arc<dyn Greeter>>) -> Self {
        Self { greeter, ..self }
    }

    fn services(self) -> Services<impl GrpcService> {
        let limits = self.common.limits;
        let handlers = Handlers {
            api: self.api,
            renewals: Bound::new("renewals at once", limits.renewals),
            calls: Bound::new("calls at once", limits.calls),
            watches: Bound::new("watches at once", limits.watches),
            // An executor that follows its shards has one connection and one such stream.
            followers: Bound::new("followers at once", limits.connections),
            common: self.common,
        };

        let openings = Bound::new("reservations waiting", limits.renewals);
        let quotas =
            super::quota::Handlers { api: Arc::clone(&handlers.api), openings, calls: Arc::clone(&handlers.calls) };

        let beats = Bound::new("beats at once", limits.renewals);
        let members = super::membership::Handlers {
            api: Arc::clone(&handlers.api),
            greeter: self.greeter,
            beats,
            calls: Arc::clone(&handlers.calls),
        };

        let manager = sized!(ManagerServiceServer::new(handlers)).max_encoding_message_size(MAX_TABLE);
        Services {
            main_name: SERVICE_NAME,
            main: AndThen::new(manager, |response| large_answer::encoded(response).map(Ok::<_, Infallible>)),
            others: Routes::new(sized!(MembershipServiceServer::new(members)))
                .add_service(sized!(QuotaServiceServer::new(quotas))),
        }
    }
}

struct Handlers {
    common: Common,
    api: Arc<dyn Manager>,
    renewals: Arc<Bound>,
    calls: Arc<Bound>,
    watches: Arc<Bound>,
    followers: Arc<Bound>,
}

impl Handlers {
    fn call(&self) -> Result<Slot, Status> {
        self.calls.take().map_err(|refusal| refused(&refusal))
    }
}

#[tonic::async_trait]
impl ManagerService for Handlers {
    type FollowShardsStream = BoxStream<'static, Result<wire::FollowShardsResponse, Status>>;
    type WatchRoutingTableStream = BoxStream<'static, Result<wire::WatchRoutingTableResponse, Status>>;

    async fn register(
        &self,
        request: Request<wire::RegisterRequest>,
    ) -> Result<Response<wire::RegisterResponse>, Status> {
        let _slot = self.call()?;
        let requester = Requester::of(&request);
        let registration = decode::registration(request.into_inner()).map_err(invalid)?;
        let subject = format!("{} ({})", registration.name, registration.executor);
        let outcome = requester.audit("register", subject, self.api.register(registration)).await;
        answered(outcome, |grant| wire::RegisterResponse { grant: encode::grant(&grant) })
    }

    // The calls to a witness never wait, so they take no slot. They are therefore served even when all slots are held
    // by renewals that wait for the store.
    async fn extend_lease(
        &self,
        request: Request<wire::ExtendLeaseRequest>,
    ) -> Result<Response<wire::ExtendLeaseResponse>, Status> {
        let request = decode::witness::extension_request(request.into_inner()).map_err(invalid)?;
        let witness = self.api.witnesses().ok_or_else(not_a_witness)?;
        answered(witness.extend(request).await, encode::witness::extension_answer)
    }

    async fn poll_witness(
        &self,
        request: Request<wire::PollWitnessRequest>,
    ) -> Result<Response<wire::PollWitnessResponse>, Status> {
        let poll = decode::witness::poll(request.into_inner()).map_err(invalid)?;
        let witness = self.api.witnesses().ok_or_else(not_a_witness)?;
        answered(witness.poll(poll).await, encode::witness::poll_answer)
    }

    async fn renew_shard_lease(
        &self,
        request: Request<wire::RenewShardLeaseRequest>,
    ) -> Result<Response<wire::RenewShardLeaseResponse>, Status> {
        let _slot = self.renewals.take().map_err(|refusal| refused(&refusal))?;
        let outcome = self.api.renew(decode::renewal(request.into_inner()).map_err(invalid)?).await;
        answered(outcome, |grant| wire::RenewShardLeaseResponse { grant: encode::grant(&grant) })
    }

    async fn follow_shards(
        &self,
        request: Request<wire::FollowShardsRequest>,
    ) -> Result<Response<Self::FollowShardsStream>, Status> {
        let slot = self.followers.take().map_err(|refusal| refused(&refusal))?;
        let subscription = decode::subscription(request.get_ref()).map_err(invalid)?;
        let sets = self.api.follow_shards(subscription).await.map_err(|error| status(&error))?;
        let answers = sets.map(move |push| {
            // The closure owns the slot, which is freed when the stream is dropped.
            let _held = &slot;
            push.map(|push| encode::followed(&push)).map_err(|error| status(&error))
        });
        Ok(Response::new(answers.take_until(self.common.closing()).boxed()))
    }

    async fn deregister(
        &self,
        request: Request<wire::DeregisterRequest>,
    ) -> Result<Response<wire::DeregisterResponse>, Status> {
        let _slot = self.call()?;
        let requester = Requester::of(&request);
        let deregistration = decode::deregistration(request.into_inner()).map_err(invalid)?;
        let outcome = requester.audit("deregister", deregistration.executor, self.api.deregister(deregistration)).await;
        answered(outcome, |()| wire::DeregisterResponse {})
    }

    async fn get_routing_table(
        &self,
        request: Request<wire::GetRoutingTableRequest>,
    ) -> Result<Response<wire::GetRoutingTableResponse>, Status> {
        let _slot = self.call()?;
        let wire::GetRoutingTableRequest { allow_stale, members } = request.into_inner();

        let outcome = if allow_stale {
            self.api.last_routing().await.map(|last| (last.routing, Some(encode::membership::millis(last.age))))
        } else {
            self.api.routing().await.map(|routing| (routing, None))
        };

        answered(outcome, |(all, stale_ms)| {
            let table = if members { all } else { Routing::from(all.table) };
            wire::GetRoutingTableResponse { table: encode::membership::routing(&table), stale_ms }
        })
    }

    async fn watch_routing_table(
        &self,
        request: Request<wire::WatchRoutingTableRequest>,
    ) -> Result<Response<Self::WatchRoutingTableStream>, Status> {
        let slot = self.watches.take().map_err(|refusal| refused(&refusal))?;
        let wire::WatchRoutingTableRequest { differences, coalesce, failures, members } = request.into_inner();
        let pace = if coalesce { Pace::Coalesced } else { Pace::AtOnce };

        let updates = self.api.watch_routing(pace).await.map_err(|error| status(&error))?;
        let updates = if failures { updates } else { without_failures(updates) };
        let updates = if differences { updates } else { whole_tables(updates, members) };

        let answers = updates.map(move |update| {
            // The closure owns the slot, which is freed when the stream is dropped.
            let _held = &slot;
            update.map(|update| update.encoded(members)).map_err(|error| status(&error))
        });
        Ok(Response::new(answers.take_until(self.common.closing()).boxed()))
    }

    async fn get_cluster_status(
        &self,
        request: Request<wire::GetClusterStatusRequest>,
    ) -> Result<Response<wire::GetClusterStatusResponse>, Status> {
        let _slot = self.call()?;
        let detail = if request.get_ref().details { Detail::Full } else { Detail::Brief };
        let answer = self.api.status(detail).await.map_err(|error| status(&error))?;
        let executors = answer.executors.len();
        let mut response = Response::new(blocking::if_large(executors, || encode::status(answer)).await);
        response.extensions_mut().insert(Lists(executors));
        Ok(response)
    }

    async fn drain_life(
        &self,
        request: Request<wire::DrainLifeRequest>,
    ) -> Result<Response<wire::DrainLifeResponse>, Status> {
        let _slot = self.call()?;
        let id = ExecutorId::from_slice("executor_id", &request.get_ref().executor_id).map_err(invalid)?;
        let requester = Requester::of(&request);
        let change = self.api.drain_life(id, Some(requester.for_history()));
        answered(requester.audit("drain", id, change).await, |()| wire::DrainLifeResponse {})
    }

    async fn steer_placement(
        &self,
        request: Request<wire::SteerPlacementRequest>,
    ) -> Result<Response<wire::SteerPlacementResponse>, Status> {
        let _slot = self.call()?;
        let requester = Requester::of(&request);
        let steer = decode::placement::steer(request.into_inner()).map_err(invalid)?;
        let action = steer.action();
        let subject = steer.to_string();
        let change = self.api.steer(steer, Some(requester.for_history()));
        answered(requester.audit(action, subject, change).await, |()| wire::SteerPlacementResponse {})
    }

    async fn preview_placement(
        &self,
        request: Request<wire::PreviewPlacementRequest>,
    ) -> Result<Response<wire::PreviewPlacementResponse>, Status> {
        let _slot = self.call()?;
        let question = decode::placement::question(request.into_inner()).map_err(invalid)?;
        answered(self.api.preview(question).await, encode::placement::preview)
    }

    async fn list_managers(
        &self,
        _: Request<wire::ListManagersRequest>,
    ) -> Result<Response<wire::ListManagersResponse>, Status> {
        let _slot = self.call()?;
        answered(self.api.list_managers().await, encode::managers)
    }

    async fn list_crashes(
        &self,
        _: Request<wire::ListCrashesRequest>,
    ) -> Result<Response<wire::ListCrashesResponse>, Status> {
        let _slot = self.call()?;
        answered(self.api.list_crashes().await, encode::crashes)
    }

    async fn retry_object(
        &self,
        request: Request<wire::RetryObjectRequest>,
    ) -> Result<Response<wire::RetryObjectResponse>, Status> {
        let _slot = self.call()?;
        let object = decode::problem::object(request.get_ref().object.clone()).map_err(invalid)?;
        let outcome =
            Requester::of(&request).audit("objects retry", object.clone(), self.api.retry_object(object)).await;
        answered(outcome, |()| wire::RetryObjectResponse {})
    }

    async fn forget_executor(
        &self,
        request: Request<wire::ForgetExecutorRequest>,
    ) -> Result<Response<wire::ForgetExecutorResponse>, Status> {
        let _slot = self.call()?;
        let name = ExecutorName::new(&request.get_ref().name).map_err(invalid)?;
        let outcome = Requester::of(&request).audit("forget", name.clone(), self.api.forget_executor(name)).await;
        answered(outcome, |()| wire::ForgetExecutorResponse {})
    }

    async fn set_oplog_store(
        &self,
        request: Request<wire::SetOplogStoreRequest>,
    ) -> Result<Response<wire::SetOplogStoreResponse>, Status> {
        let _slot = self.call()?;
        let mark = StoreMark::from_slice("mark", &request.get_ref().mark).map_err(invalid)?;
        let outcome = Requester::of(&request).audit("set-oplog-store", mark, self.api.set_oplog_store(mark)).await;
        answered(outcome, |()| wire::SetOplogStoreResponse {})
    }

    async fn agree_on_database(
        &self,
        request: Request<wire::AgreeOnDatabaseRequest>,
    ) -> Result<Response<wire::AgreeOnDatabaseResponse>, Status> {
        let _slot = self.call()?;
        let offered = decode::mark("offered", request.get_ref().offered.as_deref()).map_err(invalid)?;
        let agreed = self.api.agree_on_database(offered).await;
        answered(agreed, |mark| wire::AgreeOnDatabaseResponse { mark: encode::mark(mark) })
    }

    async fn get_history(
        &self,
        request: Request<wire::GetHistoryRequest>,
    ) -> Result<Response<wire::GetHistoryResponse>, Status> {
        let _slot = self.call()?;
        let query = decode::history_query(request.into_inner()).map_err(invalid)?;
        answered(self.api.history(query).await, encode::history)
    }

    async fn explain_shard(
        &self,
        request: Request<wire::ExplainShardRequest>,
    ) -> Result<Response<wire::ExplainShardResponse>, Status> {
        let _slot = self.call()?;
        let shard = decode::shard(request.into_inner()).map_err(invalid)?;
        answered(self.api.explain(shard).await, encode::explanation)
    }

    async fn set_draining(
        &self,
        request: Request<wire::SetDrainingRequest>,
    ) -> Result<Response<wire::SetDrainingResponse>, Status> {
        let _slot = self.call()?;
        let requester = Requester::of(&request);
        let (name, draining) = decode::draining(request.into_inner()).map_err(invalid)?;
        let outcome = requester.set_draining(&*self.api, name, draining).await;
        answered(outcome, |()| wire::SetDrainingResponse {})
    }
}
