//! Reports the executors that have left and are expected back. Their absence shows in `status`, and blocks restarts.

use super::reports::list;
use super::{View, millis};
use crate::history::History;
use crate::report::{MISSING_REPORTED_FOR, MissingExecutor};
use crate::status::ClusterStatus;
use std::cell::LazyCell;
use std::collections::BTreeSet;

/// After an executor has left, `status` advises against further restarts for this long, unless the executor comes back.
const AWAITED_MS: i64 = 10 * 60 * 1000;

impl View {
    /// Adds to `status` the executors that left without a clean stop.
    ///
    /// Returns a sentence about the executors that left recently, cleanly or not. It omits those that have come back,
    /// were replaced, or were forgotten by an operator.
    pub(super) fn add_absences(&self, status: &mut ClusterStatus, wall_ms: i64, history: &History) -> Option<String> {
        let state = &self.state;
        let replaced = LazyCell::new(|| history.replaced(state));
        for (name, address, _, at) in self.missing.iter() {
            let ago = self.now.since(*at);
            if ago >= MISSING_REPORTED_FOR || replaced.contains(name) {
                continue;
            }
            status.troubles.push(format!(
                "{name} ({address}) is missing: its lease lapsed {} s ago; if it still runs, check its network; if not, start it again or run `shard-manager forget {name}`",
                ago.as_secs()
            ));
            let missing = MissingExecutor { name: name.clone(), address: address.clone(), missing_ms: millis(ago) };
            status.missing_executors.push(missing);
        }

        let recent = history.entries().rev().take_while(|entry| wall_ms.saturating_sub(entry.at_ms) < AWAITED_MS);
        let left = recent.flat_map(|entry| entry.left.iter().filter(|name| !state.is_forgotten(name, entry.revision)));
        let names: BTreeSet<_> = left.filter(|name| state.named(name).is_none() && !replaced.contains(name)).collect();
        if names.is_empty() {
            return None;
        }
        let listed = list(names.iter().map(ToString::to_string), ", ");
        Some(format!("{listed} left in the last 10 minutes and did not come back"))
    }
}
