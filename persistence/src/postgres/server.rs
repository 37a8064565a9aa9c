//! One store's database: how it is reached, what every session is set to, and what a failure there means.

use super::address::Address;
use super::causes::{RecentCauses, cause_of};
use super::durability::set_synchronous_commit;
use super::error::{DENIED, NOT_AUTHORIZED, OF_ANOTHER_SESSION, WRONG_PASSWORD};
use super::error::{code, is_damage, is_misconfiguration, is_rolled_back, is_tls, refused};
use super::history::History;
use super::pooler::Pooler;
use super::primary::Primary;
use super::session::{IS_READ_ONLY, fetch_last};
use super::trust::Encryption;
use super::{Error, Failed, Schema, Session, timeline, within};
use crate::cause::Cause;
use leasehold_credentials::Reread;
use leasehold_model::ClusterName;
use sqlx::postgres::PgConnection;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// PostgreSQL cuts an `application_name` to this many bytes.
const MAX_NAME: usize = 63;

/// How long a store waits for what.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    /// Each exchange of a login, unless the URL has a `connect_timeout`.
    pub connect: Duration,
    /// A statement's wait for a lock.
    pub lock: Duration,
    /// The server's work on one statement.
    pub statement: Duration,
    /// The server's wait for the next statement of an open transaction.
    pub idle_transaction: Duration,
    /// The wait for an answer, after which the session is given up.
    pub silence: Duration,
    /// How the server finds out that this machine has vanished.
    pub keepalives: Keepalives,
}

/// The server's TCP keepalives, in seconds. It ends a session after `idle + interval * count`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Keepalives {
    pub idle: u32,
    pub interval: u32,
    pub count: u32,
}

impl Keepalives {
    /// For sessions that hold no lock between statements. The server ends a dead one after 13 s.
    pub const RELAXED: Self = Self { idle: 5, interval: 2, count: 4 };
}

/// What a store asks of all its sessions.
pub(crate) struct Setup {
    /// Their `application_name`, unless the URL has one.
    pub application: String,
    pub schema: &'static Schema,
    pub timeouts: Timeouts,
    /// Whether commits wait for synchronous replicas even where the login has `synchronous_commit = local`.
    pub always_replicate: bool,
}

/// One store's database, with what the store has learnt about it.
pub(crate) struct Server {
    address: Reread<Address>,
    pub(super) setup: Setup,
    /// Names the store in errors. It contains no password.
    pub place: String,
    pub primary: Primary,
    /// The role whose rights the sessions have. After `SET role` it is not the URL's user.
    role: OnceLock<String>,
    /// See [`Self::outlast_errors`].
    outlasts_errors: AtomicBool,
    /// See [`Self::read_only_sessions`].
    read_only_sessions: AtomicU64,
    pub history: History,
    pub pooler: Arc<Pooler>,
    pub causes: RecentCauses,
}

/// Quotes `name` as an identifier of SQL.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Whether the server's message says that pg_hba.conf does not admit a connection with TLS. Matching on text is
/// acceptable here, because the result only selects the advice in an error.
fn is_of_hba(failed: &Failed) -> bool {
    let message = failed.to_string();
    message.contains("pg_hba.conf") && message.contains("SSL")
}

impl Server {
    /// Parses `url`, without connecting. Errors will name `cluster`.
    ///
    /// # Errors
    /// As [`Address::parse`].
    pub fn new(url: &str, cluster: Option<&ClusterName>, setup: Setup) -> Result<Self, Error> {
        let name = &setup.application[..setup.application.floor_char_boundary(MAX_NAME)];
        let address = Address::for_sessions(url, name.to_owned())?;
        let place = cluster.map_or_else(|| address.last().database(), |cluster| address.last().place(cluster));
        Ok(Self {
            address,
            setup,
            place,
            primary: Primary::default(),
            role: OnceLock::new(),
            outlasts_errors: AtomicBool::new(false),
            read_only_sessions: AtomicU64::new(0),
            history: History::default(),
            pooler: Arc::default(),
            causes: RecentCauses::default(),
        })
    }

    pub const fn timeouts(&self) -> &Timeouts {
        &self.setup.timeouts
    }

    /// How each host of the URL is reached now.
    pub async fn address(&self) -> Address {
        self.address.fresh().await
    }

    pub fn host_count(&self) -> usize {
        self.address.last().hosts.len()
    }

    /// The URL's `max_sessions`.
    pub fn max_sessions(&self) -> Option<usize> {
        self.address.last().max_sessions
    }

    /// A new session for statements that leave nothing behind, not even a prepared one. For all other statements, use
    /// [`Self::connect`].
    pub async fn connect_briefly(&self) -> Result<Session, Failed> {
        self.pooler.allow()?;
        self.primary.connect(&self.address().await, self.timeouts().connect).await
    }

    /// Whether the password is refused. This logs in to find out, unless a refusal is too recent for a retry.
    pub async fn refuses_password(&self) -> bool {
        if let Ok(session) = self.connect_briefly().await {
            self.close(session).await;
        }
        self.primary.logins.were_refused()
    }

    /// A session for a store that is being opened.
    pub async fn connect_first(&self) -> Result<Session, Error> {
        self.connect().await.map_err(|failed| self.refused(&failed))
    }

    /// Closes a session properly. If that fails, the server ends the session once it finds it dead.
    pub async fn close(&self, session: Session) {
        within(self.timeouts().connect, sqlx::Connection::close(session.connection)).await.ok();
    }

    /// Sets a session's schema, timeouts and durability.
    ///
    /// With `row_security` off, a statement fails if a policy applies to it. A row that a policy hid would pass for one
    /// that was never stored.
    ///
    /// `idle_session_timeout` exists from PostgreSQL 14 on, and `transaction_timeout` from 17 on. Either would end the
    /// session, and with it a manager's lock.
    pub async fn set_up(&self, connection: &mut PgConnection) -> Result<(), Failed> {
        let Setup { schema: Schema { name: schema, .. }, timeouts, always_replicate, .. } = &self.setup;
        // A timeout of 0 would mean none.
        let millis = |limit: Duration| limit.as_millis().max(1);
        let lock = millis(timeouts.lock);
        let statement = millis(timeouts.statement);
        let idle_transaction = millis(timeouts.idle_transaction);
        let Keepalives { idle, interval, count } = timeouts.keepalives;
        let unacknowledged = 1000 * (idle + interval * count);
        let durability = set_synchronous_commit(*always_replicate);

        let sql = format!(
            "SET search_path TO {schema}; SET lock_timeout = {lock}; SET statement_timeout = {statement}; \
             SET idle_in_transaction_session_timeout = {idle_transaction}; SET default_transaction_isolation = 'read committed'; \
             SET tcp_keepalives_idle = {idle}; SET tcp_keepalives_interval = {interval}; SET tcp_keepalives_count = {count}; \
             SET tcp_user_timeout = {unacknowledged}; SET row_security = off; {durability}; \
             SELECT set_config('idle_session_timeout', '0', false) WHERE current_setting('idle_session_timeout', true) IS NOT NULL; \
             SELECT set_config('transaction_timeout', '0', false) WHERE current_setting('transaction_timeout', true) IS NOT NULL; \
             SELECT current_user::text"
        );

        let role = self.bounded(fetch_last(connection, sql)).await?;
        self.role.get_or_init(|| role);
        Ok(())
    }

    /// Awaits an answer for as long as a session may be silent.
    pub async fn bounded<T>(&self, ask: impl Future<Output = sqlx::Result<T>>) -> Result<T, Failed> {
        within(self.timeouts().silence, ask).await
    }

    /// The timeline of the primary behind `connection`.
    pub async fn timeline(&self, connection: &mut PgConnection) -> Result<Option<u32>, Error> {
        timeline::read(connection, self.timeouts().silence).await.map_err(|failed| self.failure(&self.place, &failed))
    }

    /// The identifier that the server behind `connection` shares with its replicas. It is 0 if the server refuses to
    /// tell it.
    pub async fn system(&self, connection: &mut PgConnection) -> Result<u64, Error> {
        let system = timeline::read_system(connection, self.timeouts().silence).await;
        system.map(Option::unwrap_or_default).map_err(|failed| self.failure(&self.place, &failed))
    }

    /// Whether the server of `session` is still the primary, as far as we know. It is `false` once a server on a later
    /// timeline has been seen.
    pub fn is_current(&self, session: &Session) -> bool {
        self.primary.replaced(session.timeline).is_none()
    }

    /// Fails unless `session` answers within `limit`, and accepts writes. In the same round trip, the session catches up
    /// with the server's `synchronous_commit`.
    pub async fn check_writable(&self, session: &mut Session, limit: Duration) -> Result<(), Failed> {
        let durability = set_synchronous_commit(self.setup.always_replicate);
        let sql = format!("{durability}; SELECT {IS_READ_ONLY}");
        if within(limit, fetch_last(&mut session.connection, sql)).await? {
            self.note_read_only();
            return Err(Failed::Found(Cause::ReadOnly, format!("{} is read-only", session.endpoint)));
        }
        Ok(())
    }

    /// How many sessions have turned out to be read-only. When it rises, the others may be so too.
    pub(super) fn read_only_sessions(&self) -> u64 {
        self.read_only_sessions.load(Ordering::Relaxed)
    }

    pub(super) fn note_read_only(&self) {
        self.read_only_sessions.fetch_add(1, Ordering::Relaxed);
    }
}

/// What failures mean.
impl Server {
    /// From now on [`Self::failure`] and [`Self::refused`] report every error of the server as an outage. Callers then
    /// retry, and the process keeps running.
    pub fn outlast_errors(&self) {
        self.outlasts_errors.store(true, Ordering::Relaxed);
    }

    /// The error for a statement that failed at `place` and wrote nothing.
    pub fn unwritten(&self, place: &str, failed: &Failed) -> Error {
        if is_damage(failed) {
            return Error::Corrupt { place: place.to_owned(), what: failed.to_string() };
        }
        self.outage(place, failed)
    }

    /// As [`Self::unwritten`], but after [`Self::outlast_errors`] even damage is reported as an outage.
    pub fn failure(&self, place: &str, failed: &Failed) -> Error {
        if self.outlasts_errors.load(Ordering::Relaxed) && code(failed).is_some() {
            return self.outage(place, failed);
        }
        self.unwritten(place, failed)
    }

    /// Reports a failure at `place` as worth a retry, whatever its cause. A known cause is noted for `status`.
    pub fn outage(&self, place: &str, failed: &Failed) -> Error {
        if code(failed).is_some_and(|code| OF_ANOTHER_SESSION.contains(&code)) {
            // The statement has reached a different session from its connection's own. The relay's guard would have
            // caught that. So there is a pooler that was not recognized, and the connection has no guard.
            self.pooler.suspect();
        }
        if let Some(cause) = cause_of(failed) {
            self.causes.note(cause);
        }
        Error::Unavailable(format!("{place}: {}{}", failed.explained(), self.missing_grant(failed)))
    }

    /// The error for a failed statement that commits by itself. Its outcome is unknown unless it was certainly rolled
    /// back.
    pub fn failed_write(&self, failed: &Failed) -> Error {
        if is_rolled_back(failed) {
            return self.unwritten(&self.place, failed);
        }
        Error::Unknown(format!("{}: {failed}", self.place))
    }

    /// The error for a failure while the store is opened. Wrong credentials, certificates or privileges are reported as
    /// a misconfiguration with advice, because waiting does not fix them.
    pub fn refused(&self, failed: &Failed) -> Error {
        if cause_of(failed) == Some(Cause::TransactionMode) && !self.pooler.has_passed() {
            return Error::Misconfigured(format!("{}: {failed}; {}", self.place, Cause::TransactionMode.cure()));
        }
        if !is_misconfiguration(failed) {
            return self.unwritten(&self.place, failed);
        }

        let Address { hosts, password_advice, .. } = self.address.last();
        let policy = &hosts[0].relay.tls.policy;
        let tls = &policy.summary;
        let advice = match code(failed) {
            _ if is_tls(failed) => format!(" ({tls})"),
            _ if cause_of(failed) == Some(Cause::RowSecurity) => format!("; {}", Cause::RowSecurity),
            Some(WRONG_PASSWORD) => format!("; {password_advice}"),
            // No line of pg_hba.conf fits. The server does not say whether one would fit with TLS.
            Some(NOT_AUTHORIZED) if policy.encryption == Encryption::Never => {
                format!(
                    " ({tls}: if the server takes only connections over TLS, ask for them with sslmode=verify-full and sslrootcert=FILE)"
                )
            }
            Some(NOT_AUTHORIZED) if policy.encryption == Encryption::Preferred && is_of_hba(failed) => {
                format!(" ({tls}: if the server takes only connections without TLS, use sslmode=disable)")
            }
            Some(NOT_AUTHORIZED) => format!(" ({tls})"),
            _ => self.missing_grant(failed),
        };
        self.misconfigured(failed, &advice)
    }

    /// As [`Self::refused`], for the statement that creates the schema.
    pub(super) fn refused_schema(&self, failed: &Failed) -> Error {
        if code(failed) != Some(DENIED) {
            return self.refused(failed);
        }

        let [database, _, role] = self.names();
        let schema = self.setup.schema.name;
        let advice = format!(
            "; run GRANT CREATE ON DATABASE {database} TO {role}, or CREATE SCHEMA {schema} AUTHORIZATION {role}"
        );
        self.misconfigured(failed, &advice)
    }

    fn misconfigured(&self, failed: &Failed, advice: &str) -> Error {
        let why = format!("{}: {failed}{advice}", self.place);
        if self.outlasts_errors.load(Ordering::Relaxed) { Error::Unavailable(why) } else { Error::Misconfigured(why) }
    }

    /// The remedy for "permission denied". Empty for any other failure.
    fn missing_grant(&self, failed: &Failed) -> String {
        if code(failed) != Some(DENIED) || cause_of(failed) == Some(Cause::RowSecurity) {
            return String::new();
        }

        let [database, user, role] = self.names();
        let schema = self.setup.schema.name;
        if !refused(failed) {
            // The login failed, not a statement.
            return format!(
                "; run GRANT CONNECT ON DATABASE {database} TO {user}, and grant it any role that the URL sets"
            );
        }
        format!(
            "; let {role} own the schema {schema} and its tables, or run GRANT USAGE, CREATE ON SCHEMA {schema} TO {role}; \
             GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {role}"
        )
    }

    /// The database, the user that logs in, and the role whose rights count.
    fn names(&self) -> [String; 3] {
        let driver = self.address.last().hosts.swap_remove(0).driver;
        let user = driver.get_username();
        [driver.get_database().unwrap_or(user), user, self.role.get().map_or(user, String::as_str)].map(quoted)
    }
}
