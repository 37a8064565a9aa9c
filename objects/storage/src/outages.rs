//! Has `status` show that the database fails, also while the service writes nothing (U9).

use leasehold_actors::extension::LeaseExt;
use leasehold_model::problem::Problem;
use leasehold_model::unit::{PASSWORD_ADVICE, PASSWORD_REFUSED, STORE_FAILING};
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
    /// The problem, while the password is refused.
    password: Option<Box<dyn Send + Sync>>,
}

impl Outage {
    /// Takes a lease if the password is refused. That is shown at once, since waiting does not mend it.
    pub fn note_password(&mut self, refused: Option<&Lease>) {
        let problem = || Problem::new(PASSWORD_REFUSED, None, PASSWORD_ADVICE, false);
        self.password = refused.map(|lease| self.password.take().unwrap_or_else(|| Box::new(lease.report(problem()))));
    }

    /// Takes in one round of checks: a lease and its error if all have failed.
    pub fn note(&mut self, partition: Option<u32>, failure: Option<(&Lease, &str)>) {
        let Some((lease, why)) = failure else {
            (self.since, self.shown) = (None, None);
            return;
        };
        let has_lasted = self.since.get_or_insert_with(Instant::now).elapsed() >= REPORTED_AFTER;
        if (has_lasted || self.password.is_some()) && self.shown.as_ref().is_none_or(|(shown, _)| shown != why) {
            let advice = match partition {
                Some(number) => format!("partition {number} cannot load or store objects: {why}"),
                None => format!("no object can be loaded or stored: {why}"),
            };
            let problem = lease.report(Problem::new(STORE_FAILING, None, &advice, false));
            self.shown = Some((why.to_owned(), Box::new(problem)));
        }
    }
}
