//! Remembers whether the database refuses the password, and logs when that changes (U12).

use super::error::{Failed, is_refused_password};
use leasehold_model::unit::{PASSWORD_ADVICE, PASSWORD_REFUSED};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// For each host that has judged the password at the last attempt, whether it has refused it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Logins(Arc<Mutex<BTreeMap<String, bool>>>);

impl Logins {
    pub fn note(&self, endpoint: &str, failure: Option<&Failed>) {
        let mut hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let was_refused = hosts.remove(endpoint) == Some(true);
        match failure {
            // A login that took too long says nothing against the last refusal.
            Some(Failed::Silent(_)) if was_refused => {}
            Some(failed) if !is_refused_password(failed) => return,
            Some(_) if !was_refused => tracing::error!(server = endpoint, "{PASSWORD_REFUSED}: {PASSWORD_ADVICE}"),
            None if was_refused => tracing::info!(server = endpoint, "the database accepts the password again"),
            Some(_) | None => {}
        }
        hosts.insert(endpoint.to_owned(), failure.is_some());
    }

    /// Whether a host has refused the password, and none has accepted it.
    pub fn were_refused(&self) -> bool {
        let hosts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        !hosts.is_empty() && hosts.values().all(|is_refused| *is_refused)
    }
}
