//! Which of the names that left were replaced by new names, as in a rollout. Nobody waits for those.
//!
//! Each new name replaces one that left at most, so a fleet that has shrunk always misses somebody, until
//! the operator forgets that name.
//!
//! | The new name came | It replaces the one that left |
//! | --- | --- |
//! | after that one's last sign of life | always |
//! | before | if that one was asked to stop and they did not start together, or if the whole fleet has been exchanged |

use super::History;
use super::recorder::{LEASE_LAPSED, RESTARTED, STOPPED, UNFIT};
use crate::ids::ExecutorName;
use crate::state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};

/// The longest time between a departure and the arrival that makes up for it.
const WITHIN_MS: i64 = 15 * 60 * 1000;
/// Names that came within this time started together.
const TOGETHER_MS: i64 = 10_000;

/// How long before the end of its lease an executor is taken to have failed at most, if that leader never heard it.
const UNHEARD_MS: i64 = 10 * 60 * 1000;

/// What is known of one name, in Unix milliseconds.
#[derive(Debug, Clone, Copy, Default)]
struct Stay {
    /// When it was first given shards, or registered.
    came: Option<i64>,
    /// Whether it was there before the history begins.
    is_old: bool,
    /// When it left for good. After a failure, the time of that.
    left: Option<i64>,
    /// When it last took or handed over a shard.
    moved: Option<i64>,
    /// When it last served, if it lost its last shards by a failure.
    failed: Option<i64>,
    /// Whether it has begun to hand its shards over for a stop.
    is_stopping: bool,
    /// Whether the operator has said that it needs no replacement.
    is_forgotten: bool,
}

impl History {
    /// See the module. It reads the whole history.
    pub(crate) fn replaced<'a>(&'a self, state: &'a ClusterState) -> BTreeSet<&'a ExecutorName> {
        let stays = self.stays(state);
        let came = |stay: &Stay| stay.came.filter(|_| !stay.is_old);
        let mut arrivals = BTreeSet::from_iter(stays.iter().filter_map(|(name, it)| Some((came(it)?, Some(*name)))));
        let awaited = stays.iter().filter(|(_, it)| !it.is_forgotten);
        let departures = BTreeSet::from_iter(awaited.filter_map(|(name, it)| Some((it.left?, *name))));
        let oldest_present = state.executors().map(|(_, row)| came(&stays[&row.name])).min().flatten();
        let is_of_old_fleet = |stay: &Stay| came(stay) < oldest_present && oldest_present <= stay.left;
        let old_fleet = Vec::from_iter(stays.values().filter(|stay| is_of_old_fleet(stay)).map(came));
        // The oldest host alone is no fleet, and nor are the first of those that started one by one.
        let is_apart = |at: &Option<i64>| at.map(|at| at.saturating_add(TOGETHER_MS)) <= oldest_present;
        let is_exchanged =
            old_fleet.len() > 1 && (old_fleet.iter().all(is_apart) || old_fleet.iter().all(|at| *at == old_fleet[0]));
        let mut replaced = BTreeSet::new();
        for (left, name) in departures {
            let stay = &stays[name];
            let after_start = |ms| came(stay).map_or(i64::MIN, |came| came.saturating_add(ms));
            let earliest = match oldest_present {
                Some(oldest) if is_exchanged && is_of_old_fleet(stay) => oldest,
                _ if (stay.failed.is_some() && !stay.is_stopping) || (stay.came.is_none() && !stay.is_old) => left,
                _ => after_start(TOGETHER_MS).min(left),
            };
            let earliest = earliest.max(after_start(1)).max(left.saturating_sub(WITHIN_MS));
            let next = arrivals.range((earliest, None)..).next().copied();
            if let Some(arrival) = next.filter(|(at, _)| at.saturating_sub(left) <= WITHIN_MS) {
                arrivals.remove(&arrival);
                replaced.insert(name);
            }
        }
        replaced
    }

    fn stays<'a>(&'a self, state: &'a ClusterState) -> BTreeMap<&'a ExecutorName, Stay> {
        let mut stays = BTreeMap::<_, Stay>::new();
        for entry in self.entries() {
            for transfer in entry.transfers.iter().filter(|it| it.count > 0) {
                if let Some(from) = &transfer.from {
                    let stay = stays.entry(from).or_insert(Stay { is_old: true, ..Stay::default() });
                    let failed = [LEASE_LAPSED, RESTARTED, UNFIT].iter().any(|cause| transfer.cause.starts_with(cause));
                    let last_sign = stay.moved.filter(|_| transfer.cause.starts_with(LEASE_LAPSED));
                    let last_sign =
                        last_sign.map(|at| at.saturating_add(1).max(entry.at_ms.saturating_sub(UNHEARD_MS)));
                    stay.failed = failed.then(|| transfer.since_ms.or(last_sign).unwrap_or(entry.at_ms));
                    stay.moved = if failed { stay.moved } else { Some(entry.at_ms) };
                    stay.is_stopping |= transfer.cause.starts_with(STOPPED);
                }
                if let Some(to) = &transfer.to {
                    let stay = stays.entry(to).or_default();
                    stay.moved = Some(entry.at_ms);
                    (stay.came, stay.failed, stay.is_stopping) = (stay.came.or(Some(entry.at_ms)), None, false);
                }
            }
            for name in &entry.left {
                let stay = stays.entry(name).or_default();
                stay.left = stay.failed.or(Some(entry.at_ms));
                stay.is_forgotten = state.is_forgotten(name, entry.revision);
            }
        }
        for (_, row) in state.executors() {
            let stay = stays.entry(&row.name).or_default();
            // A spare that has come back is not new.
            stay.is_old |= stay.left.take().is_some() && stay.came.is_none();
            stay.came = Some(stay.came.map_or(row.registered_at_ms, |came| came.min(row.registered_at_ms)));
        }
        stays
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Entry, Recorder, Transfer};
    use crate::{Revision, ShardCount};

    /// Each step is a second and a transfer: from whom, to whom, why, and whether the giver leaves.
    fn replaced(steps: &[(&str, &str, &str, bool)], forgotten: &[&str]) -> Vec<String> {
        let name = |name: &str| ExecutorName::new(name).unwrap();
        let entries = steps.iter().zip(1_u32..).map(|(&(from, to, cause, leaves), second)| Entry {
            revision: Revision(second.into()),
            at_ms: i64::from(second) * 1000,
            transfers: vec![Transfer {
                count: 1,
                from: Some(name(from)),
                to: Some(name(to)),
                cause: cause.to_owned(),
                ..Transfer::default()
            }],
            left: Vec::from_iter(leaves.then(|| name(from))),
        });
        let mut recorder = Recorder::default();
        recorder.restore(entries.collect());
        let mut state = ClusterState::empty("test".parse().unwrap(), ShardCount::new(1).unwrap());
        for gone in forgotten {
            assert!(state.forget(&name(gone), Revision(100)).is_ok());
        }
        recorder.history().replaced(&state).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_host_that_is_killed_while_it_stops_is_replaced_by_one_that_came_meanwhile() {
        let after = |cause| replaced(&[("old", "new", cause, false), ("old", "new", LEASE_LAPSED, true)], &[]);
        assert_eq!(after(STOPPED), ["old"]);
        assert!(after("rebalanced").is_empty());
    }

    #[test]
    fn a_forgotten_name_leaves_the_next_new_name_to_a_host_that_failed() {
        let steps = [
            ("failed", "surplus", "rebalanced", false),
            ("surplus", "failed", STOPPED, true),
            ("failed", "new", LEASE_LAPSED, true),
        ];
        assert_eq!(replaced(&steps, &[]), ["surplus"]);
        assert_eq!(replaced(&steps, &["surplus"]), ["failed"]);
    }
}
