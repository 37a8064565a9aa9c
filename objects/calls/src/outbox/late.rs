//! Has `status` name the methods whose deliveries are late.

use super::{Outbox, Work};
use leasehold_model::problem::Problem;
use leasehold_objects_storage::Routine;
use leasehold_objects_storage::problems::{Shown, show};
use leasehold_persistence::objects::messages::Waiting;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::sleep;

const LATE_MS: i64 = 10_000;
/// A method must be late at two looks in a row, so catching up after an outage is no problem.
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// The methods that were late since the last look, each with its longest wait in milliseconds and that sender's shard.
#[derive(Default)]
pub(super) struct Late(HashMap<Routine, (i64, u32)>);

impl Late {
    /// `message` has waited until `now`. One that has failed is shown as such, and a task waits by design.
    pub fn note(&mut self, message: &Waiting, now: i64) {
        let waited = now.saturating_sub(message.due);
        if waited >= LATE_MS && message.failures == 0 && !message.is_task() {
            let longest = self.0.entry(message.routine()).or_default();
            *longest = (waited, message.pair.shard).max(*longest);
        }
    }
}

impl Outbox {
    pub(super) async fn report_late(&self) {
        let mut shown = HashMap::<Routine, Option<Shown>>::new();
        loop {
            sleep(LOOK_EVERY).await;
            let show_if_lasting = |(routine, (ms, shard)): (Routine, (i64, u32))| {
                let advice = format!(
                    "messages or timers of {routine} wait for {} s; make it faster, or add executors",
                    ms / 1000
                );
                let lease = self.storage.served(shard).filter(|_| shown.contains_key(&routine));
                (routine, lease.map(|lease| show(&lease, Problem::new("deliveries late", None, &advice, false))))
            };
            shown = self.take_late().0.into_iter().map(show_if_lasting).collect();
        }
    }

    fn take_late(&self) -> Late {
        let Work { shares, late, .. } = &mut *self.work();
        shares.oldest().for_each(|message| late.note(message, self.storage.now_ms()));
        std::mem::take(late)
    }
}
