//! The history of one leadership. `Persistence` adds entries, the `Leader` completes them, handles read them.

use leasehold_model::history::{Entry, History};
use leasehold_model::{Refusal, Revision};
use leasehold_persistence::StateStore;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The pause after a failed read of the stored history.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// How long a reader waits until the stored history has been read.
const LOAD_WAIT: Duration = Duration::from_secs(1);

pub(super) const LOADING: &str = "the leader has not read the history from its store yet";

/// A [`History`] that several threads use. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct SharedHistory {
    history: Arc<Mutex<History>>,
    loaded: watch::Sender<bool>,
}

impl SharedHistory {
    pub(super) fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Rises whenever an entry changes.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.lock().version()
    }

    /// All entries, oldest first; `None` until the stored ones have been read. Searching them holds no lock.
    #[must_use]
    pub fn entries(&self) -> Option<Vec<Arc<Entry>>> {
        self.is_loaded().then(|| self.lock().entries().cloned().collect())
    }

    pub(super) fn is_loaded(&self) -> bool {
        *self.loaded.borrow()
    }

    pub(super) async fn wait_for_entries(&self) -> Result<Vec<Arc<Entry>>, Refusal> {
        // The next line reports a timeout.
        drop(timeout(LOAD_WAIT, self.loaded.subscribe().wait_for(|loaded| *loaded)).await);
        self.entries().ok_or_else(|| Refusal::StoreUnavailable { why: LOADING.to_owned() })
    }

    /// Reads what earlier leaders stored, up to revision `upto`. It runs in the background: no lease waits for it.
    pub(super) async fn load(self, store: Arc<dyn StateStore>, upto: Revision) {
        let mut after = Revision(0);
        while after < upto {
            match store.history(after).await {
                Ok(mut page) => {
                    after = page.last().map_or(upto, |entry| entry.revision);
                    page.retain(|entry| entry.revision <= upto);
                    self.lock().restore(page);
                }
                Err(error) => {
                    tracing::warn!(%error, "the history could not be read; trying again");
                    sleep(RETRY_AFTER).await;
                }
            }
        }
        self.loaded.send_replace(true);
    }
}
