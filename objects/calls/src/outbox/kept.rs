//! Gives `status` a note while the objects of this process have rejected messages that are kept.
//!
//! The note names one of them. It is read from the database whenever they may have changed, so a new owner shows it too.

use super::{Outbox, STORE_PAUSE};
use leasehold_model::problem::Problem;
use leasehold_objects_storage::KeptMessage;
use leasehold_objects_storage::problems::{Shown, name, show};
use leasehold_shards::Lease;
use tokio::time::sleep;

fn note(kept: &KeptMessage) -> Problem {
    // The reason comes last, because a long text is cut.
    let KeptMessage { id, method, reason, .. } = kept;
    let advice = format!("`shard-manager objects list --kept` lists all; id {id}, {method}: {reason}");
    Problem::note("message kept", Some(name(&kept.receiver())), &advice)
}

impl Outbox {
    /// Keeps the note equal to what the database says. It never returns.
    pub(super) async fn report_kept(&self) {
        let mut shown = None::<(Lease, Shown)>;
        loop {
            // A note ends with the lease of its shard, and other shards may have kept messages too.
            match &shown {
                Some((lease, _)) => tokio::select! {
                    () = self.kept_changed.notified() => {}
                    _ = lease.over() => {}
                },
                None => self.kept_changed.notified().await,
            }

            match self.storage.any_kept_message().await {
                Ok(found) => shown = found.map(|(lease, kept)| (lease.clone(), show(&lease, note(&kept)))),
                Err(error) => {
                    tracing::debug!(%error, "kept messages cannot be read; trying again");
                    self.kept_changed.notify_one();
                }
            }
            sleep(STORE_PAUSE).await;
        }
    }
}
