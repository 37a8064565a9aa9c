//! Has `status` name why the database refuses this executor, and a clock that is far from the database's (U17).

use crate::{Storage, lock, unix_ms};
use leasehold_actors::extension::LeaseExt;
use leasehold_model::problem::Problem;
use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::sleep;

const REPORT_EVERY: Duration = Duration::from_secs(2);
const COMPARE_EVERY: Duration = Duration::from_secs(20);
const MAX_SKEW_MS: u64 = 30_000;

/// The database has read its clock at some moment of `own`. So a slow answer is not taken for a wrong clock.
fn wrong_clock(own: RangeInclusive<i64>, database_ms: i64) -> Option<Problem> {
    let ahead_ms = database_ms.max(*own.start()).min(*own.end()) - database_ms;
    let (skew_ms, way) = (ahead_ms.unsigned_abs(), if ahead_ms > 0 { "ahead of" } else { "behind" });
    let advice = format!("its clock is {} s {way} the database's; synchronise both by NTP", skew_ms.div_ceil(1000));
    (skew_ms > MAX_SKEW_MS).then(|| Problem::new("clock skew", None, &advice, false))
}

impl Storage {
    /// It does not return.
    pub(super) async fn report_causes(&self) {
        let (clock, mut shown) = (watch::Sender::new(None), HashMap::new());
        let report = async {
            loop {
                sleep(REPORT_EVERY).await;
                let causes = self.store.causes().into_iter().map(|it| Problem::new(it.name(), None, it.cure(), false));
                let problems = Vec::from_iter(causes.chain(clock.borrow().clone()));
                shown.retain(|problem, _| problems.contains(problem));
                let Some(lease) = lock(&self.shards).values().next().map(|it| it.lease.clone()) else { continue };
                for problem in problems {
                    shown.entry(problem).or_insert_with_key(|problem| lease.report(problem.clone()));
                }
            }
        };
        tokio::join!(self.compare_clocks(&clock), report);
    }

    async fn compare_clocks(&self, problem: &watch::Sender<Option<Problem>>) {
        loop {
            let asked = unix_ms(SystemTime::now());
            match self.store.now_ms().await {
                Ok(None) => return,
                Ok(Some(database_ms)) => {
                    let found = wrong_clock(asked..=unix_ms(SystemTime::now()), database_ms);
                    if let (None, Some(Problem { what, advice, .. })) = (problem.send_replace(found.clone()), found) {
                        tracing::warn!("{what} on this machine: {advice}");
                    }
                }
                // The regular checks of the shards report an outage.
                Err(error) => tracing::debug!(%error, "the database's clock cannot be read"),
            }
            sleep(COMPARE_EVERY).await;
        }
    }
}
