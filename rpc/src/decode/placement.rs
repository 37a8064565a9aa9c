//! Decodes an executor's progress, the leader's advice to it, and the operator's calls about placement.

use super::status::list;
use super::{Decoded, Path, any_shard, millis, required, text};
use crate::wire::{self, steer_placement_request::Action};
use leasehold_model::host_report::MAX_REASON;
use leasehold_model::plan::{Evenness, PlannedMoves, Preview, Question};
use leasehold_model::progress::{Advice, Preparation, Preparations, Progress};
use leasehold_model::status::{HotShard, PinStatus, PlacementStatus};
use leasehold_model::steering::Steer;
use leasehold_model::{ExecutorName, InvalidValue, ShardId};
use std::collections::BTreeSet;
use std::time::Duration;

fn name(field: &str, name: String) -> Decoded<ExecutorName> {
    ExecutorName::new(name).called(field)
}

/// Checks that the list `field` has `wanted` entries, one for each `what`.
fn as_many(field: &str, len: usize, wanted: usize, what: &str) -> Decoded<()> {
    if len == wanted {
        Ok(())
    } else {
        Err(InvalidValue::new(field, format!("{len} entries"), format!("{wanted}, one per {what}")))
    }
}

pub(super) fn shards(field: &str, wire: Vec<u32>) -> Decoded<BTreeSet<ShardId>> {
    Ok(list(field, wire, any_shard)?.into_iter().collect())
}

/// An executor's progress. `claimed` is the number of shards that the executor says it holds, in the same message.
pub(super) fn progress(wire: wire::Progress, claimed: usize) -> Decoded<Progress> {
    as_many("loading_ms", wire.loading_ms.len(), wire.loading_shards.len(), "loading shard")?;
    if !wire.totals.is_empty() {
        as_many("totals", wire.totals.len(), claimed, "claimed shard")?;
    }

    let preparation = |wire: wire::Preparation| {
        let failure = wire.failure.map(|why| text("failure", why, MAX_REASON)).transpose()?;
        let otherwise = if wire.done { Preparation::Done } else { Preparation::Running };
        Ok((any_shard(wire.shard)?, failure.map_or(otherwise, Preparation::Failed)))
    };

    Ok(Progress {
        number: wire.number,
        loading: list("loading_shards", wire.loading_shards, any_shard)?.into_iter().zip(wire.loading_ms).collect(),
        lapsed: wire.lapsed,
        failed: wire.failed,
        failed_ms: wire.failed_ms,
        interrupted: wire.interrupted.map(|it| shards("interrupted", it.shards)).transpose()?,
        stopping: wire.stopping,
        awaits_settling: wire.awaits_settling,
        preparations: Preparations {
            slots: wire.prepare_slots,
            within_ms: wire.prepare_within_ms,
            shards: list("preparations", wire.preparations, preparation)?.into_iter().collect(),
        },
        totals: wire.totals,
    })
}

pub(super) fn advice(wire::Advice { prepare, settled, no_taker }: wire::Advice) -> Decoded<Advice> {
    Ok(Advice { prepare: list("prepare", prepare, any_shard)?.into_iter().collect(), settled, no_taker })
}

pub(crate) fn steer(wire: wire::SteerPlacementRequest) -> Decoded<Steer> {
    Ok(match required("action", wire.action)? {
        Action::Move(it) => Steer::Move(any_shard(it.shard)?, name("to", it.to)?),
        Action::Pin(wire::ShardPin { for_ms: Some(0), .. }) => {
            return Err(InvalidValue::new("for_ms", 0, "1 ms or more, or absent for a pin without an end"));
        }
        Action::Pin(it) => {
            let span = it.for_ms.map(|ms| millis("for_ms", ms)).transpose()?.map(Duration::from_millis);
            Steer::Pin(any_shard(it.shard)?, name("to", it.to)?, span)
        }
        Action::Unpin(shard) => Steer::Unpin(any_shard(shard)?),
        Action::Park(shard) => Steer::Park(any_shard(shard)?),
        Action::Unpark(shard) => Steer::Unpark(any_shard(shard)?),
        Action::AcceptTimeline(number) => Steer::AcceptTimeline(number),
        Action::Paused(true) => Steer::Pause,
        Action::Paused(false) => Steer::Resume,
    })
}

pub(crate) fn question(wire: wire::PreviewPlacementRequest) -> Decoded<Question> {
    let executor = wire.executor.map(|it| name("executor", it)).transpose()?;
    Ok(Question { by: wire.by.map(|by| by.parse()).transpose()?, draining: executor.map(|name| (name, wire.draining)) })
}

pub(crate) fn preview(wire: wire::PreviewPlacementResponse) -> Decoded<Preview> {
    let evenness = |field, wire| {
        let wire::Evenness { fewest_shards, most_shards, busiest_to_mean } = required(field, wire)?;
        Ok(Evenness { fewest_shards, most_shards, busiest_to_mean })
    };
    let moves = |wire: wire::PlannedMoves| {
        let from = wire.owner.map(|it| name("owner", it)).transpose()?;
        let to = name("target", wire.target)?;
        Ok(PlannedMoves { from, to, why: wire.why, shards: list("shards", wire.shards, any_shard)? })
    };

    Ok(Preview {
        by: wire.by.parse()?,
        has_load: wire.has_load,
        moves: list("moves", wire.moves, moves)?,
        before: evenness("before", wire.before)?,
        after: evenness("after", wire.after)?,
        objections: list("objections", wire.objections, Ok)?,
    })
}

pub(super) fn status(wire: wire::PlacementStatus) -> Decoded<PlacementStatus> {
    let pin =
        |it: wire::ShardPin| Ok(PinStatus { shard: any_shard(it.shard)?, to: name("to", it.to)?, left_ms: it.for_ms });
    let hot = |wire: wire::HotShard| {
        let owner = wire.owner.map(|it| name("owner", it)).transpose()?;
        Ok(HotShard { shard: any_shard(wire.shard)?, owner, load_per_min: wire.load_per_min })
    };

    Ok(PlacementStatus {
        by: wire.by.parse()?,
        paused: wire.paused,
        planned_moves: wire.planned_moves,
        pins: list("pins", wire.pins, pin)?,
        hottest: list("hottest", wire.hottest, hot)?,
    })
}
