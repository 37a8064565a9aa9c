//! Reports to `status` the methods whose messages and timers are delivered long after they are due.
//!
//! Each delivery notes its wait when it begins. Every few seconds, those notes are read together with the wait of the
//! oldest message in each queue.

use super::{Outbox, Work};
use leasehold_model::problem::Problem;
use leasehold_objects_storage::Routine;
use leasehold_objects_storage::problems::{Shown, show};
use leasehold_persistence::objects::messages::Waiting;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::sleep;

/// A delivery is late after waiting this long.
const LATE_MS: i64 = 10_000;
/// The time between two checks. A method is shown only if it is late at two in a row, so a short catch-up after an
/// outage is not reported.
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// The methods that were late since the last check. Each has its longest wait in milliseconds, and the shard of that
/// message's sender.
#[derive(Default)]
pub(super) struct Late(HashMap<Routine, (i64, u32)>);

impl Late {
    /// Notes that `message` has waited until `now`. A message that has failed is ignored, because it is reported as
    /// failing. A task is ignored too, because it is normal for tasks to wait while their limit is reached.
    pub fn note(&mut self, message: &Waiting, now: i64) {
        let waited = now.saturating_sub(message.due);
        if waited >= LATE_MS && message.failures == 0 && !message.is_task() {
            let longest = self.0.entry(message.routine()).or_default();
            *longest = (waited, message.pair.shard).max(*longest);
        }
    }
}

impl Outbox {
    /// Keeps the problems of late methods up to date. It never returns.
    pub(super) async fn report_late(&self) {
        // The methods that were late at the last check, each with its problem if that is shown.
        let mut was_late = HashMap::<Routine, Option<Shown>>::new();
        loop {
            sleep(LOOK_EVERY).await;

            let mut is_late = HashMap::new();
            for (routine, (ms, shard)) in self.take_late().0 {
                let mut shown = None;
                if let Some(lease) = self.storage.served(shard)
                    && was_late.contains_key(&routine)
                {
                    let advice = format!(
                        "messages or timers of {routine} wait for {} s; make it faster, or add executors",
                        ms / 1000
                    );
                    shown = Some(show(&lease, Problem::new("deliveries late", None, &advice, false)));
                }
                is_late.insert(routine, shown);
            }
            was_late = is_late;
        }
    }

    fn take_late(&self) -> Late {
        let Work { shares, late, .. } = &mut *self.work();
        for message in shares.oldest() {
            late.note(message, self.storage.now_ms());
        }
        std::mem::take(late)
    }
}
