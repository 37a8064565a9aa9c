//! Finds the [`Cause`] of a failure, and remembers it for `status`.

use super::error::{DENIED, Failed, LOCK_NOT_AVAILABLE, NOT_OUR_SESSION, OF_ANOTHER_SESSION, READ_ONLY, state};
use super::session::fetch_as_login;
use crate::cause::Cause;
use leasehold_model::poison::abort_or_recover;
use sqlx::postgres::{PgConnection, PgDatabaseError};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The messages with which PgBouncer and Supavisor report that they are full. A pooler uses one SQLSTATE for all its
/// errors, so only the text identifies the error.
const POOLER_FULL: [&str; 5] = [
    "no more connections allowed",
    "client connections exceeded",
    "query_wait_timeout",
    "max clients reached",
    "max client connections reached",
];

/// The known cause of a failure. It is `None` for any other failure, such as that of a server which is down.
pub(crate) fn cause_of(failed: &Failed) -> Option<Cause> {
    let error = match failed {
        Failed::Sql(error) => error,
        Failed::Silent(_) | Failed::Authentication(_) => return None,
        Failed::NoPrimary { cause, .. } => return *cause,
        Failed::Found(cause, _) => return Some(*cause),
    };
    match state(error)? {
        READ_ONLY => Some(Cause::ReadOnly),
        "53100" => Some(Cause::DiskFull),
        "53300" => Some(Cause::NoConnection),
        LOCK_NOT_AVAILABLE => Some(Cause::Locked),
        DENIED if is_of_row_security(error) => Some(Cause::RowSecurity),
        code if code == NOT_OUR_SESSION || OF_ANOTHER_SESSION.contains(&code) => Some(Cause::TransactionMode),
        "08P01" | "XX000" => {
            let message = error.as_database_error()?.message().to_lowercase();
            POOLER_FULL.iter().any(|words| message.contains(words)).then_some(Cause::PoolerFull)
        }
        _ => None,
    }
}

/// Whether a policy would have applied to the statement. That has the SQLSTATE of a missing privilege, and PostgreSQL
/// may translate its message. So the routine that has failed identifies it.
fn is_of_row_security(error: &sqlx::Error) -> bool {
    let said = error.as_database_error().and_then(|it| it.try_downcast_ref::<PgDatabaseError>());
    said.is_some_and(|said| said.routine() == Some("check_enable_rls"))
}

/// The one cause to report for the failures of several hosts.
///
/// Normally every host except the primary is read-only. So `ReadOnly` is reported only if all hosts are read-only.
pub(crate) fn cause_of_all(hosts: &[Option<Cause>]) -> Option<Cause> {
    let others = hosts.iter().copied().filter(|cause| *cause != Some(Cause::ReadOnly));
    others.max().unwrap_or(Some(Cause::ReadOnly))
}

/// Finds a session whose lock keeps one of our tables from being written. A session that still waits for such a lock
/// counts too, because writes queue behind it.
///
/// A transaction that is known to be younger than two seconds does not count. Neither does autovacuum, which gives up
/// its lock when another session needs it.
pub(crate) async fn find_lock(connection: &mut PgConnection) -> sqlx::Result<Option<Failed>> {
    const FIND: &str = "SELECT pid, nspname || '.' || relname FROM pg_locks JOIN pg_stat_activity USING (pid) \
         JOIN pg_class ON pg_class.oid = relation JOIN pg_namespace ON pg_namespace.oid = relnamespace \
         WHERE locktype = 'relation' AND datname = current_database() AND relkind IN ('r', 'p') \
         AND nspname IN ('leasehold', 'leasehold_objects') \
         AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock') \
         AND usesysid IS NOT NULL AND coalesce(xact_start < now() - interval '2 seconds', true) \
         ORDER BY granted DESC LIMIT 1";
    let found: Option<(i32, String)> = fetch_as_login(connection, FIND).await?;
    Ok(found.map(|(pid, table)| Failed::Found(Cause::Locked, format!("session {pid} locks the table {table}"))))
}

/// Remembers the causes of recent failures, so that `status` shows those that last.
#[derive(Default)]
pub(crate) struct RecentCauses(Mutex<BTreeMap<Cause, Streak>>);

/// When the first and the last failure of a series with one cause happened.
struct Streak {
    first: Instant,
    last: Instant,
}

/// When `status` shows a cause.
struct Thresholds {
    /// How long failures must have recurred.
    shown_after: Duration,
    /// How long after its last failure the cause is forgotten.
    kept_for: Duration,
}

const fn thresholds(cause: Cause) -> Thresholds {
    if matches!(cause, Cause::DiskFull) {
        // Writes that need no new page still succeed, so failures may be rare.
        return Thresholds { shown_after: Duration::ZERO, kept_for: Duration::from_secs(30) };
    }
    Thresholds { shown_after: Duration::from_secs(3), kept_for: Duration::from_secs(8) }
}

impl RecentCauses {
    pub fn note(&self, cause: Cause) {
        let mut causes = self.0.lock().unwrap_or_else(abort_or_recover);
        let now = Instant::now();
        let first = match causes.get(&cause) {
            Some(streak) if now - streak.last < thresholds(cause).kept_for => streak.first,
            Some(_) | None => now,
        };
        causes.insert(cause, Streak { first, last: now });
    }

    /// The causes that `status` shows now.
    pub fn lasting(&self) -> Vec<Cause> {
        let causes = self.0.lock().unwrap_or_else(abort_or_recover);
        let mut lasting = Vec::new();
        for (&cause, streak) in causes.iter() {
            let Thresholds { shown_after, kept_for } = thresholds(cause);
            if streak.last - streak.first >= shown_after && streak.last.elapsed() < kept_for {
                lasting.push(cause);
            }
        }
        lasting
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::error::tests::answer;

    #[tokio::test(start_paused = true)]
    async fn u17_a_cause_is_shown_only_while_it_recurs() {
        let causes = RecentCauses::default();
        for (pause, is_shown) in [(0, false), (2, false), (2, true), (7, true), (9, false)] {
            tokio::time::advance(Duration::from_secs(pause)).await;
            causes.note(Cause::Locked);
            assert_eq!(causes.lasting() == [Cause::Locked], is_shown, "after {pause} s");
        }
    }

    #[tokio::test]
    async fn u17_a_pooler_at_its_limit_for_a_database_or_a_user_is_full() {
        for limit in ["max_db_client_connections", "max_user_client_connections"] {
            let error = answer("08P01", &format!("client connections exceeded ({limit})")).await;
            assert_eq!(cause_of(&Failed::Sql(error)), Some(Cause::PoolerFull));
        }
    }

    #[test]
    fn u17_a_replica_beside_a_failed_primary_is_not_the_cause() {
        let (replica, full) = (Some(Cause::ReadOnly), Some(Cause::NoConnection));
        assert_eq!([replica, None, full].map(|other| cause_of_all(&[replica, other])), [replica, None, full]);
    }
}
