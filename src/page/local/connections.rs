//! The page's way to the database and to the managers. Both are opened by a request, so nothing runs while nobody looks (V3).

use crate::cli::Failure;
use crate::cli::config::ConfigOptions;
use crate::cli::manager::{Ask, Asked};
use crate::operator::namespace::Namespace;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, timeout};

/// Counts stop here. `assets/format.js` shows that as "over 100,000".
const MAX_COUNTED: u64 = 100_001;
/// For how long managers and tokens are used before they are looked up again.
const FOUND_FOR: Duration = Duration::from_secs(5);
/// The database's sessions are closed after so long without a request.
const IDLE_FOR: Duration = Duration::from_secs(10);

pub(super) struct Connections {
    /// What was found at the start. The database stays the same, so reading it waits for no search.
    pub first: Asked,
    search: Option<(Ask, ConfigOptions)>,
    latest: Mutex<(Asked, Instant)>,
    name: Option<String>,
    namespace: Mutex<Option<Namespace>>,
    used: Notify,
}

impl Connections {
    pub fn new(first: Asked, search: Option<(Ask, ConfigOptions)>, name: Option<String>) -> Self {
        let latest = Mutex::new((first.clone(), Instant::now()));
        Self { first, search, latest, name, namespace: Mutex::default(), used: Notify::new() }
    }

    /// The managers. While the database is away, those that were found last.
    pub async fn managers(&self) -> Asked {
        let mut latest = self.latest.lock().await;
        if let Some((ask, config)) = self.search.as_ref().filter(|_| latest.1.elapsed() >= FOUND_FOR) {
            // It is set first, so that the next request goes on if this one gives up waiting.
            latest.1 = Instant::now();
            match ask.clone().find(config).await {
                Ok(asked) => latest.0 = asked,
                Err(failure) => tracing::warn!(%failure, "the managers were not looked up again"),
            }
            latest.1 = Instant::now();
        }
        latest.0.clone()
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

    /// The namespace, for asking its cluster too.
    pub async fn namespace(&self) -> Result<Namespace, Failure> {
        let mut namespace = self.database().await?;
        namespace.ask = self.managers().await;
        Ok(namespace)
    }

    /// It does not return.
    pub async fn close_when_idle(&self) {
        loop {
            self.used.notified().await;
            while timeout(IDLE_FOR, self.used.notified()).await.is_ok() {}
            self.namespace.lock().await.take();
        }
    }
}
