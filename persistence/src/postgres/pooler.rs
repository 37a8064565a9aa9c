//! Keeps a store from working through a pooler in transaction mode.
//!
//! In that mode, each transaction may run on a different session of the server. A store would lose its settings, its
//! prepared statements and its advisory lock to other clients.
//!
//! So the mode is *checked* before the first setting is made. It may also be switched later. Therefore each connection
//! through a pooler *claims* its session by marking it with a setting, and the relay tests for that mark in each
//! transaction. The first sign of another session revokes all claims, and nothing is sent until the check passes again.

use super::backend::Backend;
use super::error::{is_full, refused, state, told};
use super::host::Host;
use super::{Failed, Server, Session, within};
use crate::cause::Cause;
use leasehold_model::poison::abort_or_recover;
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row, raw_sql};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// How many times one check compares sessions. A pooler in transaction mode that has other clients may give us the same
/// sessions again by chance, but is unlikely to do so in every round.
const ROUNDS: usize = 2;
/// The pause after a check that has failed.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The prefix of the setting that marks a claimed session. The full name ends with the session's process id.
const MARK: &str = "leasehold.session_";

/// The error text for a statement that is not sent.
pub(super) const SHARED: &str = "a pooler shares this process's sessions with other clients";

/// What one store knows of a pooler in front of its database.
#[derive(Default)]
pub(crate) struct Pooler(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whether the check has ever passed.
    has_passed: bool,
    /// While transaction mode is suspected: when the next check is due.
    suspected: Option<Instant>,
    claims: Vec<Weak<Claim>>,
    /// The sessions of revoked claims. They may still be in the pooler's pool, with our settings and locks.
    revoked: Vec<Backend>,
}

impl Pooler {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }

    pub(super) fn has_passed(&self) -> bool {
        self.state().has_passed
    }

    /// Spares this store its first check if `other`, which must be of the same URL, has passed its own.
    pub fn trust(&self, other: &Self) {
        if other.has_passed() && other.allow().is_ok() {
            self.state().has_passed = true;
        }
    }

    /// Fails while transaction mode is suspected. Only the check may be sent then.
    pub fn allow(&self) -> Result<(), Failed> {
        if self.state().suspected.is_some() {
            return Err(Failed::Found(Cause::TransactionMode, SHARED.to_owned()));
        }
        Ok(())
    }

    /// Suspects transaction mode, because a statement has reached a different session from the one that its connection
    /// uses. This revokes all claims.
    pub(super) fn suspect(&self) {
        let state = &mut *self.state();
        if state.suspected.replace(Instant::now()).is_none() {
            tracing::error!("{}", Cause::TransactionMode);
        }
        for claim in state.claims.drain(..).filter_map(|it| it.upgrade()) {
            claim.is_revoked.store(true, Ordering::Release);
            state.revoked.extend(claim.backend.get());
        }
    }

    /// SQL that ends the idle sessions of revoked claims, so that the pooler cannot give them to other clients.
    pub(super) fn end_revoked(&self) -> String {
        Backend::end_idle(&self.state().revoked)
    }

    fn new_claim(self: &Arc<Self>) -> Arc<Claim> {
        let mut state = self.state();
        let is_revoked = state.suspected.is_some().into();
        let claim = Arc::new(Claim { pooler: Arc::clone(self), backend: OnceLock::new(), is_revoked });
        state.claims.retain(|it| it.strong_count() > 0);
        state.claims.push(Arc::downgrade(&claim));
        claim
    }

    /// Records the result of a check. `seen` is its evidence of transaction mode, if it found any.
    fn judge(&self, seen: Option<String>) -> Result<(), Failed> {
        let mut state = self.state();
        if let Some(seen) = seen {
            state.suspected = Some(Instant::now() + CHECK_EVERY);
            let evidence = format!("a pooler in transaction mode is between ({seen})");
            return Err(Failed::Found(Cause::TransactionMode, evidence));
        }

        if state.suspected.take().is_some() {
            tracing::info!("the pooler is in session mode again");
        }
        state.has_passed = true;
        state.revoked = Vec::new();
        Ok(())
    }
}

/// Ties one connection to one session behind a pooler.
pub(super) struct Claim {
    pub pooler: Arc<Pooler>,
    /// Set once the session is marked.
    backend: OnceLock<Backend>,
    is_revoked: AtomicBool,
}

impl Claim {
    /// The SQLSTATE of an unknown setting.
    pub const TEST_FAILED: &str = "42704";

    /// A statement that fails on any session but the claimed one. It takes no snapshot, so any statement may follow it
    /// in its transaction. `None` until the session is marked.
    pub fn test(&self) -> Option<String> {
        self.backend.get().map(|backend| format!("SHOW {MARK}{}", backend.process))
    }

    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Acquire)
    }

    pub fn note_other_session(&self) {
        if !self.is_revoked() {
            self.pooler.suspect();
        }
    }

    async fn mark(&self, connection: &mut PgConnection) -> sqlx::Result<()> {
        let mark = format!("{}; SELECT set_config('{MARK}' || pg_backend_pid(), 'on', false)", end_if_marked());
        let backend = Backend::running(connection, &mark).await?;
        self.backend.get_or_init(|| backend);
        Ok(())
    }
}

/// SQL that ends the session on which it runs, if that session is already marked. A marked session carries the settings
/// and locks of another Leasehold connection, which may belong to any process.
fn end_if_marked() -> String {
    format!(
        "DO $$ BEGIN IF current_setting('{MARK}' || pg_backend_pid(), true) = 'on' THEN \
         SET LOCAL role = none; PERFORM pg_terminate_backend(pg_backend_pid()); END IF; END $$"
    )
}

impl Server {
    /// Opens a session that is safe for settings, locks and prepared statements.
    pub async fn connect(&self) -> Result<Session, Failed> {
        if self.pooler.state().suspected.is_some_and(|due| Instant::now() < due) {
            self.pooler.allow()?;
        }

        let address = self.address().await;
        let limit = address.connect_timeout.unwrap_or(self.timeouts().connect);
        let mut session = self.primary.connect(&address, limit).await?;
        let host = address.hosts.iter().find(|it| it.endpoint() == session.endpoint).unwrap_or(&address.hosts[0]);

        if !self.pooler.has_passed() || self.pooler.allow().is_err() {
            self.pooler.judge(Box::pin(self.check_mode(&mut session.connection, host, limit)).await?)?;
        }

        if !is_pooled(&mut session.connection, limit).await? {
            return Ok(session);
        }
        // Behind a pooler, connect again, this time with a claim.
        self.close(session).await;
        Box::pin(self.connect_guarded(host, limit)).await
    }

    async fn connect_guarded(&self, host: &Host, limit: Duration) -> Result<Session, Failed> {
        let claim = self.pooler.new_claim();
        let mut session = self.primary.dial(&Host { claim: Some(Arc::clone(&claim)), ..host.clone() }, limit).await?;
        within(limit, claim.mark(&mut session.connection)).await?;
        if self.host_count() > 1 {
            // Asking for the role records the server's timeline in the session.
            self.primary.role(&mut session, limit).await?;
        }
        Ok(session)
    }

    /// Checks for transaction mode, and returns the evidence if it finds any. It needs a second session for a moment.
    async fn check_mode(
        &self,
        first: &mut PgConnection,
        host: &Host,
        limit: Duration,
    ) -> Result<Option<String>, Failed> {
        if !self.pooler.state().revoked.is_empty() {
            match within(limit, raw_sql(AssertSqlSafe(self.pooler.end_revoked())).execute(&mut *first)).await {
                Err(error) if refused(&error) => {
                    tracing::warn!(%error, "our sessions stay in the pool; restart the pooler")
                }
                ended => {
                    ended?;
                }
            }
        }

        let mut second = match self.primary.dial(host, limit).await {
            // A full pooler is in session mode. In transaction mode, `second` would have got the idle session of
            // `first`.
            Err(failed) if is_full(&failed) => return Ok(None),
            second => second?,
        };
        let seen = self.bounded(compare_sessions(first, &mut second.connection)).await?;
        self.close(second).await;

        if seen.is_some() {
            // A pooler may keep handing out the same session first. The connection that claimed this session would then
            // keep getting it, and never notice the mode. So end the session if it is marked. That makes this statement
            // fail, which is expected.
            within(limit, raw_sql(AssertSqlSafe(end_if_marked())).execute(first)).await.ok();
        }
        Ok(seen)
    }
}

/// Whether a pooler is in between. The driver sets a time zone when it logs in, so the setting's source is `client`. A
/// pooler makes its own login and sets the zone afterwards, which gives it another source.
async fn is_pooled(connection: &mut PgConnection, limit: Duration) -> Result<bool, Failed> {
    let ask = raw_sql("SELECT FROM pg_settings WHERE name = 'TimeZone' AND source <> 'client'");
    match within(limit, ask.fetch_all(connection)).await {
        // If the server refuses the query, assume a pooler. The relay's guard is harmless if there is no pooler.
        Err(failed) if refused(&failed) => Ok(true),
        rows => Ok(!rows?.is_empty()),
    }
}

/// Looks for evidence of transaction mode by comparing the sessions of two connections.
///
/// Between two statements of `first`, `second` holds a session in an open transaction. A pooler in transaction mode
/// then usually gives `second` the session of `first`, or gives `first` another session than before.
///
/// It does neither if another session has just become free, and `second` takes that one. So `first` asks twice more
/// after the transaction. A pooler that reuses the latest free session changes its answer at once, and one that uses
/// its sessions in turn does so within two statements.
async fn compare_sessions(first: &mut PgConnection, second: &mut PgConnection) -> Result<Option<String>, sqlx::Error> {
    let before = backend(first).await?;
    for _ in 0..ROUNDS {
        let other: i32 = match raw_sql("BEGIN; SELECT pg_backend_pid()").fetch_all(&mut *second).await {
            // A pooler in statement mode allows no transaction. PgBouncer uses the same code for a server that is down,
            // which a query on `first` rules out.
            Err(error) if state(&error) == Some("08P01") => return backend(first).await.map(|_| Some(told(&error))),
            rows => rows?.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?,
        };
        let during = backend(first).await?;
        raw_sql("COMMIT").execute(&mut *second).await?;
        let later = [during, backend(first).await?, backend(first).await?];

        let after = later.into_iter().find(|&session| session != before).unwrap_or(before);
        if other == before || after != before {
            return Ok(Some(format!("one connection met the sessions {before} and {after}, another one {other}")));
        }
    }
    Ok(None)
}

/// The process id of the session that serves the connection now. The query is not prepared, because some poolers refuse
/// that.
async fn backend(connection: &mut PgConnection) -> Result<i32, sqlx::Error> {
    raw_sql("SELECT pg_backend_pid()").fetch_one(connection).await?.try_get(0)
}
