//! Remembers whether the database refuses a store's password, and logs when that changes.

use super::gate;
use super::host::Host;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::unit::{PASSWORD_ADVICE, PASSWORD_REFUSED};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// For each host, whether it has refused the password (`true`) or accepted it (`false`). A refusal is kept until a
/// login succeeds or the credentials change. An acceptance is dropped as soon as a login fails for any reason.
#[derive(Debug, Clone, Default)]
pub(crate) struct Logins(Arc<Mutex<BTreeMap<String, bool>>>);

impl Logins {
    /// Records the outcome of a login at `host`.
    pub fn note(&self, host: &Host, has_succeeded: bool) {
        let server = host.endpoint();
        let mut hosts = self.0.lock().unwrap_or_else(abort_or_recover);
        let was_refused = hosts.get(&server) == Some(&true);

        if has_succeeded {
            if was_refused {
                tracing::info!(server, "the database accepts the password again");
            }
            hosts.insert(server, false);
        } else if gate::remembers_refusal(host) {
            if !was_refused {
                tracing::error!(server, "{PASSWORD_REFUSED}: {PASSWORD_ADVICE}");
            }
            hosts.insert(server, true);
        } else {
            hosts.remove(&server);
        }
    }

    /// Whether the last login at some host has succeeded.
    pub fn were_accepted(&self) -> bool {
        self.0.lock().unwrap_or_else(abort_or_recover).values().any(|is_refused| !is_refused)
    }

    /// Whether a host has refused the password, and none has accepted it.
    pub fn were_refused(&self) -> bool {
        let hosts = self.0.lock().unwrap_or_else(abort_or_recover);
        !hosts.is_empty() && hosts.values().all(|is_refused| *is_refused)
    }
}
