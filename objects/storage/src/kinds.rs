//! Finds the kinds that have stored objects, and that this executor does not declare (X10).
//!
//! After a kind is renamed, all its objects read as new, and nothing fails. So each executor reports such kinds as
//! notes. During a rollout another release may declare them, so the leader names only those that all executors report.

use crate::{AnyShards, Storage, StoreError};
use leasehold_model::problem::Problem;
use leasehold_model::unit::MAX_KINDS;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The pause before the first look, in which a service declares its kinds. Each later pause is twice as long, because
/// another release stores objects mostly during the rollout that has started this process.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
/// The most kinds that are reported. A renewal has room for only a few problems.
const MAX_REPORTED: usize = 8;

impl Storage {
    /// Keeps reporting the stored kinds that the service does not declare. It returns only once the shards are gone.
    pub(super) async fn report_undeclared_kinds(self: Arc<Self>, shards: AnyShards) {
        let report = shards.reporter();
        let mut declared = shards.kinds();
        let mut stored = BTreeSet::new();
        let mut shown = BTreeMap::new();
        let mut pause = FIRST_PAUSE;
        let mut next_look = Instant::now() + pause;

        loop {
            tokio::select! {
                () = sleep_until(next_look) => {
                    match self.stored_kinds().await {
                        Ok(kinds) => stored = kinds,
                        // The regular checks of the shards report an outage.
                        Err(error) => tracing::debug!(%error, "the stored kinds cannot be read"),
                    }
                    pause = LONGEST_PAUSE.min(2 * pause);
                    next_look = Instant::now() + pause;
                }
                changed = declared.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }

            let kinds = undeclared(&stored, &declared.borrow_and_update());
            shown.retain(|kind, _| kinds.contains(kind));
            for kind in kinds {
                shown.entry(kind).or_insert_with_key(|kind| report(Problem::undeclared_kind(kind)));
            }
        }
    }

    async fn stored_kinds(&self) -> Result<BTreeSet<Arc<str>>, StoreError> {
        let limit = u32::try_from(MAX_KINDS).unwrap_or(u32::MAX);
        let mut kinds = BTreeSet::new();
        for partition in &self.partitions {
            kinds.extend(partition.store.kinds(&self.namespace, limit).await?);
        }
        Ok(kinds)
    }
}

fn undeclared(stored: &BTreeSet<Arc<str>>, declared: &BTreeSet<String>) -> Vec<Arc<str>> {
    // A holder's client need not list its kinds, so without any, nothing is known.
    if declared.is_empty() {
        return Vec::new();
    }
    stored.iter().filter(|kind| !declared.contains::<str>(kind)).take(MAX_REPORTED).cloned().collect()
}
