//! Encodes the messages about gateways and tunnels, and the greetings between units.

use crate::wire::{self, PresenceState, tunnel_record::State};
use leasehold_model::ExecutorId;
use leasehold_model::contact::Greeting;
use leasehold_model::membership::{
    Beat, BeatAnswer, Gateway, GatewayId, GatewayStatus, Join, Joined, Member, Presence, PresenceReport, Routing,
    TunnelRecord, TunnelState,
};
use std::time::Duration;

pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn join(join: Join) -> wire::JoinGatewayRequest {
    wire::JoinGatewayRequest {
        cluster: join.cluster.map(String::from),
        gateway_id: join.gateway.as_bytes().to_vec(),
        address: join.address.into(),
        key: join.key.0.to_vec(),
        peer_hash: join.peer_hash.0.to_vec(),
    }
}

pub(crate) fn joined(joined: Joined) -> wire::JoinGatewayResponse {
    wire::JoinGatewayResponse { membership: joined.membership.0, heartbeat_ms: millis(joined.heartbeat) }
}

pub(crate) fn member(Member { gateway, membership, key }: &Member) -> wire::GatewayMember {
    wire::GatewayMember { gateway_id: gateway.as_bytes().to_vec(), membership: membership.0, key: key.0.to_vec() }
}

pub(crate) fn beat(beat: &Beat) -> wire::BeatGatewayRequest {
    let notices = beat.notices.iter().map(|notice| wire::TunnelNotice {
        executor_id: notice.executor.as_bytes().to_vec(),
        number: notice.number.0,
        secret: notice.secret.0.to_vec(),
        ended: notice.ended,
    });
    wire::BeatGatewayRequest { member: Some(member(&beat.member)), leaving: beat.leaving, notices: notices.collect() }
}

pub(crate) fn beat_answer(answer: BeatAnswer) -> wire::BeatGatewayResponse {
    let unknown = answer.unknown.into_iter().map(|id| id.as_bytes().to_vec()).collect();
    wire::BeatGatewayResponse { unknown, revision: answer.revision.0, heartbeat_ms: millis(answer.heartbeat) }
}

pub(crate) fn greeting(Greeting { from, to, open_copies, database_used_ms, problem }: Greeting) -> wire::UnitGreeting {
    wire::UnitGreeting { sender: from.to_string(), receiver: to.to_string(), open_copies, database_used_ms, problem }
}

pub(crate) fn presence(report: PresenceReport) -> wire::Presence {
    let executor_id = report.executor.map(|id| id.as_bytes().to_vec());
    let unknown = wire::Presence { name: report.name.into(), executor_id, ..Default::default() };
    match report.presence {
        Presence::Present { gateway, by } => {
            let gateway_id = gateway.as_bytes().to_vec();
            wire::Presence { state: PresenceState::Present.into(), gateway_id, by: by.into(), ..unknown }
        }
        Presence::Reconnecting { since_ms, for_ms } => {
            wire::Presence { state: PresenceState::Reconnecting.into(), since_ms, for_ms, ..unknown }
        }
        Presence::Gone { since_ms, for_ms } => {
            wire::Presence { state: PresenceState::Gone.into(), since_ms, for_ms, ..unknown }
        }
        Presence::Unknown => unknown,
    }
}

/// A routing table with its gateways, its tunnel records and its parked shards. If it has none of these, the message is
/// the same as for a plain table.
pub(crate) fn routing(routing: &Routing) -> Option<wire::RoutingTable> {
    let members = (!routing.members.is_empty()).then(|| wire::Members {
        gateways: routing.members.gateways.iter().map(|(id, it)| gateway(id, it)).collect(),
        tunnels: routing.members.tunnels.iter().map(|(id, it)| record(id, it)).collect(),
        reconnect_grace_ms: millis(routing.reconnect_grace),
        sent_at_ms: routing.sent_at_ms,
    });
    Some(wire::RoutingTable {
        members,
        parked: super::placement::shards(&routing.parked).shards,
        ..super::routing_table(&routing.table)?
    })
}

pub(super) fn gateway(id: &GatewayId, row: &Gateway) -> wire::Gateway {
    wire::Gateway {
        gateway_id: id.as_bytes().to_vec(),
        address: row.address.to_string(),
        membership: row.membership.0,
        key_hash: row.key_hash.0.to_vec(),
        peer_hash: row.peer_hash.0.to_vec(),
        liveness_ms: row.liveness.as_ms(),
        leaving: row.leaving,
    }
}

pub(super) fn record(id: &ExecutorId, record: &TunnelRecord) -> wire::TunnelRecord {
    wire::TunnelRecord {
        executor_id: id.as_bytes().to_vec(),
        name: record.name.as_str().to_owned(),
        secret_hash: record.secret_hash.0.to_vec(),
        number: record.number.0,
        address: record.address.clone().map(String::from),
        state: match record.state {
            TunnelState::Awaited => None,
            TunnelState::Held(gateway) => Some(State::GatewayId(gateway.as_bytes().to_vec())),
            TunnelState::Departed { since_ms, ended: true } => Some(State::EndedAtMs(since_ms)),
            TunnelState::Departed { since_ms, ended: false } => Some(State::ClearedAtMs(since_ms)),
        },
    }
}

pub(super) fn gateway_status(status: GatewayStatus) -> wire::GatewayStatus {
    let GatewayStatus { id, address, tunnels, lease_remaining_ms, leaving } = status;
    wire::GatewayStatus {
        gateway_id: id.as_bytes().to_vec(),
        address: address.into(),
        tunnels,
        lease_remaining_ms,
        leaving,
    }
}
