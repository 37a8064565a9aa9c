//! Finds what keeps vacuum from removing old row versions, so that `status` can name it.
//!
//! Each renewal of a manager's row leaves a dead version behind. While an old snapshot keeps those, every later renewal
//! reads them all. The same happens to the other rows that change often, such as those of shards and of busy objects.
//!
//! PostgreSQL does not say since when a replication slot or a standby has held its snapshot, and it hides the times of
//! other roles' sessions. An age in transactions says nothing either, because a busy database uses millions during a
//! short backup. So the measure is the number of dead versions in the table `managers`. It grows at a fixed rate
//! whatever else the database does, and every role can read it.

use super::session::fetch_as_login;
use leasehold_model::report::span;
use sqlx::postgres::PgConnection;
use std::fmt;

/// What has held vacuum back for too long.
#[derive(Debug, Clone)]
pub(crate) enum VacuumBlocker {
    Session(BlockingSession),
    PreparedTransaction {
        id: String,
        database: String,
    },
    ReplicationSlot {
        name: String,
    },
    /// A standby with `hot_standby_feedback` and without a slot. `sender` is its process at the primary.
    Standby {
        sender: String,
        application: String,
    },
}

/// A session with an old transaction.
#[derive(Debug, Clone)]
pub(crate) struct BlockingSession {
    pid: String,
    role: String,
    application: String,
    /// How long its transaction has been open. `None` if this role may not see that.
    open_ms: Option<u64>,
    is_idle: bool,
}

/// Finds the oldest holder of a snapshot, if vacuum has been held back for an hour or two.
pub(crate) async fn find_blocker(connection: &mut PgConnection) -> sqlx::Result<Option<VacuumBlocker>> {
    type Row = (String, String, String, String, Option<i64>, bool);
    let found: Option<Row> = fetch_as_login(connection, include_str!("vacuum.sql")).await?;
    let Some((sort, name, owner, application, open_ms, is_idle)) = found else { return Ok(None) };

    Ok(Some(match sort.as_str() {
        "prepared" => VacuumBlocker::PreparedTransaction { id: name, database: owner },
        "slot" => VacuumBlocker::ReplicationSlot { name },
        "standby" => VacuumBlocker::Standby { sender: name, application },
        _ => {
            let open_ms = open_ms.map(i64::unsigned_abs);
            VacuumBlocker::Session(BlockingSession { pid: name, role: owner, application, open_ms, is_idle })
        }
    }))
}

impl fmt::Display for VacuumBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("vacuum is blocked, so PostgreSQL gets slower by the hour: ")?;
        match self {
            Self::Session(session) => session.fmt(f),
            Self::PreparedTransaction { id, database } => write!(
                f,
                "the prepared transaction {id:?} in the database {database:?} is not finished; \
                 run COMMIT PREPARED or ROLLBACK PREPARED there"
            ),
            Self::ReplicationSlot { name } => write!(
                f,
                "the replication slot {name} holds an old snapshot; end the long query on its standby, or if that standby is \
                 gone, run SELECT pg_drop_replication_slot('{name}')"
            ),
            Self::Standby { sender, application } => write!(
                f,
                "the standby {application:?} (process {sender} in pg_stat_replication) holds an old snapshot; \
                 end the long query there, or turn its hot_standby_feedback off"
            ),
        }
    }
}

impl fmt::Display for BlockingSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pid, role, application, open_ms, is_idle } = self;
        write!(f, "session {pid} (role {role:?}, application {application:?}) ")?;
        match (open_ms, is_idle) {
            (Some(ms), true) => write!(f, "is idle in a transaction that began {} ago", span(*ms))?,
            (Some(ms), false) => write!(f, "runs a transaction that began {} ago", span(*ms))?,
            (None, _) => f.write_str("has an old transaction")?,
        }
        write!(f, "; let it finish, or run SELECT pg_terminate_backend({pid})")
    }
}
