//! The `Leader`'s messages from gateways, and its log of their tunnels.

use super::{DoneReply, Leader, ReplyTo};
use crate::lease_key::key_hash;
use actix::prelude::*;
use leasehold_model::Address;
use leasehold_model::error::CallError;
use leasehold_model::leader::{Event, GatewayCall};
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, Members, Notice};
use leasehold_model::reachability::{Report, ReportAnswer};
use tokio::sync::oneshot;

pub(super) type Answer<T> = oneshot::Sender<Result<T, CallError>>;

/// A gateway joins.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct JoinGateway(pub Join, pub Answer<Joined>);

/// A gateway sends its heartbeat.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct BeatGateway(pub Beat, pub Answer<BeatAnswer>);

/// A gateway leaves.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct LeaveGateway(pub Member, pub DoneReply);

/// A gateway says which hosts it reaches.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ReportReachability(pub Report, pub Answer<ReportAnswer>);

impl Handler<JoinGateway> for Leader {
    type Result = ();
    fn handle(&mut self, JoinGateway(join, reply): JoinGateway, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Join(reply));
        let key_hash = key_hash(&join.key);
        self.step(Event::Gateway(request, GatewayCall::Join(join), key_hash), ctx);
    }
}

impl Handler<BeatGateway> for Leader {
    type Result = ();
    fn handle(&mut self, BeatGateway(Beat { member, leaving, notices }, reply): BeatGateway, ctx: &mut Self::Context) {
        let hashed =
            |Notice { executor, number, secret, ended }| Notice { executor, number, secret: key_hash(&secret), ended };
        let notices = notices.into_iter().map(hashed).collect();
        let from = (member.gateway, member.membership);

        self.prove_gateway(member.gateway);
        let request = self.request(ReplyTo::Beat(reply));
        self.step(Event::Gateway(request, GatewayCall::Beat { from, leaving, notices }, key_hash(&member.key)), ctx);
    }
}

impl Handler<LeaveGateway> for Leader {
    type Result = ();
    fn handle(&mut self, LeaveGateway(member, reply): LeaveGateway, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Done(reply));
        let call = GatewayCall::Leave((member.gateway, member.membership));
        self.step(Event::Gateway(request, call, key_hash(&member.key)), ctx);
    }
}

impl Handler<ReportReachability> for Leader {
    type Result = ();
    fn handle(&mut self, ReportReachability(report, reply): ReportReachability, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Reachability(reply));
        self.step(Event::Reachability(request, report), ctx);
    }
}

/// Logs each executor whose tunnel has moved to another gateway, or to none.
pub(super) fn log_tunnels(before: &Members, after: &Members) {
    for (executor, before, after) in after.tunnels.changes_since(&before.tunnels) {
        if let Some(record) = after.filter(|it| it.holder() != before.and_then(|it| it.holder())) {
            let gateway = record.holder().and(record.address.as_ref()).map_or("none", Address::as_str);
            tracing::info!(%executor, name = %record.name, tunnel = record.number.0, gateway, "an executor's gateway changed");
        }
    }
}
