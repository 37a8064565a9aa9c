//! The gRPC clients, which implement [`Manager`] and the traits of [`crate::api`] over a [`Channel`].
//!
//! They retry nothing. Each call ends as done, refused, unreachable (nothing left this process) or unknown.

use crate::api::ExecutorApi;
use crate::bounds::{MAX_MESSAGE, MAX_TABLE, MEANT};
use crate::channel::{Channel, Sent, Tracked};
use crate::invoker::Invoker;
use crate::manager::{DATABASE_MARKS, Manager, Pushes};
use crate::routing::{LastRouting, Updates};
use crate::security::client::Relayed;
use crate::security::peer::PeerCredential;
use crate::wire::agent_service_client::AgentServiceClient;
use crate::wire::executor_service_client::ExecutorServiceClient;
use crate::wire::manager_service_client::ManagerServiceClient;
use crate::wire::membership_service_client::MembershipServiceClient;
use crate::wire::quota_service_client::QuotaServiceClient;
use crate::witness::Witnesses;
use crate::{decode, encode, status, wire};
use async_trait::async_trait;
use futures::StreamExt;
use leasehold_model::agents::{DeletionAnswer, ShardsPage, ShardsQuery};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::Subscription;
use leasehold_model::history::{Entry, Query};
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::{Inspection, Invocation, InvocationAnswer, Push, PushAnswer, ShardExplanation};
use leasehold_model::plan::{Preview, Question};
use leasehold_model::problem::ObjectName;
use leasehold_model::protocol::{Deregistration, Grant, Registration, Renewal};
use leasehold_model::quota::{QuotaChange, ReservationRequest, ReservationState, ResourceName, ResourceStatus};
use leasehold_model::reachability::{Report, ReportAnswer};
use leasehold_model::routing::Pace;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::steering::Steer;
use leasehold_model::{Address, AgentId, ExecutorId, ExecutorName, InvalidValue, ShardId, StoreMark};
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Response, Status, Streaming};

/// Sends one request by `call` and waits for at most `within`.
pub(crate) async fn send<Q, A, F>(
    message: Q,
    within: Duration,
    call: impl FnOnce(Request<Q>) -> F,
) -> Result<A, CallError>
where
    Q: prost::Message,
    F: Future<Output = Result<Response<A>, Status>>,
{
    let size = message.encoded_len();
    if size > MAX_MESSAGE {
        let invalid = InvalidValue::new("message", format!("{size} bytes"), format!("at most {MAX_MESSAGE} bytes"));
        return Err(Refusal::InvalidField(invalid).into());
    }

    let sent = Sent::default();
    let mut request = Request::new(message);
    request.extensions_mut().insert(sent.clone());
    match tokio::time::timeout(within, call(request)).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(status::call_error(&status, sent.get())),
        Err(_) if sent.get() => Err(CallError::Unknown(format!("no answer within {within:?}"))),
        Err(_) => Err(sent.too_late(within)),
    }
}

/// The error for an answer that cannot be decoded. The peer has handled the call, but its outcome is unknown.
pub(crate) fn unusable(invalid: InvalidValue) -> CallError {
    CallError::Unknown(format!("the answer is not usable: {invalid}"))
}

/// A manager, over the network.
#[derive(Debug, Clone)]
pub struct ManagerClient {
    members: Arc<MembershipServiceClient<Tracked>>,
    client: ManagerServiceClient<Tracked>,
    quotas: Arc<QuotaServiceClient<Tracked>>,
    deadline: Duration,
}

impl ManagerClient {
    /// Calls the manager at the other end of `channel`.
    #[must_use]
    pub fn new(channel: Channel) -> Self {
        Self {
            members: Arc::new(MembershipServiceClient::new(channel.inner.clone())),
            quotas: Arc::new(QuotaServiceClient::new(channel.inner.clone())),
            client: ManagerServiceClient::new(channel.inner).max_decoding_message_size(MAX_MESSAGE),
            deadline: channel.deadline,
        }
    }

    /// The same client with another deadline for each call.
    #[must_use]
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    async fn ask_for_table(&self, allow_stale: bool) -> Result<LastRouting, CallError> {
        let mut client = self.client.clone().max_decoding_message_size(MAX_TABLE);
        let call = move |request| async move { client.get_routing_table(request).await };
        let answer = send(wire::GetRoutingTableRequest { allow_stale, members: true }, self.deadline, call).await?;
        let age = Duration::from_millis(answer.stale_ms.unwrap_or_default());
        Ok(LastRouting { routing: decode::membership::routing(answer.table).map_err(unusable)?, age })
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Manager for ManagerClient {
    async fn register(&self, registration: Registration) -> Result<Grant, CallError> {
        let mut client = self.client.clone();
        let call = move |request| async move { client.register(request).await };
        let answer = send(encode::registration(registration), self.deadline, call).await?;
        decode::grant(answer.grant).map_err(unusable)
    }

    async fn renew(&self, renewal: Renewal) -> Result<Grant, CallError> {
        let mut client = self.client.clone();
        let call = move |request| async move { client.renew_shard_lease(request).await };
        let answer = send(encode::renewal(renewal), self.deadline, call).await?;
        decode::grant(answer.grant).map_err(unusable)
    }

    fn witnesses(&self) -> Option<Arc<dyn Witnesses>> {
        None
    }

    async fn follow_shards(&self, subscription: Subscription) -> Result<Pushes, CallError> {
        let mut client = self.client.clone();
        let message = encode::subscription(&subscription);
        let call = move |request| async move { client.follow_shards(request).await };
        let sets = send(message, self.deadline, call).await?;
        let decoded = sets.map(|item| match item {
            Ok(answer) => decode::followed(answer).map_err(unusable),
            Err(status) => Err(status::call_error(&status, true)),
        });
        Ok(decoded.boxed())
    }

    async fn deregister(&self, deregistration: Deregistration) -> Result<(), CallError> {
        let mut client = self.client.clone();
        let call = move |request| async move { client.deregister(request).await };
        send(encode::deregistration(&deregistration), self.deadline, call).await.map(drop)
    }

    async fn routing(&self) -> Result<Routing, CallError> {
        Ok(self.ask_for_table(false).await?.routing)
    }

    async fn last_routing(&self) -> Result<LastRouting, CallError> {
        self.ask_for_table(true).await
    }

    async fn watch_routing(&self, pace: Pace) -> Result<Updates, CallError> {
        let mut client = self.client.clone().max_decoding_message_size(MAX_TABLE);
        let call = move |request| async move { client.watch_routing_table(request).await };
        let coalesce = pace == Pace::Coalesced;
        let message =
            wire::WatchRoutingTableRequest { differences: true, coalesce, failures: !coalesce, members: true };
        let decoded = send(message, self.deadline, call).await?.map(|item| match item {
            Ok(answer) => decode::routing::update(answer).map(Into::into).map_err(unusable),
            Err(status) => Err(status::call_error(&status, true)),
        });
        Ok(decoded.boxed())
    }

    async fn join_gateway(&self, join: Join) -> Result<Joined, CallError> {
        let mut client = (*self.members).clone();
        let message = encode::membership::join(join);
        let call = move |request| async move { client.join_gateway(request).await };
        decode::membership::joined(send(message, self.deadline, call).await?).map_err(unusable)
    }

    async fn beat_gateway(&self, beat: Beat) -> Result<BeatAnswer, CallError> {
        let mut client = (*self.members).clone();
        let message = encode::membership::beat(&beat);
        let call = move |request| async move { client.beat_gateway(request).await };
        decode::membership::beat_answer(send(message, self.deadline, call).await?).map_err(unusable)
    }

    async fn leave_gateway(&self, member: Member) -> Result<(), CallError> {
        let mut client = (*self.members).clone();
        let message = wire::LeaveGatewayRequest { member: Some(encode::membership::member(&member)) };
        let call = move |request| async move { client.leave_gateway(request).await };
        send(message, self.deadline, call).await.map(drop)
    }

    async fn report_reachability(&self, report: Report) -> Result<ReportAnswer, CallError> {
        let mut client = (*self.members).clone();
        let message = encode::reachability::report(report);
        let call = move |request| async move { client.report_reachability(request).await };
        decode::reachability::answer(send(message, self.deadline, call).await?).map_err(unusable)
    }

    async fn presence(&self, name: ExecutorName) -> Result<PresenceReport, CallError> {
        let mut client = (*self.members).clone();
        let message = wire::GetPresenceRequest { name: name.into() };
        let call = move |request| async move { client.get_presence(request).await };
        decode::membership::presence_answer(send(message, self.deadline, call).await?).map_err(unusable)
    }

    async fn status(&self, detail: Detail) -> Result<ClusterStatus, CallError> {
        let mut client = self.client.clone().max_decoding_message_size(MAX_TABLE);
        let message = wire::GetClusterStatusRequest { details: detail == Detail::Full };
        let call = move |request| async move { client.get_cluster_status(request).await };
        let answer = send(message, self.deadline, call).await?;
        decode::status(answer).map_err(unusable)
    }

    async fn drain_life(&self, id: ExecutorId, _: Option<String>) -> Result<(), CallError> {
        let mut client = self.client.clone();
        let message = wire::DrainLifeRequest { executor_id: id.as_bytes().to_vec() };
        let call = move |request| async move { client.drain_life(request).await };
        send(message, self.deadline, call).await.map(drop)
    }

    async fn steer(&self, steer: Steer, _: Option<String>) -> Result<(), CallError> {
        let mut client = self.client.clone();
        let message = encode::placement::steer(steer);
        let call = move |request| async move { client.steer_placement(request).await };
        send(message, self.deadline, call).await.map(drop)
    }

    async fn preview(&self, question: Question) -> Result<Preview, CallError> {
        let mut client = self.client.clone();
        let message = encode::placement::question(question);
        let call = move |request| async move { client.preview_placement(request).await };
        decode::placement::preview(send(message, self.deadline, call).await?).map_err(unusable)
    }

    async fn list_managers(&self) -> Result<Vec<Address>, CallError> {
        let mut client = self.client.clone();
        let call = move |request| async move { client.list_managers(request).await };
        decode::managers(send(wire::ListManagersRequest {}, self.deadline, call).await?).map_err(unusable)
    }

    async fn list_crashes(&self) -> Result<Vec<ExecutorId>, CallError> {
        let mut client = self.client.clone();
        let call = move |request| async move { client.list_crashes(request).await };
        decode::crashes(send(wire::ListCrashesRequest {}, self.deadline, call).await?).map_err(unusable)
    }

    async fn retry_object(&self, object: ObjectName) -> Result<(), CallError> {
        let mut client = self.client.clone();
        let message = wire::RetryObjectRequest { object: Some(encode::problem::object(object)) };
        let call = move |request| async move { client.retry_object(request).await };
        send(message, self.deadline, call).await.map(drop)
    }

    async fn forget_executor(&self, name: ExecutorName) -> Result<(), CallError> {
        let mut client = self.client.clone();
        let message = wire::ForgetExecutorRequest { name: name.into() };
        let call = move |request| async move { client.forget_executor(request).await };
        send(message, self.deadline, call).await.map(drop)
    }

    async fn set_oplog_store(&self, mark: StoreMark) -> Result<(), CallError> {
        let mut client = self.client.clone();
        let message = wire::SetOplogStoreRequest { mark: mark.as_bytes().to_vec() };
        let call = move |request| async move { client.set_oplog_store(request).await };
        send(message, self.deadline, call).await.map(drop)
    }

    async fn agree_on_database(&self, offered: Option<StoreMark>) -> Result<Option<StoreMark>, CallError> {
        let mut client = self.client.clone();
        let message = wire::AgreeOnDatabaseRequest { offered: encode::mark(offered) };
        let call = move |request| async move {
            // A manager of 0.1.7 answers with a bare UNIMPLEMENTED, which would count as an unknown outcome.
            match client.agree_on_database(request).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    Err(status::refused(&Refusal::UnknownMethod { what: DATABASE_MARKS.to_owned() }))
                }
                answer => answer,
            }
        };
        decode::mark("mark", send(message, self.deadline, call).await?.mark.as_deref()).map_err(unusable)
    }

    async fn history(&self, query: Query) -> Result<Vec<Entry>, CallError> {
        let mut client = self.client.clone();
        let call = move |request| async move { client.get_history(request).await };
        let answer = send(encode::history_query(query), self.deadline, call).await?;
        decode::history(answer).map_err(unusable)
    }

    async fn quotas(&self, name: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        let mut client = (*self.quotas).clone();
        let message = wire::GetQuotasRequest { resource: name.map(Into::into) };
        let call = move |request| async move { client.get_quotas(request).await };
        decode::quota::statuses(send(message, self.deadline, call).await?).map_err(unusable)
    }

    async fn change_quota(&self, change: QuotaChange) -> Result<(), CallError> {
        let mut client = (*self.quotas).clone();
        let call = move |request| async move { client.change_quota(request).await };
        send(encode::quota::change(change), self.deadline, call).await.map(drop)
    }

    async fn reserve(&self, request: ReservationRequest) -> Result<ReservationState, CallError> {
        let mut client = (*self.quotas).clone();
        let call = move |request| async move { client.reserve(request).await };
        let answer = send(encode::quota::reservation_request(request), self.deadline, call).await?;
        decode::quota::reservation_state(answer).map_err(unusable)
    }

    async fn explain(&self, shard: ShardId) -> Result<ShardExplanation, CallError> {
        let mut client = self.client.clone();
        let message = encode::shard(shard);
        let call = move |request| async move { client.explain_shard(request).await };
        let answer = send(message, self.deadline, call).await?;
        decode::explanation(answer).map_err(unusable)
    }

    async fn set_draining(&self, name: ExecutorName, draining: bool, _: Option<String>) -> Result<(), CallError> {
        let mut client = self.client.clone();
        let message = encode::draining(name, draining);
        let call = move |request| async move { client.set_draining(request).await };
        send(message, self.deadline, call).await.map(drop)
    }
}

/// An executor, over the network.
#[derive(Debug, Clone)]
pub struct ExecutorClient {
    client: ExecutorServiceClient<Tracked>,
    agents: AgentClient,
    deadline: Duration,
}

impl ExecutorClient {
    /// Calls the executor at the other end of `channel`.
    #[must_use]
    pub fn new(channel: Channel) -> Self {
        let client = ExecutorServiceClient::new(channel.inner.clone()).max_decoding_message_size(MAX_MESSAGE);
        Self { client, deadline: channel.deadline, agents: AgentClient::new(channel) }
    }

    /// The same client, whose calls name the executor with this id. A gateway needs the id to find the tunnel.
    #[must_use]
    pub fn of(self, executor: ExecutorId) -> Self {
        Self { agents: self.agents.of(executor), ..self }
    }

    /// Adds the id of the executor that the request is meant for, if it is known.
    fn named<T>(&self, mut request: Request<T>) -> Request<T> {
        if let Some(meant) = &self.agents.meant {
            request.metadata_mut().insert(MEANT, meant.clone());
        }
        request
    }

    /// The same client with another deadline for each call but `invoke`.
    #[must_use]
    pub const fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }
}

#[async_trait]
impl ExecutorApi for ExecutorClient {
    async fn assign(&self, push: Push, renew_now: bool) -> Result<PushAnswer, CallError> {
        let mut client = self.client.clone();
        let message = wire::AssignShardsRequest { renew_now, ..encode::push(&push) };
        let call = move |request| async move { client.assign_shards(request).await };
        decode::push_answer(&send(message, self.deadline, call).await?).map_err(unusable)
    }

    async fn inspect(&self) -> Result<Inspection, CallError> {
        let mut client = self.client.clone();
        let message = wire::InspectRequest {};
        let call = move |request| async move { client.inspect(self.named(request)).await };
        let answer = send(message, self.deadline, call).await?;
        decode::inspection(answer).map_err(unusable)
    }

    async fn list_agents(&self, query: ShardsQuery) -> Result<ShardsPage, CallError> {
        let mut client = self.client.clone();
        let message = encode::shards_query(query);
        let call = move |request| async move { client.list_agents(self.named(request)).await };
        let answer = send(message, self.deadline, call).await?;
        decode::shards_page(answer).map_err(unusable)
    }
}

#[async_trait]
impl Invoker for ExecutorClient {
    fn only(&self, executor: ExecutorId) -> Option<Arc<dyn Invoker>> {
        self.agents.only(executor)
    }

    fn relayed(&self, executor: ExecutorId, peer: Option<&PeerCredential>) -> Option<Arc<dyn Invoker>> {
        self.agents.relayed(executor, peer)
    }

    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError> {
        self.agents.invoke(invocation, within).await
    }

    async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, CallError> {
        self.agents.delete(agent, within).await
    }
}

/// A client for calls to agents. Its peer is an executor or a gateway.
#[derive(Debug, Clone)]
pub struct AgentClient {
    client: AgentServiceClient<Tracked>,
    /// The id of the executor that the calls are meant for.
    meant: Option<AsciiMetadataValue>,
    /// Set if the peer is the gateway that holds that executor's tunnel.
    relayed: Option<Relayed>,
}

impl AgentClient {
    /// Calls what is at the other end of `channel`.
    #[must_use]
    pub fn new(channel: Channel) -> Self {
        let client = AgentServiceClient::new(channel.inner).max_decoding_message_size(MAX_MESSAGE);
        Self { client, meant: None, relayed: None }
    }

    /// The same client, whose calls name the executor with this id. Any other executor refuses them.
    #[must_use]
    pub fn of(self, executor: ExecutorId) -> Self {
        Self { meant: Some(executor.to_string().parse().expect("an id has letters, digits and dashes")), ..self }
    }

    /// Opens the stream of answers to `calls`.
    pub(crate) async fn invoke_batch(
        mut self,
        calls: Vec<wire::BatchedCall>,
    ) -> Result<Streaming<wire::InvokeBatchResponse>, CallError> {
        let within = Duration::from_millis(calls.iter().map(|call| call.timeout_ms).max().unwrap_or_default());
        let call = |mut request| async move {
            self.add_metadata(&mut request, within);
            self.client.invoke_batch(request).await
        };
        send(wire::InvokeBatchRequest { calls }, within, call).await
    }

    /// Adds the timeout, so that the server stops waiting when the caller does, and names the executor that is meant.
    fn add_metadata<T>(&self, request: &mut Request<T>, within: Duration) {
        request.set_timeout(within);
        if let Some(meant) = &self.meant {
            request.metadata_mut().insert(MEANT, meant.clone());
        }
        if let Some(relayed) = &self.relayed {
            request.extensions_mut().insert(relayed.clone());
        }
    }
}

#[async_trait]
impl Invoker for AgentClient {
    fn only(&self, executor: ExecutorId) -> Option<Arc<dyn Invoker>> {
        Some(Arc::new(self.clone().of(executor)))
    }

    fn relayed(&self, executor: ExecutorId, peer: Option<&PeerCredential>) -> Option<Arc<dyn Invoker>> {
        Some(Arc::new(Self { relayed: Some(Relayed(peer.cloned())), ..self.clone().of(executor) }))
    }

    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError> {
        let mut client = self.client.clone();
        let message = encode::invocation(invocation);
        let call = |mut request: Request<_>| {
            self.add_metadata(&mut request, within);
            async move { client.invoke(request).await }
        };
        decode::answer(send(message, within, call).await?).map_err(unusable)
    }

    async fn delete(&self, agent: AgentId, within: Duration) -> Result<DeletionAnswer, CallError> {
        let mut client = self.client.clone();
        let message = encode::deletion(agent);
        let call = |mut request: Request<_>| {
            self.add_metadata(&mut request, within);
            async move { client.delete(request).await }
        };
        decode::deletion_answer(send(message, within, call).await?).map_err(unusable)
    }
}
