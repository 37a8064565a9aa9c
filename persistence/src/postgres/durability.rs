//! What a commit waits for, and the server's settings that weaken it.

use super::{Error, Server};
use crate::warning::Warning;
use sqlx::postgres::PgConnection;
use sqlx::{FromRow, raw_sql};

/// SQL for whether the commits of the asking session wait for a replica. W10: a list of synchronous replicas is not enough.
pub(super) const WAITS_FOR_REPLICA: &str = "(current_setting('synchronous_standby_names') <> '' \
    AND current_setting('synchronous_commit') NOT IN ('local', 'off'))";

/// SQL for whether the server is Neon's. There a commit waits for other machines that store the log, and the server's own disk
/// is only a cache, so its settings for that disk weaken nothing.
const IS_NEON: &str = "coalesce(current_setting('neon.tenant_id', true), '') <> ''";

/// SQL that makes a session's commits wait for the server's disk.
pub(super) const WAIT_FOR_DISK: &str =
    "SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

/// SQL that also makes them wait for the synchronous replicas. It always sets a value, so that a reload cannot weaken it.
pub(super) const WAIT_FOR_REPLICAS: &str = "SELECT set_config('synchronous_commit', \
    CASE WHEN setting IN ('local', 'off') THEN 'on' ELSE setting END, false) FROM current_setting('synchronous_commit') AS setting";

const IGNORES_REPLICA: &str = "synchronous_commit is local, so commits do not wait for the synchronous replica and a failover can lose them; \
    set synchronous_commit = on for this role";

/// What a login gets from the server, its role, its database and its URL.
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
    /// Asks a session that is not set up yet.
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

    /// All that weakens the server's promises, in words.
    pub fn messages(&self) -> Vec<String> {
        let replica = self.ignores_replica().then(|| IGNORES_REPLICA.to_owned());
        self.warnings().iter().map(Warning::to_string).chain(replica).collect()
    }

    fn ignores_replica(&self) -> bool {
        self.names_replicas && self.synchronous_commit == "local"
    }

    fn warnings(&self) -> Vec<Warning> {
        let warnings = [
            (!self.fsync, Warning::PostgresUnsafe("fsync")),
            (!self.full_page_writes, Warning::PostgresUnsafe("full_page_writes")),
            (self.synchronous_commit == "off", Warning::PostgresAsynchronous),
        ];
        warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning)).collect()
    }
}

/// What weakens the server's promises, asked of a session that is not set up yet. Logs if the store's commits will not wait for
/// the synchronous replicas, which the released [`Warning`] cannot say.
pub(crate) async fn check(server: &Server, connection: &mut PgConnection) -> Result<Vec<Warning>, Error> {
    let found = server.bounded(Durability::of(connection)).await;
    let found = found.map_err(|failed| server.unwritten(&server.place, &failed))?;
    if found.ignores_replica() && !server.setup.always_replicate {
        tracing::warn!(place = server.place, "{IGNORES_REPLICA}");
    }
    Ok(found.warnings())
}
