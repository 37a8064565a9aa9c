//! Answers `ListManagers` for any number of executors, at a bounded cost to the store.

use leasehold_model::Address;
use leasehold_model::error::Refusal;
use leasehold_persistence::election::Roster;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

const MAX_LISTED: usize = 8;
/// The least time between two reads of the roster.
const PACE: Duration = Duration::from_millis(500);

type Answer = Result<Vec<Address>, Refusal>;

/// When the last read began, and its answer.
#[derive(Default)]
pub(super) struct LiveManagers(Mutex<Option<(Instant, Answer)>>);

impl LiveManagers {
    /// Lists the live managers, from a read of the roster that began after this request.
    ///
    /// The executor may be asking because a manager has just started, and an earlier read could lack that manager.
    /// Requests that wait together share one read.
    pub(super) async fn list(&self, roster: &dyn Roster) -> Answer {
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        match &*last {
            Some((began, answer)) if *began >= asked => return answer.clone(),
            Some((began, _)) => sleep_until(*began + PACE).await,
            None => {}
        }

        let began = Instant::now();
        let answer = match roster.live_managers().await {
            Ok(all) => Ok(all.into_iter().take(MAX_LISTED).collect()),
            Err(error) => Err(Refusal::StoreUnavailable { why: error.to_string() }),
        };
        *last = Some((began, answer.clone()));
        answer
    }
}
