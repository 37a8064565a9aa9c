//! Keeps a store off a pooler in transaction mode, which gives each statement any session, and the lock with it.
//!
//! The mode is checked before the first setting is made. It may be switched later, so a connection through a pooler claims its
//! session, and the relay guards that. The first sign of another session revokes all claims, until the check passes again (U17).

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

/// With several idle sessions a pooler may happen to give us the right one; hardly so often.
const ROUNDS: usize = 4;
/// The pause after a check that has failed.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A claimed session has a setting of this name, followed by the number of its process.
const MARK: &str = "leasehold.session_";

/// Why nothing is sent.
pub(super) const SHARED: &str = "a pooler shares this process's sessions with other clients";

/// What one store knows of a pooler before its database.
#[derive(Default)]
pub(crate) struct Pooler(Mutex<State>);

#[derive(Default)]
struct State {
    /// Whether the check has ever passed.
    has_passed: bool,
    /// Set from a sign or a failed check until the check passes: when that is due.
    suspected: Option<Instant>,
    claims: Vec<Weak<Claim>>,
    /// Our sessions that may still be in the pool.
    revoked: Vec<Backend>,
}

impl Pooler {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }

    pub(super) fn has_passed(&self) -> bool {
        self.state().has_passed
    }

    /// Fails while only the check may be sent.
    pub fn allow(&self) -> Result<(), Failed> {
        self.state().suspected.map_or(Ok(()), |_| Err(Failed::Found(Cause::TransactionMode, SHARED.to_owned())))
    }

    /// A statement has met another session than its own.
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

    /// SQL that takes our revoked sessions out of the pool.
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

    /// Takes in what the check has `seen` of transaction mode.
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
        (state.has_passed, state.revoked) = (true, Vec::new());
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

    /// A statement that fails on any other session. It takes no snapshot, so any other may follow it.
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

/// SQL that ends its own session if that has the settings and locks of another connection of ours, from any process.
fn end_if_marked() -> String {
    format!(
        "DO $$ BEGIN IF current_setting('{MARK}' || pg_backend_pid(), true) = 'on' THEN \
         SET LOCAL role = none; PERFORM pg_terminate_backend(pg_backend_pid()); END IF; END $$"
    )
}

impl Server {
    /// A new session that may have settings, locks and prepared statements.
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
        self.close(session).await;
        Box::pin(self.connect_guarded(host, limit)).await
    }

    async fn connect_guarded(&self, host: &Host, limit: Duration) -> Result<Session, Failed> {
        let claim = self.pooler.new_claim();
        let mut session = self.primary.dial(&Host { claim: Some(Arc::clone(&claim)), ..host.clone() }, limit).await?;
        within(limit, claim.mark(&mut session.connection)).await?;
        if self.host_count() > 1 {
            // It notes the session's timeline.
            self.primary.role(&mut session, limit).await?;
        }
        Ok(session)
    }

    /// What tells of transaction mode, if anything does. It takes a second session for a moment.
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
                ended => _ = ended?,
            }
        }
        let mut second = match self.primary.dial(host, limit).await {
            // In transaction mode it would have got the session of the first, which is idle.
            Err(failed) if is_full(&failed) => return Ok(None),
            second => second?,
        };
        let seen = within(self.timeouts().silence * 4, look(first, &mut second.connection)).await?;
        self.close(second).await;
        if seen.is_some() {
            // The owner of the session that the pooler hands out first may never meet another, and so notice nothing.
            // If the statement ends that session, it fails.
            within(limit, raw_sql(AssertSqlSafe(end_if_marked())).execute(first)).await.ok();
        }
        Ok(seen)
    }
}

/// The driver names a time zone in its login. A pooler logs in by itself, and sets that afterwards.
async fn is_pooled(connection: &mut PgConnection, limit: Duration) -> Result<bool, Failed> {
    let ask = raw_sql("SELECT FROM pg_settings WHERE name = 'TimeZone' AND source <> 'client'");
    match within(limit, ask.fetch_all(connection)).await {
        // The guard does no harm without a pooler.
        Err(failed) if refused(&failed) => Ok(true),
        rows => Ok(!rows?.is_empty()),
    }
}

/// What tells of a pooler, if anything does. Between two of the first connection's statements the second one takes a
/// session for a transaction: a pooler either gives it the first one's, or the first one another than before.
async fn look(first: &mut PgConnection, second: &mut PgConnection) -> Result<Option<String>, sqlx::Error> {
    let mut own = None;
    for _ in 0..ROUNDS {
        let before = backend(first).await?;
        match raw_sql("BEGIN").execute(&mut *second).await {
            // A pooler in statement mode allows no transaction. PgBouncer has the same code for a server that is down.
            Err(error) if state(&error) == Some("08P01") => return backend(first).await.map(|_| Some(told(&error))),
            begun => begun?,
        };
        let other = backend(second).await?;
        let after = backend(first).await?;
        raw_sql("COMMIT").execute(&mut *second).await?;
        if other == before || after != before || *own.get_or_insert(before) != before {
            return Ok(Some(format!("one connection met the sessions {before} and {after}, another one {other}")));
        }
    }
    Ok(None)
}

/// The session that serves the connection now. Not prepared: some poolers take no prepared statements.
async fn backend(connection: &mut PgConnection) -> Result<i32, sqlx::Error> {
    raw_sql("SELECT pg_backend_pid()").fetch_one(connection).await?.try_get(0)
}
