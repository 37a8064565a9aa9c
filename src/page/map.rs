//! Encodes the data from which the page draws its map of the shards.
//!
//! To stay small with 65,536 shards, consecutive shards with equal values are joined into one *run*.

use leasehold_model::leader::View;
use leasehold_model::state::ClusterState;
use leasehold_model::{ExecutorId, ShardId};
use serde::Serialize;
use std::collections::HashMap;

#[derive(Serialize)]
pub(super) struct Owners {
    owners: Vec<ExecutorId>,
    /// For each run: its length, its route and its epoch. Route 0 means no owner, `2i + 1` means that `owners[i]` owns
    /// the shards, and `2i + 2` that it is releasing them.
    runs: Vec<(usize, usize, u64)>,
}

pub(super) fn owners(state: &ClusterState) -> Owners {
    let owners: Vec<_> = state.executors().map(|(id, _)| id).collect();
    let index: HashMap<_, usize> = owners.iter().zip(0..).collect();
    let rows: Vec<_> = state.shards().map(|(_, row)| row).collect();
    let runs = rows.chunk_by(|one, next| one == next).map(|run| {
        let row = &run[0];
        let releasing = usize::from(row.state.owner().is_none());
        let route = row.state.executor().map_or(0, |id| 2 * index[&id] + 1 + releasing);
        (run.len(), route, row.epoch.get())
    });
    Owners { runs: runs.collect(), owners }
}

/// The states of shards that can change without a commit to the store.
#[derive(Serialize)]
pub(super) struct Moving {
    /// The first and the last shard of each run of loading shards.
    loading: Vec<(ShardId, ShardId)>,
    /// Each shard with its next owner.
    preparing: Vec<(ShardId, ExecutorId)>,
    parked: Vec<ShardId>,
    bad: Vec<ShardId>,
}

pub(super) fn moving(view: &View) -> Moving {
    let mut loading: Vec<_> = view.loading_shards().collect();
    loading.sort();
    let runs = loading.chunk_by(|one, next| one.0 + 1 == next.0).map(|run| (run[0], run[run.len() - 1]));
    Moving {
        loading: runs.collect(),
        preparing: view.preparing_shards().collect(),
        parked: view.parked_shards().collect(),
        bad: view.bad_shards().collect(),
    }
}

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Load {
    /// The map colours each shard by its load, in shades named by letters. These are the upper bounds of the shades `b`
    /// to `f`, in load per minute. Shade `g` is any higher load, and `a` an unknown one.
    bounds: [u64; 5],
    /// The shades of all shards, run-length encoded. A length of 1 is left out, so `c12ac3` means twelve shards of
    /// shade `c`, one of `a`, and three of `c`.
    shades: String,
}

/// Encodes the load of each shard. `None` if no load is known. The bounds are multiples of the mean, so evenly loaded
/// shards all get the same shade.
pub(super) fn load(loads: &[Option<u64>]) -> Option<Load> {
    let known = || loads.iter().flatten();
    let sum = known().fold(0_u64, |sum, load| sum.saturating_add(*load));
    let mean = sum.checked_div(known().count() as u64)?.max(2);
    let bounds = [0, mean / 2, mean.saturating_mul(2), mean.saturating_mul(4), mean.saturating_mul(16)];
    let shade = |load: &Option<u64>| load.map_or(b'a', |load| b"bcdefg"[bounds.partition_point(|most| *most < load)]);

    let mut shades = String::new();
    for run in loads.iter().map(shade).collect::<Vec<_>>().chunk_by(|one, next| one == next) {
        shades.push(char::from(run[0]));
        if run.len() > 1 {
            shades.push_str(&run.len().to_string());
        }
    }
    Some(Load { bounds, shades })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_load_is_not_zero_and_does_not_lower_the_mean() {
        let loads = [None, None, Some(0), Some(0), Some(50), Some(51), Some(399)];
        assert_eq!(load(&loads), Some(Load { bounds: [0, 50, 200, 400, 1600], shades: "a2b2cde".to_owned() }));
        assert_eq!((load(&[]), load(&[None])), (None, None));
    }

    #[test]
    fn a_shard_takes_one_byte_at_most() {
        let shades = |of: fn(u64) -> u64| load(&(0..65_536).map(|at| Some(of(at))).collect::<Vec<_>>()).unwrap().shades;
        assert_eq!(shades(|at| 90 + at % 20), "d65536");
        assert_eq!(shades(|at| at % 2 * u64::MAX).len(), 65_536);
    }
}
