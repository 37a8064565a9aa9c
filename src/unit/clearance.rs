//! Whether the links between the units let one copy hold shards.

use leasehold_model::contact::Verdict;
use tokio::sync::watch;

#[derive(Clone)]
pub(crate) struct Clearance {
    pub verdict: watch::Receiver<Verdict>,
    /// Counts from 0.
    pub copy: usize,
}

impl Clearance {
    /// Why it may hold none.
    pub(super) fn obstacle(&self) -> Option<String> {
        self.verdict.borrow().unfit[self.copy].clone()
    }

    /// Waits until that is something else than `known`. The last verdict stands.
    pub(super) async fn changed(&self, known: Option<&String>) {
        if self.verdict.clone().wait_for(|it| it.unfit[self.copy].as_ref() != known).await.is_err() {
            std::future::pending().await
        }
    }
}
