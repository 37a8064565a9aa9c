//! What a commit waits for, and the server's settings that weaken it.
//!
//! A reload of the server's configuration can turn `synchronous_commit` off between any two statements. So each session
//! sets a value of its own, which a reload does not change. A reload can also ask for more than that value, so a session
//! that lives long sets it again from time to time.

use super::{Error, Server};
use crate::warning::Warning;
use sqlx::postgres::PgConnection;
use sqlx::{FromRow, raw_sql};

/// SQL for whether the commits of the asking session wait for a replica. The server must list synchronous replicas, and
/// the session's `synchronous_commit` must wait for them.
pub(super) const WAITS_FOR_REPLICA: &str = "(current_setting('synchronous_standby_names') <> '' \
    AND current_setting('synchronous_commit') NOT IN ('local', 'off'))";

/// SQL for whether the server is Neon's. There a commit waits for other machines that store the log, and the server's
/// own disk is only a cache, so its settings for that disk weaken nothing.
const IS_NEON: &str = "coalesce(current_setting('neon.tenant_id', true), '') <> ''";

/// SQL that gives a session the server's present `synchronous_commit` as its own value, but `on` in place of `off`. With
/// `always_replicate`, `on` replaces `local` too.
pub(super) fn set_synchronous_commit(always_replicate: bool) -> String {
    let too_weak = if always_replicate { "'off', 'local'" } else { "'off'" };
    format!(
        "RESET synchronous_commit; SELECT set_config('synchronous_commit', \
         CASE WHEN setting IN ({too_weak}) THEN 'on' ELSE setting END, false) \
         FROM current_setting('synchronous_commit') AS setting"
    )
}

const IGNORES_REPLICA: &str = "synchronous_commit is local, so commits do not wait for the synchronous replica and a failover can lose them; \
    set synchronous_commit = on for this role";

/// The settings that decide how durable a login's commits are. They come from the server, the role, the database and
/// the URL.
pub(crate) struct Durability {
    /// The value of `synchronous_commit`.
    pub synchronous_commit: String,
    /// Whether the server has a list of synchronous replicas.
    pub names_replicas: bool,
    /// Whether commits wait for them.
    pub waits_for_replica: bool,
    fsync: bool,
    full_page_writes: bool,
}

impl Durability {
    /// Reads the settings. The session must not be set up yet, because that changes `synchronous_commit`.
    pub async fn of(connection: &mut PgConnection) -> sqlx::Result<Self> {
        let row = raw_sql(sqlx::AssertSqlSafe(Self::query())).fetch_one(connection).await?;
        FromRow::from_row(&row).map(Self::from_row)
    }

    /// SQL for the row of [`Self::from_row`].
    pub fn query() -> String {
        format!(
            "SELECT current_setting('synchronous_commit'), current_setting('synchronous_standby_names') <> '', \
             {WAITS_FOR_REPLICA}, current_setting('fsync')::boolean OR {IS_NEON}, \
             current_setting('full_page_writes')::boolean OR {IS_NEON}"
        )
    }

    pub fn from_row(row: (String, bool, bool, bool, bool)) -> Self {
        let (synchronous_commit, names_replicas, waits_for_replica, fsync, full_page_writes) = row;
        Self { synchronous_commit, names_replicas, waits_for_replica, fsync, full_page_writes }
    }

    /// A message for each setting that can lose commits.
    pub fn messages(&self) -> Vec<String> {
        let mut messages = Vec::from_iter(self.warnings().iter().map(Warning::to_string));
        if self.ignores_replica() {
            messages.push(IGNORES_REPLICA.to_owned());
        }
        messages
    }

    fn ignores_replica(&self) -> bool {
        self.names_replicas && self.synchronous_commit == "local"
    }

    fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        if !self.fsync {
            warnings.push(Warning::PostgresUnsafe("fsync"));
        }
        if !self.full_page_writes {
            warnings.push(Warning::PostgresUnsafe("full_page_writes"));
        }
        if self.synchronous_commit == "off" {
            warnings.push(Warning::PostgresAsynchronous);
        }
        warnings
    }
}

/// The warnings about settings that can lose commits. The session must not be set up yet.
///
/// If the store's commits will not wait for the synchronous replicas, that is logged here, because
/// [`Warning`] has no variant for it.
pub(crate) async fn check(server: &Server, connection: &mut PgConnection) -> Result<Vec<Warning>, Error> {
    let found = server.bounded(Durability::of(connection)).await;
    let found = found.map_err(|failed| server.unwritten(&server.place, &failed))?;
    if found.ignores_replica() && !server.setup.always_replicate {
        tracing::warn!(place = server.place, "{IGNORES_REPLICA}");
    }
    Ok(found.warnings())
}
