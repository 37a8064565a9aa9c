//! Keeps a unit with a copied `--address` from disturbing the unit that runs there (U15).
//!
//! *Twins* are live units with the same address and cluster port. Their executors have the same names, and an executor
//! takes its name from any other as soon as it registers, which is before its unit admits it. So the twins'
//! applications would end each other in turn. To prevent that, the twin that has never been ready starts no application.
//!
//! A restart does not wait for this. A unit's row stops being live as soon as its process ends, and within
//! [`LIVE_FOR`](leasehold_model::contact::LIVE_FOR) if its machine vanishes.

use super::Status;
use super::obstacle::Obstacle;
use leasehold_model::Address;
use leasehold_model::contact::{Note, Verdict};
use leasehold_persistence::cluster::Error;
use leasehold_persistence::election::ClusterValues;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// How often a waiting unit looks for its twin.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// Finds out whether a unit has a twin.
pub(crate) struct TwinCheck {
    pub values: Arc<ClusterValues>,
    /// The unit's address and cluster port, as in [`Note::name`].
    pub name: Address,
    pub verdict: watch::Receiver<Verdict>,
}

impl TwinCheck {
    /// Waits until the application may be started. Meanwhile, `status` has the reason as its obstacle.
    pub(super) async fn wait_for_address(&self, status: &watch::Sender<Status>) {
        if status.borrow().was_ready || !self.has_twin().await.unwrap_or(false) {
            return;
        }

        let obstacle = Obstacle::AddressTaken { address: self.name.clone() };
        status.send_modify(|status| status.obstacle = Some(obstacle));

        // The twin has no row for a moment whenever it restarts. So this unit also waits for as long as it is kept out.
        loop {
            sleep(CHECK_EVERY).await;
            if !self.has_twin().await.unwrap_or(true) && self.verdict.borrow().not_ready.is_none() {
                break;
            }
        }
        status.send_modify(|status| status.obstacle = None);
    }

    /// Whether another live unit has this one's name, and has been ready.
    async fn has_twin(&self) -> Result<bool, Error> {
        let notes = self.values.notes_of_other_units().await;
        let notes = notes.inspect_err(|error| tracing::debug!(%error, "cannot look for a unit with this address"))?;
        let is_twin = |note: &Note| note.was_ready && note.name.as_ref() == Some(&self.name);
        Ok(notes.iter().any(is_twin))
    }
}
