//! Has `status` show that the database fails, also while the service writes nothing (U9).

use leasehold_actors::extension::LeaseExt;
use leasehold_model::problem::Problem;
use leasehold_shards::Lease;
use std::time::Duration;
use tokio::time::Instant;

/// A shorter outage may be a restart or a failover, which requests outlast.
const REPORTED_AFTER: Duration = Duration::from_secs(10);

/// What the regular checks of the shards' records have found.
#[derive(Default)]
pub(super) struct Outage {
    since: Option<Instant>,
    /// The error that is shown, and the problem.
    shown: Option<(String, Box<dyn Send + Sync>)>,
}

impl Outage {
    /// Takes in one round of checks: a lease and its error if all have failed.
    pub fn note(&mut self, failure: Option<(&Lease, &str)>) {
        let Some((lease, why)) = failure else {
            *self = Self::default();
            return;
        };
        let has_lasted = self.since.get_or_insert_with(Instant::now).elapsed() >= REPORTED_AFTER;
        if has_lasted && self.shown.as_ref().is_none_or(|(shown, _)| shown != why) {
            let advice = format!("no object can be loaded or stored: {why}");
            let problem = lease.report(Problem::new("objects database failing", None, &advice, false));
            self.shown = Some((why.to_owned(), Box::new(problem)));
        }
    }
}
