//! The local page's connections to the database and to the managers.
//!
//! Only a request opens them, so a page that nobody looks at puts no load on the cluster.

use crate::cli::Failure;
use crate::cli::config::ConfigOptions;
use crate::cli::manager::{Ask, Asked};
use crate::operator::namespace::Namespace;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout};

/// Queries stop counting rows at this number. `assets/format.js` shows it as "over 100,000".
const MAX_COUNTED: u64 = 100_001;
/// For how long managers and tokens are used before they are looked up again.
const FOUND_FOR: Duration = Duration::from_secs(5);
/// The database's sessions are closed after so long without a request.
const IDLE_FOR: Duration = Duration::from_secs(10);

/// The result of the latest search for the managers.
struct Found {
    asked: Asked,
    at: Instant,
}

pub(super) struct Connections {
    /// The result of the search at the start. The database's URL never changes, so reads of the database use this
    /// result and need not wait for a new search.
    pub first: Asked,
    /// How to find the managers again. `None` under `dev`, where they do not change.
    search: Option<(Ask, ConfigOptions)>,
    latest: Mutex<Found>,
    name: Option<String>,
    namespace: Mutex<Option<Namespace>>,
    used: Notify,
}

impl Connections {
    pub fn new(first: Asked, search: Option<(Ask, ConfigOptions)>, name: Option<String>) -> Self {
        let latest = Mutex::new(Found { asked: first.clone(), at: Instant::now() });
        Self { first, search, latest, name, namespace: Mutex::default(), used: Notify::new() }
    }

    /// The managers, looked up again after [`FOUND_FOR`]. If that fails, the ones that were found last.
    pub async fn managers(&self) -> Asked {
        let mut latest = self.latest.lock().await;
        if let Some((ask, config)) = &self.search
            && latest.at.elapsed() >= FOUND_FOR
        {
            // The time is also set before the search, so that the next request skips it if this one is cancelled.
            latest.at = Instant::now();
            match ask.clone().find(config).await {
                Ok(asked) => latest.asked = asked,
                Err(failure) => tracing::warn!(%failure, "the managers were not looked up again"),
            }
            latest.at = Instant::now();
        }
        latest.asked.clone()
    }

    /// The namespace, for reading the database.
    pub async fn database(&self) -> Result<Namespace, Failure> {
        let mut kept = self.namespace.lock().await;
        self.used.notify_one();
        if let Some(namespace) = &*kept {
            return Ok(namespace.clone());
        }
        let mut namespace = Namespace::open(self.first.clone(), self.name.clone()).await?;
        namespace.inspector.count_up_to(MAX_COUNTED);
        Ok(kept.insert(namespace).clone())
    }

    /// The namespace with the current managers, for requests that also ask the cluster.
    pub async fn namespace(&self) -> Result<Namespace, Failure> {
        let mut namespace = self.database().await?;
        namespace.ask = self.managers().await;
        Ok(namespace)
    }

    /// Closes the database's sessions whenever they have been unused for [`IDLE_FOR`]. It never returns.
    pub async fn close_when_idle(&self) {
        loop {
            self.used.notified().await;
            while timeout(IDLE_FOR, self.used.notified()).await.is_ok() {}
            self.namespace.lock().await.take();
        }
    }
}
