//! Decodes the messages about gateways and tunnels, and the greetings between units.

use super::status::list;
use super::{Decoded, Path, at_most, bytes32, committed, executor_id, millis, required, text};
use crate::wire::{self, PresenceState, tunnel_record::State};
use leasehold_model::contact::Greeting;
use leasehold_model::membership::{
    Beat, BeatAnswer, Gateway, GatewayId, GatewayStatus, Join, Joined, MAX_NOTICES, Member, Members, Notice, Presence,
    PresenceReport, Routing, SecretHash, TunnelNumber, TunnelRecord, TunnelState,
};
use leasehold_model::message::LeaseKey;
use leasehold_model::{Address, ClusterName, ExecutorId, ExecutorName, LeaseKeyHash, Ttl};
use std::sync::Arc;
use std::time::Duration;

pub(super) fn gateway_id(bytes: &[u8]) -> Decoded<GatewayId> {
    GatewayId::from_slice("gateway_id", bytes)
}

pub(super) fn hash(field: &str, bytes: &[u8]) -> Decoded<SecretHash> {
    bytes32(field, bytes).map(LeaseKeyHash)
}

fn heartbeat(ms: u64) -> Decoded<Duration> {
    Ttl::from_ms(ms).map(Ttl::as_duration).called("heartbeat_ms")
}

pub(crate) fn join(wire: wire::JoinGatewayRequest) -> Decoded<Join> {
    Ok(Join {
        cluster: wire.cluster.map(ClusterName::new).transpose()?,
        gateway: gateway_id(&wire.gateway_id)?,
        address: Address::new(wire.address)?,
        key: LeaseKey(bytes32("key", &wire.key)?),
        peer_hash: hash("peer_hash", &wire.peer_hash)?,
    })
}

pub(crate) fn joined(wire: wire::JoinGatewayResponse) -> Decoded<Joined> {
    Ok(Joined {
        membership: committed(wire.membership).called("membership")?,
        heartbeat: heartbeat(wire.heartbeat_ms)?,
    })
}

pub(crate) fn member(wire: Option<wire::GatewayMember>) -> Decoded<Member> {
    let wire = required("member", wire)?;
    Ok(Member {
        gateway: gateway_id(&wire.gateway_id).within("member")?,
        membership: committed(wire.membership).called("member.membership")?,
        key: LeaseKey(bytes32("member.key", &wire.key)?),
    })
}

pub(crate) fn beat(wire: wire::BeatGatewayRequest) -> Decoded<Beat> {
    at_most("notices", wire.notices.len(), MAX_NOTICES)?;

    let notices = list("notices", wire.notices, |wire| {
        Ok(Notice {
            executor: executor_id(&wire.executor_id)?,
            // Tunnel numbers have the range of committed revisions.
            number: TunnelNumber(committed(wire.number).called("number")?.0),
            secret: LeaseKey(bytes32("secret", &wire.secret)?),
            ended: wire.ended,
        })
    })?;
    Ok(Beat { member: member(wire.member)?, leaving: wire.leaving, notices })
}

pub(crate) fn beat_answer(wire: wire::BeatGatewayResponse) -> Decoded<BeatAnswer> {
    let unknown = list("unknown", wire.unknown, |id| executor_id(&id))?;
    Ok(BeatAnswer { unknown, revision: committed(wire.revision)?, heartbeat: heartbeat(wire.heartbeat_ms)? })
}

pub(crate) fn presence_answer(wire: wire::GetPresenceResponse) -> Decoded<PresenceReport> {
    presence(required("presence", wire.presence)?).within("presence")
}

pub(crate) fn greeting(wire: Option<wire::UnitGreeting>) -> Decoded<Greeting> {
    const MAX_ID: usize = 64;
    const MAX_PROBLEM: usize = 2048;
    let wire::UnitGreeting { sender, receiver, open_copies, database_used_ms, problem } = required("greeting", wire)?;
    Ok(Greeting {
        from: text("sender", sender, MAX_ID)?.into(),
        to: text("receiver", receiver, MAX_ID)?.into(),
        open_copies,
        database_used_ms,
        problem: problem.map(|it| text("problem", it, MAX_PROBLEM)).transpose()?,
    })
}

pub(crate) fn presence(wire: wire::Presence) -> Decoded<PresenceReport> {
    let since_ms = wire.since_ms;
    let for_ms = millis("for_ms", wire.for_ms)?;
    let presence = match wire.state() {
        PresenceState::Present => {
            Presence::Present { gateway: gateway_id(&wire.gateway_id)?, by: Address::new(wire.by).called("by")? }
        }
        PresenceState::Reconnecting => Presence::Reconnecting { since_ms, for_ms },
        PresenceState::Gone => Presence::Gone { since_ms, for_ms },
        PresenceState::Unspecified => Presence::Unknown,
    };
    let executor = wire.executor_id.as_deref().map(executor_id).transpose()?;
    Ok(PresenceReport { name: ExecutorName::new(wire.name)?, executor, presence })
}

/// A routing table with its gateways, its tunnel records and its parked shards.
pub(crate) fn routing(mut table: Option<wire::RoutingTable>) -> Decoded<Routing> {
    let wire = table.as_mut().and_then(|table| table.members.take()).unwrap_or_default();
    let mut members = Members::default();
    for (id, row) in list("table.members.gateways", wire.gateways, gateway)? {
        members.gateways.insert(id, row);
    }

    // Executors that have left keep their records for a while, so `MAX_LIST` does not apply. The
    // message's size bounds them.
    for (at, wire) in wire.tunnels.into_iter().enumerate() {
        let (id, record) = record(wire).map_err(|invalid| invalid.within(&format!("table.members.tunnels[{at}]")))?;
        members.tunnels.insert(id, record);
    }

    let parked = table.as_mut().map(|table| std::mem::take(&mut table.parked)).unwrap_or_default();
    Ok(Routing {
        parked: Arc::new(super::placement::shards("table.parked", parked)?),
        table: Arc::new(super::routing_table(table)?),
        members: Arc::new(members),
        reconnect_grace: Duration::from_millis(wire.reconnect_grace_ms),
        sent_at_ms: wire.sent_at_ms,
    })
}

pub(super) fn gateway(wire: wire::Gateway) -> Decoded<(GatewayId, Gateway)> {
    let row = Gateway {
        address: Address::new(wire.address)?,
        membership: committed(wire.membership).called("membership")?,
        key_hash: hash("key_hash", &wire.key_hash)?,
        peer_hash: hash("peer_hash", &wire.peer_hash)?,
        liveness: Ttl::from_ms(wire.liveness_ms).called("liveness_ms")?,
        leaving: wire.leaving,
    };
    Ok((gateway_id(&wire.gateway_id)?, row))
}

pub(super) fn record(wire: wire::TunnelRecord) -> Decoded<(ExecutorId, TunnelRecord)> {
    let record = TunnelRecord {
        name: ExecutorName::new(wire.name)?,
        secret_hash: hash("secret_hash", &wire.secret_hash)?,
        number: TunnelNumber::new(wire.number).called("number")?,
        state: match wire.state {
            None => TunnelState::Awaited,
            Some(State::GatewayId(id)) => TunnelState::Held(gateway_id(&id)?),
            Some(State::EndedAtMs(since_ms)) => TunnelState::Departed { since_ms, ended: true },
            Some(State::ClearedAtMs(since_ms)) => TunnelState::Departed { since_ms, ended: false },
        },
        address: wire.address.map(Address::new).transpose()?,
    };
    Ok((executor_id(&wire.executor_id)?, record))
}

pub(super) fn gateway_status(wire: wire::GatewayStatus) -> Decoded<GatewayStatus> {
    Ok(GatewayStatus {
        id: gateway_id(&wire.gateway_id)?,
        address: Address::new(wire.address)?,
        tunnels: wire.tunnels,
        lease_remaining_ms: millis("lease_remaining_ms", wire.lease_remaining_ms)?,
        leaving: wire.leaving,
    })
}
