//! Tells one copy of the application whether it may hold shards. It may not while a broken link cuts it off from other units.

use leasehold_model::contact::Verdict;
use tokio::sync::watch;

/// One copy's part of the unit's [`Verdict`].
#[derive(Clone)]
pub(crate) struct Clearance {
    pub verdict: watch::Receiver<Verdict>,
    /// The copy's index, from 0.
    pub copy: usize,
}

impl Clearance {
    /// Why the copy may hold no shards, or `None` if it may.
    pub(super) fn obstacle(&self) -> Option<String> {
        self.verdict.borrow().unfit[self.copy].clone()
    }

    /// Waits until [`Self::obstacle`] differs from `known`. Once the unit makes no more verdicts, this waits for ever.
    pub(super) async fn changed(&self, known: Option<&String>) {
        if self.verdict.clone().wait_for(|it| it.unfit[self.copy].as_ref() != known).await.is_err() {
            std::future::pending().await
        }
    }
}
