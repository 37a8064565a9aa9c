//! Shows in `status` that the database fails, also while the service writes nothing.

use leasehold_actors::extension::LeaseExt;
use leasehold_model::problem::Problem;
use leasehold_model::unit::{PASSWORD_ADVICE, PASSWORD_REFUSED, STORE_FAILING};
use leasehold_shards::Lease;
use std::time::Duration;
use tokio::time::Instant;

/// An outage is reported once it has lasted this long. A shorter one may be a restart or a failover, and requests wait
/// through those.
const REPORTED_AFTER: Duration = Duration::from_secs(10);

/// What the regular checks of the shards' records have found.
#[derive(Default)]
pub(super) struct Outage {
    since: Option<Instant>,
    /// The error that is shown, and the handle that keeps it in `status`.
    shown: Option<(String, Box<dyn Send + Sync>)>,
    /// The handle that keeps a refused password in `status`.
    password: Option<Box<dyn Send + Sync>>,
}

impl Outage {
    /// Notes whether the database refuses the password. If so, `refused` is a lease through which to report that.
    ///
    /// A refused password is shown at once, since waiting does not mend it.
    pub fn note_password(&mut self, refused: Option<&Lease>) {
        let Some(lease) = refused else {
            self.password = None;
            return;
        };
        if self.password.is_none() {
            let problem = Problem::new(PASSWORD_REFUSED, None, PASSWORD_ADVICE, false);
            self.password = Some(Box::new(lease.report(problem)));
        }
    }

    /// Notes one round of checks. If it has failed, `failure` has a lease through which to report that, and the error.
    pub fn note(&mut self, partition: Option<u32>, failure: Option<(&Lease, &str)>) {
        let Some((lease, why)) = failure else {
            self.since = None;
            self.shown = None;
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
