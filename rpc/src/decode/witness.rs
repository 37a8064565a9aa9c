//! What is said to witnesses, and about them.

use super::{Decoded, Path, at_most, bytes32};
use crate::wire;
use leasehold_model::message::LeaseKey;
use leasehold_model::witness::{
    ExtensionAnswer, ExtensionRequest, List, MAX_POLLED, Poll, PollAnswer, Silence, Terms, Witnessing,
};
use leasehold_model::{Address, LeaseKeyHash, Ttl};
use std::time::Duration;

/// An extension is as long as the grant: `lease`.
pub(super) fn witnessing(wire: Option<wire::Witnessing>, lease: Ttl) -> Decoded<Witnessing> {
    let Some(wire) = wire else { return Ok(Witnessing::Unsupported) };
    if wire.managers.is_empty() {
        return Ok(Witnessing::Off);
    }
    let addresses = wire.managers.into_iter().map(Address::new).collect::<Decoded<Vec<_>>>().called("managers")?;
    let ride_through = Ttl::from_ms(wire.ride_through_ms).called("ride_through_ms")?;
    Ok(Witnessing::On(Terms { managers: List::try_from(addresses)?, lease, ride_through }))
}

pub(crate) fn extension_request(wire: wire::ExtendLeaseRequest) -> Decoded<ExtensionRequest> {
    Ok(ExtensionRequest {
        witness: Address::new(wire.witness).called("witness")?,
        lease_key: LeaseKey::from_slice(&wire.lease_key)?,
        lease: Ttl::from_ms(wire.lease_ms).called("lease_ms")?,
        ride_through_left: Duration::from_millis(wire.ride_through_left_ms),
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
    Ok(Poll {
        witness: Address::new(wire.witness).called("witness")?,
        executors: key_hashes("executors", &wire.executors)?,
        refuse: key_hashes("refuse", &wire.refuse)?,
        refuse_for: Ttl::from_ms(wire.refuse_for_ms).called("refuse_for_ms")?,
    })
}

pub(crate) fn poll_answer(wire: wire::PollWitnessResponse) -> PollAnswer {
    let silence =
        |wire::Silence { span_ms, after_extension }| Silence { span: Duration::from_millis(span_ms), after_extension };
    PollAnswer { silences: wire.silences.into_iter().map(silence).collect(), is_standby: wire.is_standby }
}
