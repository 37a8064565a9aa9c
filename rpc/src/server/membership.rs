//! The manager's handlers for `MembershipService`: the calls of gateways, the greetings of units, and presence.

use super::access::{Peer, Requester};
use super::admission::Bound;
use super::run::answered;
use crate::decode::membership as decode;
use crate::encode::membership as encode;
use crate::greeting::Greeter;
use crate::manager::{Manager, unknown_method};
use crate::status::{invalid, refused, status};
use crate::wire::{self, membership_service_server::MembershipService};
use leasehold_model::ExecutorName;
use std::sync::Arc;
use tonic::{Request, Response, Status};

type Answer<T> = Result<Response<T>, Status>;

pub(super) struct Handlers {
    pub api: Arc<dyn Manager>,
    pub greeter: Option<Arc<dyn Greeter>>,
    /// The bound for gateways' heartbeats and reachability reports. It is separate, so that a flood of other calls
    /// cannot block a gateway's heartbeats and make its membership expire.
    pub beats: Arc<Bound>,
    pub calls: Arc<Bound>,
}

#[tonic::async_trait]
impl MembershipService for Handlers {
    async fn join_gateway(&self, request: Request<wire::JoinGatewayRequest>) -> Answer<wire::JoinGatewayResponse> {
        let _slot = self.calls.take().map_err(|refusal| refused(&refusal))?;
        let requester = Requester::of(&request);
        let join = decode::join(request.into_inner()).map_err(invalid)?;
        let subject = format!("{} ({})", join.address, join.gateway);
        answered(requester.audit("join-gateway", subject, self.api.join_gateway(join)).await, encode::joined)
    }

    async fn beat_gateway(&self, request: Request<wire::BeatGatewayRequest>) -> Answer<wire::BeatGatewayResponse> {
        let _slot = self.beats.take().map_err(|refusal| refused(&refusal))?;
        let beat = decode::beat(request.into_inner()).map_err(invalid)?;
        answered(self.api.beat_gateway(beat).await, encode::beat_answer)
    }

    async fn leave_gateway(&self, request: Request<wire::LeaveGatewayRequest>) -> Answer<wire::LeaveGatewayResponse> {
        let _slot = self.calls.take().map_err(|refusal| refused(&refusal))?;
        let requester = Requester::of(&request);
        let member = decode::member(request.into_inner().member).map_err(invalid)?;
        let outcome = requester.audit("leave-gateway", member.gateway, self.api.leave_gateway(member)).await;
        answered(outcome, |()| wire::LeaveGatewayResponse {})
    }

    async fn report_reachability(
        &self,
        request: Request<wire::ReportReachabilityRequest>,
    ) -> Answer<wire::ReportReachabilityResponse> {
        let _slot = self.beats.take().map_err(|refusal| refused(&refusal))?;
        let from = Peer::of(request.extensions()).host();
        let report = crate::decode::reachability::report(request.into_inner(), from).map_err(invalid)?;
        answered(self.api.report_reachability(report).await, crate::encode::reachability::answer)
    }

    // A greeting waits for nothing, so it takes no slot.
    async fn greet_unit(&self, request: Request<wire::GreetUnitRequest>) -> Answer<wire::GreetUnitResponse> {
        let wire::GreetUnitRequest { greeting, padding } = request.into_inner();
        let greeting = decode::greeting(greeting).map_err(invalid)?;
        let greeter =
            self.greeter.as_ref().ok_or_else(|| status(&unknown_method("GreetUnit, outside a unit of `up`")))?;

        let answer = encode::greeting(greeter.greet(greeting));
        Ok(Response::new(wire::GreetUnitResponse { greeting: Some(answer), padding }))
    }

    async fn get_presence(&self, request: Request<wire::GetPresenceRequest>) -> Answer<wire::GetPresenceResponse> {
        let _slot = self.calls.take().map_err(|refusal| refused(&refusal))?;
        let name = ExecutorName::new(request.into_inner().name).map_err(invalid)?;
        answered(self.api.presence(name).await, |it| wire::GetPresenceResponse { presence: Some(encode::presence(it)) })
    }
}
