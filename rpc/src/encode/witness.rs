//! Encodes the calls to witnesses, their answers, and the settings of witnessing that a grant carries.

use crate::wire;
use leasehold_model::LeaseKeyHash;
use leasehold_model::timeline::Timeline;
use leasehold_model::witness::{ExtensionAnswer, ExtensionRequest, Poll, PollAnswer, Silence, Witnessing};
use std::time::Duration;

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn witnessing(witnessing: &Witnessing) -> wire::Witnessing {
    match witnessing {
        Witnessing::Off => wire::Witnessing::default(),
        Witnessing::On(terms) => wire::Witnessing {
            managers: terms.managers.addresses().iter().map(ToString::to_string).collect(),
            ride_through_ms: terms.ride_through.as_ms(),
        },
    }
}

pub(super) const fn timeline(Timeline { server, era, epoch_base, is_binding }: Timeline) -> wire::Timeline {
    wire::Timeline {
        system: server.system,
        number: server.number,
        era,
        epoch_base: epoch_base.get(),
        binding: is_binding,
    }
}

fn hashes<'a>(hashes: impl IntoIterator<Item = &'a LeaseKeyHash>) -> Vec<Vec<u8>> {
    hashes.into_iter().map(|hash| hash.0.to_vec()).collect()
}

pub(crate) fn extension_request(request: ExtensionRequest) -> wire::ExtendLeaseRequest {
    wire::ExtendLeaseRequest {
        witness: request.witness.into(),
        lease_key: request.lease_key.0.to_vec(),
        lease_ms: request.lease.as_ms(),
        ride_through_left_ms: millis(request.ride_through_left),
        timeline: request.timeline.map(timeline),
        serving: Some(wire::ServedShards { shards: request.serving.iter().map(|it| it.0).collect() }),
    }
}

pub(crate) const fn extension_answer(answer: ExtensionAnswer) -> wire::ExtendLeaseResponse {
    wire::ExtendLeaseResponse { extended: answer.extended, has_leader: answer.has_leader }
}

pub(crate) fn poll(poll: Poll) -> wire::PollWitnessRequest {
    wire::PollWitnessRequest {
        witness: poll.witness.into(),
        executors: hashes(&poll.executors),
        refuse: hashes(&poll.refuse),
        refuse_for_ms: poll.refuse_for.as_ms(),
        timeline: poll.timeline.map(timeline),
        known: poll.known.map(|known| wire::KnownExecutors { executors: hashes(&*known) }),
    }
}

pub(crate) fn poll_answer(answer: PollAnswer) -> wire::PollWitnessResponse {
    let silence = |Silence { span, after_extension }| wire::Silence { span_ms: millis(span), after_extension };
    wire::PollWitnessResponse {
        silences: answer.silences.into_iter().map(silence).collect(),
        is_standby: answer.is_standby,
        timelines: answer.timelines.into_iter().map(timeline).collect(),
        remembers_for_ms: Some(millis(answer.remembers_for)),
        silence_towards_unknown_ms: answer.silence_towards_unknown.map(millis),
    }
}
