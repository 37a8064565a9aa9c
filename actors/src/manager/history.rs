//! Reads the history that `Persistence` records and publishes.

use leasehold_model::error::Refusal;
use leasehold_model::history::{Entry, History};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a reader waits until the stored history has been read.
const LOAD_WAIT: Duration = Duration::from_secs(1);

pub(super) const LOADING: &str = "the leader has not read the history from its store yet";

/// The history as last published.
#[derive(Debug, Clone, Default)]
pub(super) struct Recorded {
    pub history: History,
    /// Whether it includes what earlier leaders stored.
    pub is_loaded: bool,
    /// An offset for the version of `history`. Each leadership counts from zero, and readers' versions must only rise.
    earlier_versions: u64,
}

impl Recorded {
    fn version(&self) -> u64 {
        self.earlier_versions + self.history.version()
    }

    /// Forgets all entries, for a new leadership that reads them from the store.
    pub fn begin_again(&mut self) {
        *self = Self { earlier_versions: self.version() + 1, ..Self::default() };
    }
}

/// A manager's history, readable from any thread. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct SharedHistory(pub(super) watch::Receiver<Recorded>);

impl SharedHistory {
    pub(super) fn snapshot(&self) -> Recorded {
        self.0.borrow().clone()
    }

    /// A number that rises whenever an entry changes.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.0.borrow().version()
    }

    /// All entries, oldest first; `None` until the stored ones have been read.
    #[must_use]
    pub fn entries(&self) -> Option<Vec<Arc<Entry>>> {
        let Recorded { history, is_loaded, .. } = self.snapshot();
        is_loaded.then(|| history.entries().cloned().collect())
    }

    pub(super) async fn wait_for_entries(&self) -> Result<Vec<Arc<Entry>>, Refusal> {
        // A timeout is reported below, because the entries are then still absent.
        drop(timeout(LOAD_WAIT, self.0.clone().wait_for(|recorded| recorded.is_loaded)).await);
        self.entries().ok_or_else(|| Refusal::StoreUnavailable { why: LOADING.to_owned() })
    }
}
