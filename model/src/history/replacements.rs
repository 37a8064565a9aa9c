//! Finds the executors that left and were replaced under new names, as in a rollout. They are not reported as missing.
//!
//! Departures are matched with arrivals. Each new name replaces at most one name that left. So if the fleet has shrunk,
//! some name stays missing until the operator runs `forget` for it.
//!
//! - A new name can always replace an executor whose last sign of life was before the new name arrived.
//! - A name that arrived earlier can replace the executor in two cases. Either the executor was asked to stop, and the
//!   two did not start together. Or the whole fleet has been exchanged.

use super::recorder::{LEASE_LAPSED, RESTARTED, STOPPED, UNFIT};
use super::{History, Transfer};
use crate::ids::ExecutorName;
use crate::state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};

/// The longest time between a departure and the arrival that makes up for it.
const WITHIN_MS: i64 = 15 * 60 * 1000;
/// Names that came within this time started together.
const TOGETHER_MS: i64 = 10_000;

/// If the time of an executor's failure is unknown, assume that it failed at most this long before its lease ended.
const UNHEARD_MS: i64 = 10 * 60 * 1000;

/// What is known of one name, in Unix milliseconds.
#[derive(Debug, Clone, Copy, Default)]
struct Stay {
    /// When it was first given shards, or registered.
    came: Option<i64>,
    /// Whether it was there before the history begins.
    is_old: bool,
    /// When it left for good. If it left by a failure, the time of the failure.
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

impl Stay {
    /// When the name came, or `None` if it was there before the history begins.
    const fn arrival(&self) -> Option<i64> {
        if self.is_old { None } else { self.came }
    }

    /// Records that the name lost the shards of `transfer` at `at_ms`.
    fn note_loss(&mut self, transfer: &Transfer, at_ms: i64) {
        let is_failure = [LEASE_LAPSED, RESTARTED, UNFIT].iter().any(|cause| transfer.cause.starts_with(cause));
        if is_failure {
            // A lapse is recorded long after the failure, so the last move serves as the last sign of life.
            let last_move = if transfer.cause.starts_with(LEASE_LAPSED) { self.moved } else { None };
            let last_sign = last_move.map(|at| at.saturating_add(1).max(at_ms.saturating_sub(UNHEARD_MS)));
            self.failed = Some(transfer.since_ms.or(last_sign).unwrap_or(at_ms));
        } else {
            self.failed = None;
            self.moved = Some(at_ms);
        }
        self.is_stopping |= transfer.cause.starts_with(STOPPED);
    }

    /// Records that the name gained shards at `at_ms`.
    fn note_gain(&mut self, at_ms: i64) {
        self.came = self.came.or(Some(at_ms));
        self.moved = Some(at_ms);
        self.failed = None;
        self.is_stopping = false;
    }
}

impl History {
    /// The names that left and were replaced. This reads the whole history.
    pub(crate) fn replaced<'a>(&'a self, state: &'a ClusterState) -> BTreeSet<&'a ExecutorName> {
        let stays = self.stays(state);
        let mut arrivals =
            BTreeSet::from_iter(stays.iter().filter_map(|(name, stay)| Some((stay.arrival()?, Some(*name)))));
        let awaited = stays.iter().filter(|(_, stay)| !stay.is_forgotten);
        let departures = BTreeSet::from_iter(awaited.filter_map(|(name, stay)| Some((stay.left?, *name))));

        // A name belongs to the old fleet if it arrived before the oldest present executor, and left after that
        // executor arrived.
        let oldest_present = state.executors().map(|(_, row)| stays[&row.name].arrival()).min().flatten();
        let is_of_old_fleet = |stay: &Stay| stay.arrival() < oldest_present && oldest_present <= stay.left;
        let old_fleet = Vec::from_iter(stays.values().filter(|stay| is_of_old_fleet(stay)).map(Stay::arrival));

        // The fleet counts as exchanged only if the old one had at least two hosts. They must also have arrived well
        // before the present hosts, or all at once. Otherwise they may just be the first hosts of the present fleet,
        // which started one by one.
        let is_apart = |at: &Option<i64>| at.map(|at| at.saturating_add(TOGETHER_MS)) <= oldest_present;
        let is_exchanged =
            old_fleet.len() > 1 && (old_fleet.iter().all(is_apart) || old_fleet.iter().all(|at| *at == old_fleet[0]));

        // Match each departure, oldest first, with the earliest arrival that may replace it.
        let mut replaced = BTreeSet::new();
        for (left, name) in departures {
            let stay = &stays[name];
            let after_start = |ms| stay.arrival().map_or(i64::MIN, |came| came.saturating_add(ms));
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

    /// What the history and `state` say of each name.
    fn stays<'a>(&'a self, state: &'a ClusterState) -> BTreeMap<&'a ExecutorName, Stay> {
        let mut stays = BTreeMap::<_, Stay>::new();
        for entry in self.entries() {
            for transfer in entry.transfers.iter().filter(|it| it.count > 0) {
                if let Some(from) = &transfer.from {
                    let stay = stays.entry(from).or_insert(Stay { is_old: true, ..Stay::default() });
                    stay.note_loss(transfer, entry.at_ms);
                }
                if let Some(to) = &transfer.to {
                    stays.entry(to).or_default().note_gain(entry.at_ms);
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
            // An executor that never had shards, left and came back is not new.
            let had_left = stay.left.take().is_some();
            stay.is_old |= had_left && stay.came.is_none();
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
