//! Classifies the failures of calls to the server: whether a write may have happened, and whether the session is still
//! usable.

use super::causes::cause_of;
use super::trust;
use crate::cause::Cause;
use leasehold_model::unit::PASSWORD_REFUSED;
use sqlx::postgres::{PgDatabaseError, PgSeverity};
use std::fmt;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

/// The SQLSTATE of "permission denied".
pub(crate) const DENIED: &str = "42501";
/// The SQLSTATE of a wrong password.
pub(super) const WRONG_PASSWORD: &str = "28P01";
/// The SQLSTATE of any other refused login.
pub(super) const NOT_AUTHORIZED: &str = "28000";
/// The SQLSTATE of a duplicate in a unique index.
pub(crate) const UNIQUE_VIOLATION: &str = "23505";
/// The SQLSTATE of a lock timeout.
pub(crate) const LOCK_NOT_AVAILABLE: &str = "55P03";
/// The SQLSTATE of a write on a read-only session.
pub(super) const READ_ONLY: &str = "25006";
/// Our own SQLSTATE for a statement that was not run, because a pooler shares the sessions.
pub(super) const NOT_OUR_SESSION: &str = "55LH0";
/// The SQLSTATEs of a prepared statement that is missing, and of one that is there already.
pub(super) const OF_ANOTHER_SESSION: [&str; 2] = ["26000", "42P05"];

/// What a failure means to a store, which turns it into an error of its own.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// Nothing was written, and the same call may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The write may have happened, or may still happen.
    #[error("{0}")]
    Unknown(String),
    /// Nothing was written, because the tables are not as we made them.
    #[error("{place}: {what}")]
    Corrupt { place: String, what: String },
    /// The store cannot be opened until somebody changes the URL, the server or the build.
    #[error("{0}")]
    Misconfigured(String),
}

/// Why a call to the server brought no answer.
#[derive(Debug)]
pub(crate) enum Failed {
    /// An error of the driver, or one that it passes on from the server.
    Sql(sqlx::Error),
    /// The host has refused these credentials, now or at the last attempt.
    Authentication(Arc<sqlx::Error>),
    /// No answer came for this long.
    Silent(Duration),
    /// No host was found to be the primary.
    NoPrimary {
        /// The reason for each host.
        reasons: Vec<String>,
        /// The one cause to report for all of them.
        cause: Option<Cause>,
        /// Whether a host has not answered in time. That host may well accept writes.
        is_one_silent: bool,
    },
    /// One of our own checks has found this cause. The text is the evidence.
    Found(Cause, String),
}

impl Failed {
    /// What has happened, followed by its cause and cure if those are known.
    pub fn explained(&self) -> String {
        cause_of(self).map_or_else(|| self.to_string(), |cause| format!("{self}; {cause}"))
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authentication(error) => write!(f, "{PASSWORD_REFUSED}: {}", told(error)),
            Self::Sql(error) => f.write_str(&told(error)),
            Self::Silent(span) => write!(f, "no answer within {span:?}"),
            Self::NoPrimary { reasons, is_one_silent: true, .. } => {
                write!(f, "the database is slow or unreachable ({})", reasons.join("; "))
            }
            Self::NoPrimary { reasons, .. } => write!(f, "no server accepts writes ({})", reasons.join("; ")),
            Self::Found(_, evidence) => f.write_str(evidence),
        }
    }
}

/// The server's message with its SQLSTATE, or else the driver's message. The driver's own text for an error of the
/// server would add a line number of the server's source code.
pub(crate) fn told(error: &sqlx::Error) -> String {
    match (state(error), error.as_database_error()) {
        (Some(state), Some(said)) => format!("{} (SQLSTATE {state})", said.message()),
        _ => trust::explain(error).unwrap_or_else(|| error.to_string()),
    }
}

/// The SQLSTATE, if the server said one.
pub(super) fn state(error: &sqlx::Error) -> Option<&str> {
    Some(error.as_database_error()?.try_downcast_ref::<PgDatabaseError>()?.code())
}

/// The SQLSTATE, if the server said one.
pub(crate) fn code(failed: &Failed) -> Option<&str> {
    match failed {
        Failed::Sql(error) => state(error),
        Failed::Authentication(error) => state(error),
        Failed::Silent(_) | Failed::NoPrimary { .. } | Failed::Found(..) => None,
    }
}

/// Whether a connection failed for its credentials, its certificates or its database, so that waiting does not help.
pub(crate) fn is_misconfiguration(failed: &Failed) -> bool {
    is_tls(failed) || matches!(code(failed), Some(NOT_AUTHORIZED | WRONG_PASSWORD | "3D000" | DENIED))
}

/// Whether a login failed for its password, token or certificate, by any method.
pub(super) fn is_failed_authentication(error: &sqlx::Error) -> bool {
    let Some(said) = error.as_database_error().and_then(|it| it.try_downcast_ref::<PgDatabaseError>()) else {
        return false;
    };
    match said.code() {
        WRONG_PASSWORD => true,
        // These codes have other causes too, and PgBouncer uses 08P01 for all its errors. So the message is checked as
        // well. PostgreSQL may translate its message, so the name of the routine that failed is also accepted.
        NOT_AUTHORIZED | "08P01" => {
            said.routine() == Some("auth_failed") || said.message().to_lowercase().contains("authentication failed")
        }
        _ => false,
    }
}

/// Whether a connection failed because the server, the database, the role or a pooler has no free one.
pub(crate) fn is_full(failed: &Failed) -> bool {
    matches!(cause_of(failed), Some(Cause::NoConnection | Cause::PoolerFull))
}

/// Whether a connection failed for the way that TLS is set up.
pub(super) fn is_tls(failed: &Failed) -> bool {
    match failed {
        Failed::Sql(sqlx::Error::Configuration(_) | sqlx::Error::Tls(_)) => true,
        // The TLS library reports a problem with the server as an I/O error of the kind `InvalidData`. No other step of
        // connecting uses that kind.
        Failed::Sql(sqlx::Error::Io(why)) => why.kind() == ErrorKind::InvalidData,
        Failed::Sql(_)
        | Failed::Authentication(_)
        | Failed::Silent(_)
        | Failed::NoPrimary { .. }
        | Failed::Found(..) => false,
    }
}

/// Whether the server refused a statement, and keeps the session open. After any other failure, the state of the
/// session and of its statement is unknown.
pub(crate) fn refused(failed: &Failed) -> bool {
    let Failed::Sql(sqlx::Error::Database(error)) = failed else { return false };
    error.try_downcast_ref::<PgDatabaseError>().is_some_and(|error| matches!(error.severity(), PgSeverity::Error))
}

/// Whether the server refused a statement because of load: a deadlock, a lack of resources, a lock timeout or a
/// cancellation.
pub(crate) fn is_transient(failed: &Failed) -> bool {
    refused(failed)
        && code(failed).is_some_and(|code| ["40", "53", LOCK_NOT_AVAILABLE, "57"].iter().any(|it| code.starts_with(it)))
}

/// Whether the server refused a write because the session is read-only.
pub(crate) fn hit_read_only(failed: &Failed) -> bool {
    code(failed) == Some(READ_ONLY)
}

/// Whether a session may be used again after `answer`. A read-only session is not used again, because a new session may
/// reach the primary. Neither is a session that a pooler shares with other clients.
pub(crate) fn keeps_session<T>(answer: &Result<T, Failed>) -> bool {
    answer.as_ref().err().is_none_or(|failed| {
        refused(failed) && !matches!(cause_of(failed), Some(Cause::ReadOnly | Cause::TransactionMode))
    })
}

/// Whether a statement that commits by itself has surely written nothing. A cancellation (class 57) may come while the
/// commit is already on the disk, and a session that ended may have committed before.
pub(crate) fn is_rolled_back(failed: &Failed) -> bool {
    refused(failed) && code(failed).is_some_and(|code| !code.starts_with("57"))
}

/// Whether a table, a column or a value is not as we made it, or the server finds its data damaged.
///
/// Our statements are fixed and tested, so an error of the classes 22, 23 or 42 means that the tables have changed. A
/// missing privilege is no damage, because it can be granted again.
pub(super) fn is_damage(failed: &Failed) -> bool {
    const CORRUPT: [&str; 5] = ["22", "23", "42", "XX001", "XX002"];
    match code(failed) {
        Some(code) => {
            code != DENIED && cause_of(failed).is_none() && CORRUPT.iter().any(|class| code.starts_with(class))
        }
        None => matches!(
            failed,
            Failed::Sql(sqlx::Error::ColumnDecode { .. } | sqlx::Error::Decode(_) | sqlx::Error::ColumnNotFound(_))
        ),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use sqlx::ConnectOptions;
    use sqlx::postgres::{PgConnectOptions, PgSslMode};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// The driver's error for a server that answers a login so. `message` may end with further fields, after a NUL.
    pub async fn answer(code: &str, message: &str) -> sqlx::Error {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let serve = async {
            let (mut client, _) = listener.accept().await.unwrap();
            let body = format!("SFATAL\0C{code}\0M{message}\0\0");
            let length = (body.len() as u32 + 4).to_be_bytes();
            client.write_all(&[b"E", &length[..], body.as_bytes()].concat()).await.unwrap();
            client.read_to_end(&mut Vec::new()).await.ok();
        };

        let driver = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).ssl_mode(PgSslMode::Disable);
        tokio::join!(driver.connect(), serve).0.unwrap_err()
    }

    #[tokio::test]
    async fn t11_a_failed_authentication_counts_by_any_method() {
        for (code, message, expected) in [
            ("28P01", "password authentication failed", true),
            ("28000", "PAM authentication failed", true),
            ("28000", "LDAP-Authentifizierung fehlgeschlagen\0Rauth_failed", true),
            ("08P01", "SASL authentication failed", true),
            ("28000", "role is not permitted to log in", false),
            ("08P01", "no more connections allowed", false),
        ] {
            assert_eq!(is_failed_authentication(&answer(code, message).await), expected, "{message}");
        }
    }
}
