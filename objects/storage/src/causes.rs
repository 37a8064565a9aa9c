//! Shows two problems in `status`: why the database refuses this executor, and a clock that is far from the database's.

use crate::unix_ms;
use leasehold_actors::extension::Reporter;
use leasehold_model::problem::Problem;
use leasehold_persistence::objects::ObjectStore;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};
use tokio::time::sleep;

const REPORT_EVERY: Duration = Duration::from_secs(2);
const COMPARE_EVERY: Duration = Duration::from_secs(20);
const MAX_SKEW_MS: u64 = 30_000;

/// The problem to show, if this machine's clock is far from the database's.
///
/// `own` is the range of this machine's time from sending the query to getting the answer. The database has read its
/// clock somewhere in that range. So the skew is the distance of `database_ms` from the range, and a slow answer is not
/// mistaken for a wrong clock.
fn wrong_clock(own: RangeInclusive<i64>, database_ms: i64) -> Option<Problem> {
    let ahead_ms = database_ms.max(*own.start()).min(*own.end()) - database_ms;
    let skew_ms = ahead_ms.unsigned_abs();
    let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
    let advice = format!("its clock is {} s {way} the database's; synchronise both by NTP", skew_ms.div_ceil(1000));
    (skew_ms > MAX_SKEW_MS).then(|| Problem::new("clock skew", None, &advice, false))
}

/// Keeps comparing the clocks, and shows a problem while they differ. It does not return.
pub(super) async fn report_clock(store: &dyn ObjectStore, report: &Reporter) {
    let mut shown = None;
    loop {
        let asked = unix_ms(SystemTime::now());
        match store.now_ms().await {
            Ok(database_ms) => {
                let problem = database_ms.and_then(|it| wrong_clock(asked..=unix_ms(SystemTime::now()), it));
                if shown.is_none()
                    && let Some(Problem { what, advice, .. }) = &problem
                {
                    tracing::warn!("{what} on this machine: {advice}");
                }
                shown = problem.map(report);
            }
            // The regular checks of the shards report an outage.
            Err(error) => tracing::debug!(%error, "the database's clock cannot be read"),
        }
        sleep(COMPARE_EVERY).await;
    }
}

/// Keeps showing the causes for which the database refuses this executor. It does not return.
pub(super) async fn report_refusals(store: &dyn ObjectStore, report: &Reporter) {
    let mut shown = BTreeMap::new();
    loop {
        sleep(REPORT_EVERY).await;
        let causes = store.causes();
        shown.retain(|cause, _| causes.contains(cause));
        for cause in causes {
            shown.entry(cause).or_insert_with(|| report(Problem::new(cause.name(), None, cause.cure(), false)));
        }
    }
}
