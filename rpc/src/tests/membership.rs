//! Membership on the wire.

use super::samples;
use crate::decode::membership as decode;
use crate::encode::membership as encode;
use crate::wire;
use leasehold_model::membership::{
    Beat, Gateway, GatewayId, GatewayStatus, Join, MAX_NOTICES, Member, Members, Notice, Routing, TunnelNumber,
    TunnelRecord, TunnelState,
};
use leasehold_model::message::LeaseKey;
use leasehold_model::{ExecutorId, LeaseKeyHash, Revision, Ttl};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

const GATEWAY: GatewayId = GatewayId::from_u128(7);

pub(super) fn join() -> Join {
    let (cluster, address) = (Some(samples::table().cluster), samples::owner().address);
    Join { cluster, gateway: GATEWAY, address, key: LeaseKey([1; 32]), peer_hash: LeaseKeyHash([2; 32]) }
}

pub(super) fn beat() -> Beat {
    let notice =
        Notice { executor: samples::owner().executor, number: TunnelNumber(3), secret: LeaseKey([4; 32]), ended: true };
    Beat {
        member: Member { gateway: GATEWAY, membership: Revision(5), key: join().key },
        leaving: true,
        notices: vec![notice],
    }
}

#[test]
fn members_and_presence_survive_the_wire_at_under_120_bytes_a_tunnel() {
    let (Join { address, peer_hash, .. }, key_hash) = (join(), LeaseKeyHash([3; 32]));
    let (mut members, liveness) = (Members::default(), Ttl::from_ms(9).unwrap());
    let row =
        Gateway { address: address.clone(), membership: Revision(5), key_hash, peer_hash, liveness, leaving: true };
    members.gateways.insert(GATEWAY, row);
    let departed = |since_ms, ended| TunnelState::Departed { since_ms, ended };
    let states = [TunnelState::Awaited, TunnelState::Held(GATEWAY), departed(1, true), departed(900, false)];
    for (n, state) in (1..=10_000).zip(states.into_iter().cycle()) {
        let (name, address) = (format!("e{n}").parse().unwrap(), Some(address.clone()));
        let record = TunnelRecord { name, secret_hash: key_hash, number: TunnelNumber(n), state, address };
        members.tunnels.insert(ExecutorId::from_u128(n.into()), record);
    }
    let (table, members) = (Arc::new(samples::table()), Arc::new(members));
    let routing = Routing {
        table,
        members,
        parked: Arc::new([leasehold_model::ShardId(1)].into()),
        reconnect_grace: Duration::from_millis(500),
        sent_at_ms: 1000,
    };
    let sent = encode::routing(&routing).unwrap();
    assert!(sent.encoded_len() < 1_200_000, "{}", sent.encoded_len());
    assert!(decode::routing(Some(sent)).unwrap() == routing);

    let mut report = samples::status();
    report.gateways.push(GatewayStatus { id: GATEWAY, address, tunnels: 2, lease_remaining_ms: 8, leaving: true });
    report.presence.extend((0..5).map(|n| routing.presence(format!("e{n}").parse().unwrap(), Duration::ZERO)));
    assert_eq!(crate::decode::status(crate::encode::status(report.clone())), Ok(report));
}

#[test]
fn a_bad_beat_is_refused_by_field() {
    let field = |spoil: fn(&mut wire::BeatGatewayRequest)| {
        let mut sent = encode::beat(&beat());
        spoil(&mut sent);
        decode::beat(sent).unwrap_err().field
    };
    assert_eq!(field(|it| it.member = None), "member");
    assert_eq!(field(|it| it.notices[0].number = 0), "notices[0].number");
    assert_eq!(field(|it| it.notices[0].secret.clear()), "notices[0].secret");
    assert_eq!(field(|it| it.notices = vec![it.notices[0].clone(); MAX_NOTICES + 1]), "notices");
}
