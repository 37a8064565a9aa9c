//! Refuses to store reservations while a standby of version 0.1.0 is in the election, because it could not load them.

use leasehold_model::error::Refusal;
use leasehold_persistence::election::Roster;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// For how long an answer of the roster is used.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// The roster's last answer, and when it came. Requests that wait together share one read of the roster.
#[derive(Default)]
pub(super) struct OlderManagers(Mutex<Option<(Instant, Result<(), Refusal>)>>);

impl OlderManagers {
    /// While a manager of version 0.1.0 is in the election, returns the same refusal that such a manager would.
    /// Gateways then reserve at executors.
    pub(super) async fn check(&self, roster: &dyn Roster) -> Result<(), Refusal> {
        let mut known = self.0.lock().await;
        if let Some((_, answer)) = known.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
            return answer.clone();
        }

        let answer = match roster.has_older_manager().await {
            Ok(false) => Ok(()),
            Ok(true) => Err(Refusal::UnknownMethod { what: "reservations; upgrade all managers".to_owned() }),
            Err(error) => Err(Refusal::StoreUnavailable { why: error.to_string() }),
        };
        *known = Some((Instant::now(), answer.clone()));
        answer
    }
}
