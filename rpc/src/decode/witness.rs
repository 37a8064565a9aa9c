//! Decodes the calls to witnesses, their answers, and the settings of witnessing that a grant carries.

use super::{Decoded, Path, any_shard, at_most, bytes32, required};
use crate::wire;
use leasehold_model::message::LeaseKey;
use leasehold_model::timeline::{ServerTimeline, Timeline};
use leasehold_model::witness::{
    ExtensionAnswer, ExtensionRequest, List, MAX_POLLED, MAX_SYSTEMS, Poll, PollAnswer, Silence, Terms, Witnessing,
};
use leasehold_model::{Address, LeaseKeyHash, ShardCount, ShardEpoch, ShardId, Ttl};
use std::sync::Arc;
use std::time::Duration;

/// The settings of witnessing in a grant. `lease` is the grant's length, which is also the length of each extension.
pub(super) fn witnessing(wire: Option<wire::Witnessing>, lease: Ttl) -> Decoded<Witnessing> {
    let wire = required("witnessing", wire)?;
    if wire.managers.is_empty() {
        return Ok(Witnessing::Off);
    }

    let addresses = wire.managers.into_iter().map(Address::new).collect::<Decoded<Vec<_>>>().called("managers")?;
    let ride_through = Ttl::from_ms(wire.ride_through_ms).called("ride_through_ms")?;
    Ok(Witnessing::On(Terms { managers: List::try_from(addresses)?, lease, ride_through }))
}

fn timeline(wire::Timeline { system, number, era, epoch_base, binding }: wire::Timeline) -> Decoded<Timeline> {
    let epoch_base = ShardEpoch::new(epoch_base).called("epoch_base")?;
    Ok(Timeline { server: ServerTimeline { system, number }, era, epoch_base, is_binding: binding })
}

pub(super) fn optional_timeline(wire: Option<wire::Timeline>) -> Decoded<Option<Timeline>> {
    wire.map(timeline).transpose().within("timeline")
}

fn served_shards(wire::ServedShards { shards }: wire::ServedShards) -> Decoded<Vec<ShardId>> {
    at_most("shards", shards.len(), ShardCount::MAX as usize)?;
    shards.into_iter().map(any_shard).collect()
}

pub(crate) fn extension_request(wire: wire::ExtendLeaseRequest) -> Decoded<ExtensionRequest> {
    Ok(ExtensionRequest {
        witness: Address::new(wire.witness).called("witness")?,
        lease_key: LeaseKey::from_slice(&wire.lease_key)?,
        lease: Ttl::from_ms(wire.lease_ms).called("lease_ms")?,
        ride_through_left: Duration::from_millis(wire.ride_through_left_ms),
        timeline: optional_timeline(wire.timeline)?,
        serving: served_shards(required("serving", wire.serving)?).within("serving")?,
    })
}

pub(crate) const fn extension_answer(wire: wire::ExtendLeaseResponse) -> ExtensionAnswer {
    ExtensionAnswer { extended: wire.extended, has_leader: wire.has_leader }
}

fn key_hashes(field: &str, hashes: &[Vec<u8>]) -> Decoded<Vec<LeaseKeyHash>> {
    at_most(field, hashes.len(), MAX_POLLED)?;
    hashes.iter().map(|hash| bytes32(field, hash).map(LeaseKeyHash)).collect()
}

pub(crate) fn poll(wire: wire::PollWitnessRequest) -> Decoded<Poll> {
    let known = wire.known.map(|known| key_hashes("known", &known.executors)).transpose()?;
    Ok(Poll {
        witness: Address::new(wire.witness).called("witness")?,
        executors: key_hashes("executors", &wire.executors)?,
        refuse: key_hashes("refuse", &wire.refuse)?,
        refuse_for: Ttl::from_ms(wire.refuse_for_ms).called("refuse_for_ms")?,
        timeline: optional_timeline(wire.timeline)?,
        known: known.map(|known| Arc::new(known.into_iter().collect())),
    })
}

pub(crate) fn poll_answer(wire: wire::PollWitnessResponse) -> Decoded<PollAnswer> {
    let silence =
        |wire::Silence { span_ms, after_extension }| Silence { span: Duration::from_millis(span_ms), after_extension };
    at_most("timelines", wire.timelines.len(), MAX_SYSTEMS)?;
    Ok(PollAnswer {
        silences: wire.silences.into_iter().map(silence).collect(),
        is_standby: wire.is_standby,
        timelines: wire.timelines.into_iter().map(timeline).collect::<Decoded<_>>().within("timelines")?,
        remembers_for: Duration::from_millis(required("remembers_for_ms", wire.remembers_for_ms)?),
        silence_towards_unknown: wire.silence_towards_unknown_ms.map(Duration::from_millis),
    })
}
