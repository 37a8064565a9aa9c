//! Paces the logins that a host has refused.
//!
//! Providers block an address after a few failed logins, and each further failure prolongs the block. A process logs in
//! from many places: pools, elections and probes, each with its own retries. So all logins of a process pass this one
//! gate. After a refusal, the gate lets a single login through at the end of each pause. All other logins fail with the
//! remembered refusal, without reaching the host. Changed credentials pass at once.

use super::error::{Failed, is_failed_authentication};
use super::host::Host;
use super::within;
use hashlink::LruCache;
use leasehold_model::backoff::doubled;
use leasehold_model::poison::abort_or_recover;
use ring::digest::{Context, SHA256};
use sqlx::postgres::PgConnection;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(120);
/// The most refusals that are remembered. The least recently used one is dropped first. That is usually the refusal of
/// credentials that have since been replaced.
const MAX_REFUSALS: usize = 256;

/// The gate is global, because a host counts the logins of all stores together, and the stores share nothing else.
static GATE: LazyLock<Gate> = LazyLock::new(Gate::new);

/// Connects to `host` and logs in, with `limit` for each exchange. While these credentials are paused, it fails with
/// their last refusal.
pub(super) async fn log_in(host: &Host, limit: Duration) -> Result<PgConnection, Failed> {
    // Boxed, because the state of TLS would enlarge every future that connects.
    GATE.pass(Credentials::of(host), within(limit, Box::pin(host.connect()))).await
}

/// Whether `host` has refused its credentials, and has not accepted them since.
pub(super) fn remembers_refusal(host: &Host) -> bool {
    GATE.refusals().contains_key(&Credentials::of(host))
}

/// A hash of a host's address and of the credentials for it: the user, database, password and certificate.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Credentials(Vec<u8>);

impl Credentials {
    fn of(host: &Host) -> Self {
        let Host { driver, relay, .. } = host;
        let database = driver.get_database().unwrap_or_default();
        let certificate = relay.tls.identity.as_ref().map_or("", |own| &own.chain_pem);

        let mut hash = Context::new(&SHA256);
        for part in [host.endpoint().as_str(), driver.get_username(), database, &relay.password, certificate] {
            hash.update(&part.len().to_be_bytes());
            hash.update(part.as_bytes());
        }
        Self(hash.finish().as_ref().to_vec())
    }
}

/// A refusal that no successful login has followed.
struct Refusal {
    error: Arc<sqlx::Error>,
    failed_retries: u32,
    /// `None` while a retry is under way.
    retry_at: Option<Instant>,
}

struct Gate(Mutex<LruCache<Credentials, Refusal>>);

impl Gate {
    fn new() -> Self {
        Self(Mutex::new(LruCache::new(MAX_REFUSALS)))
    }

    fn refusals(&self) -> MutexGuard<'_, LruCache<Credentials, Refusal>> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }

    /// Runs `login`, unless `credentials` were refused and their next retry is not due.
    async fn pass<T>(
        &self,
        credentials: Credentials,
        login: impl Future<Output = Result<T, Failed>>,
    ) -> Result<T, Failed> {
        let _retry = self.admit(&credentials)?;

        match login.await {
            Ok(connection) => {
                self.refusals().remove(&credentials);
                Ok(connection)
            }
            Err(Failed::Sql(error)) if is_failed_authentication(&error) => {
                let error = Arc::new(error);
                // Logins that were under way together count as one refusal.
                let mut refusals = self.refusals();
                if !refusals.contains_key(&credentials) {
                    let retry_at = Some(Instant::now() + FIRST_PAUSE);
                    refusals.insert(credentials, Refusal { error: Arc::clone(&error), failed_retries: 0, retry_at });
                }
                Err(Failed::Authentication(error))
            }
            Err(failed) => Err(failed),
        }
    }

    /// Fails if `credentials` must wait. Otherwise the login may proceed. The result is a `Retry` if the credentials
    /// were refused before, and `None` if they were not.
    fn admit(&self, credentials: &Credentials) -> Result<Option<Retry<'_>>, Failed> {
        let mut refusals = self.refusals();
        let Some(refusal) = refusals.get_mut(credentials) else { return Ok(None) };
        if refusal.retry_at.is_none_or(|at| Instant::now() < at) {
            return Err(Failed::Authentication(Arc::clone(&refusal.error)));
        }

        refusal.retry_at = None;
        Ok(Some(Retry { gate: self, credentials: credentials.clone() }))
    }
}

/// The one retry that is under way for some credentials.
///
/// Unless the login has succeeded, dropping this begins a longer pause. That holds for any error, and for a caller that
/// gives up, because a provider's block may look like a closed port, like silence, or like a pooler's own error.
struct Retry<'a> {
    gate: &'a Gate,
    credentials: Credentials,
}

impl Drop for Retry<'_> {
    fn drop(&mut self) {
        if let Some(refusal) = self.gate.refusals().get_mut(&self.credentials) {
            refusal.failed_retries = refusal.failed_retries.saturating_add(1);
            refusal.retry_at = Some(Instant::now() + doubled(FIRST_PAUSE, refusal.failed_retries, LONGEST_PAUSE));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::address::Address;
    use crate::postgres::error::tests::answer;
    use std::cell::RefCell;
    use std::future::pending;
    use tokio::time::{advance, timeout};

    fn credentials(url: &str) -> Credentials {
        Credentials::of(&Address::parse(url).unwrap().hosts[0])
    }

    fn old() -> Credentials {
        credentials("postgres://me:old@db/x")
    }

    async fn refuse() -> Result<(), Failed> {
        Err(Failed::Sql(answer("28P01", "password authentication failed").await))
    }

    async fn passes(gate: &Gate, credentials: Credentials) -> bool {
        gate.pass(credentials, async { Ok(()) }).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn t11_the_pause_doubles_up_to_two_minutes_whatever_the_retries_fail_with() {
        let gate = Gate::new();
        gate.pass(old(), refuse()).await.unwrap_err();

        let retries = RefCell::new(Vec::new());
        for second in 1..=400 {
            advance(Duration::from_secs(1)).await;
            let blocked = async {
                retries.borrow_mut().push(second);
                Err::<(), _>(Failed::Silent(Duration::ZERO))
            };
            gate.pass(old(), blocked).await.unwrap_err();
        }
        assert_eq!(*retries.borrow(), [1, 3, 7, 15, 31, 63, 127, 247, 367]);
    }

    #[tokio::test(start_paused = true)]
    async fn t11_one_retry_runs_at_a_time_and_a_success_opens_the_gate() {
        let gate = Gate::new();
        gate.pass(old(), refuse()).await.unwrap_err();
        advance(FIRST_PAUSE).await;

        let abandoned = timeout(LONGEST_PAUSE * 2, gate.pass(old(), pending::<Result<(), Failed>>()));
        let meanwhile = async {
            advance(LONGEST_PAUSE).await;
            assert!(!passes(&gate, old()).await);
        };
        assert!(tokio::join!(biased; abandoned, meanwhile).0.is_err());

        advance(FIRST_PAUSE * 2).await;
        assert!(passes(&gate, old()).await && passes(&gate, old()).await);
    }

    #[tokio::test(start_paused = true)]
    async fn t11_other_credentials_and_other_hosts_pass_at_once() {
        let gate = Gate::new();
        gate.pass(old(), refuse()).await.unwrap_err();

        for url in ["postgres://me:new@db/x", "postgres://you:old@db/x", "postgres://me:old@replica/x"] {
            assert!(passes(&gate, credentials(url)).await, "{url}");
        }
        assert!(!passes(&gate, credentials("postgres://me:old@db/x?application_name=probe")).await);
    }
}
