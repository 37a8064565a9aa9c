//! Encodes an executor's progress, the leader's advice to it, and the operator's calls about placement.

use crate::wire::{self, steer_placement_request::Action};
use leasehold_model::ShardId;
use leasehold_model::plan::{Evenness, PlannedMoves, Preview, Question};
use leasehold_model::progress::{Advice, Preparation, Progress};
use leasehold_model::status::{HotShard, PinStatus, PlacementStatus};
use leasehold_model::steering::Steer;
use std::collections::BTreeSet;

pub(super) fn shards(shards: &BTreeSet<ShardId>) -> wire::ShardList {
    wire::ShardList { shards: shards.iter().map(|shard| shard.0).collect() }
}

pub(super) fn progress(progress: Progress) -> wire::Progress {
    let (loading_shards, loading_ms) = progress.loading.into_iter().map(|(shard, ms)| (shard.0, ms)).unzip();
    let preparations = progress.preparations.shards.into_iter().map(|(shard, preparation)| wire::Preparation {
        shard: shard.0,
        done: preparation == Preparation::Done,
        failure: if let Preparation::Failed(why) = preparation { Some(why) } else { None },
    });

    wire::Progress {
        number: progress.number,
        loading_shards,
        loading_ms,
        lapsed: progress.lapsed,
        failed: progress.failed,
        failed_ms: progress.failed_ms,
        interrupted: progress.interrupted.as_ref().map(shards),
        stopping: progress.stopping,
        awaits_settling: progress.awaits_settling,
        prepare_slots: progress.preparations.slots,
        prepare_within_ms: progress.preparations.within_ms,
        preparations: preparations.collect(),
        totals: progress.totals,
    }
}

pub(super) fn advice(Advice { prepare, settled, no_taker }: &Advice) -> wire::Advice {
    wire::Advice { prepare: prepare.iter().map(|shard| shard.0).collect(), settled: *settled, no_taker: *no_taker }
}

pub(crate) fn steer(steer: Steer) -> wire::SteerPlacementRequest {
    let action = match steer {
        Steer::Move(shard, to) => Action::Move(wire::ShardMove { shard: shard.0, to: to.into() }),
        Steer::Pin(shard, to, span) => {
            let for_ms = span.map(|span| u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
            Action::Pin(wire::ShardPin { shard: shard.0, to: to.into(), for_ms })
        }
        Steer::Unpin(shard) => Action::Unpin(shard.0),
        Steer::Park(shard) => Action::Park(shard.0),
        Steer::Unpark(shard) => Action::Unpark(shard.0),
        Steer::AcceptTimeline(number) => Action::AcceptTimeline(number),
        Steer::Pause => Action::Paused(true),
        Steer::Resume => Action::Paused(false),
    };
    wire::SteerPlacementRequest { action: Some(action) }
}

pub(crate) fn question(Question { by, draining }: Question) -> wire::PreviewPlacementRequest {
    let (executor, draining) = draining.unzip();
    let by = by.map(|by| by.as_str().to_owned());
    wire::PreviewPlacementRequest { by, executor: executor.map(Into::into), draining: draining.unwrap_or(false) }
}

pub(crate) fn preview(
    Preview { by, has_load, moves, before, after, objections }: Preview,
) -> wire::PreviewPlacementResponse {
    let evenness = |Evenness { fewest_shards, most_shards, busiest_to_mean }| {
        Some(wire::Evenness { fewest_shards, most_shards, busiest_to_mean })
    };
    let moves = moves.into_iter().map(|PlannedMoves { from, to, why, shards }| wire::PlannedMoves {
        owner: from.map(Into::into),
        target: to.into(),
        why,
        shards: shards.into_iter().map(|shard| shard.0).collect(),
    });

    wire::PreviewPlacementResponse {
        by: by.as_str().to_owned(),
        has_load,
        moves: moves.collect(),
        before: evenness(before),
        after: evenness(after),
        objections,
    }
}

pub(super) fn status(
    PlacementStatus { by, paused, planned_moves, pins, hottest }: PlacementStatus,
) -> wire::PlacementStatus {
    let pin = |PinStatus { shard, to, left_ms }| wire::ShardPin { shard: shard.0, to: to.into(), for_ms: left_ms };
    let hot = |HotShard { shard, owner, load_per_min }| wire::HotShard {
        shard: shard.0,
        owner: owner.map(Into::into),
        load_per_min,
    };

    wire::PlacementStatus {
        by: by.as_str().to_owned(),
        paused,
        planned_moves,
        pins: pins.into_iter().map(pin).collect(),
        hottest: hottest.into_iter().map(hot).collect(),
    }
}
