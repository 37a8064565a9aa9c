//! The table `units`, in which each running unit keeps a note for the others.
//!
//! A *unit* is one `shard-manager up`. The first unit makes the table, and no write waits for a replica. A row is
//! *live* while it is renewed and its unit holds the advisory lock that is named after it. In a copy of the database no
//! row is live, because locks are not copied.

use super::ClusterValues;
use super::database::Database;
use super::values::look_up;
use crate::cluster::Error;
use crate::postgres::schema::Table;
use leasehold_model::contact::{LIVE_FOR, Note};
use sqlx::query_as;

pub(super) const UNITS: Table = (
    "units",
    "id TEXT PRIMARY KEY, cluster TEXT NOT NULL, note TEXT NOT NULL, started TIMESTAMPTZ NOT NULL, \
     seen TIMESTAMPTZ NOT NULL",
);

/// Selects the notes of the live units of the cluster $1, whose rows stay live for $2 seconds.
const NOTES: &str = "WITH recent AS MATERIALIZED (SELECT id, note FROM leasehold.units WHERE cluster = $1 \
     AND seen > now() - make_interval(secs => $2) ORDER BY started LIMIT 1024) \
     SELECT note FROM recent \
     WHERE NOT pg_try_advisory_xact_lock_shared(hashtextextended('leasehold unit ' || id, 0))";

/// The row of a live unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitRow {
    /// Identifies one run of the unit.
    pub id: String,
    /// What the unit tells the others.
    pub note: String,
    /// When the unit last renewed the row, on the server's clock.
    pub seen_ms: i64,
    /// The server's process id for the session that has read the row.
    pub read_by: i32,
}

/// A note that cannot be parsed is left out. The units report it in their rounds.
fn parse_notes(rows: Vec<(String,)>) -> Vec<Note> {
    rows.into_iter().filter_map(|(note,)| serde_json::from_str(&note).ok()).collect()
}

impl ClusterValues {
    /// Stores the `note` of the unit `id`, and removes dead rows, in one statement. Returns the live rows, including
    /// this unit's, with the oldest unit first. The `padding` travels to the server and back, and is not stored.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn renew_unit(&self, id: &str, note: &str, padding: &[u8]) -> Result<Vec<UnitRow>, Error> {
        // The parameters are the cluster ($1), the id ($2), the note ($3), the seconds for which a row stays live ($4),
        // and the padding ($5). The steps are:
        //
        // - `dead` removes the rows that were not renewed for an hour.
        // - `own` stores this unit's row, and takes its lock.
        // - `recent` selects the other rows that were renewed in time.
        // - The final query returns this unit's row, and the recent rows whose lock is held. This unit's row comes
        //   with the padding.
        const RENEW: &str = "WITH dead AS (DELETE FROM units WHERE id IN (SELECT id FROM units WHERE cluster = $1 \
             AND id <> $2 AND seen < now() - interval '1 hour' FOR UPDATE SKIP LOCKED)), \
             own AS (INSERT INTO units VALUES ($2, $1, $3, now(), now()) \
             ON CONFLICT (id) DO UPDATE SET note = excluded.note, seen = excluded.seen \
             RETURNING id, note, started, seen, set_config('synchronous_commit', 'off', true), \
             pg_try_advisory_lock(hashtextextended('leasehold unit ' || id, 0))), \
             recent AS MATERIALIZED (SELECT id, note, started, seen FROM units WHERE cluster = $1 AND id <> $2 \
             AND seen > now() - make_interval(secs => $4) ORDER BY started LIMIT 1024) \
             SELECT id, note, (extract(epoch FROM seen) * 1000)::bigint, pg_backend_pid(), \
             CASE WHEN id = $2 THEN $5::bytea END \
             FROM (SELECT id, note, started, seen FROM own \
             UNION ALL SELECT * FROM recent \
             WHERE NOT pg_try_advisory_xact_lock_shared(hashtextextended('leasehold unit ' || id, 0))) AS live \
             ORDER BY started, id";

        let renew = query_as(RENEW).bind(self.database.cluster.as_str()).bind(id).bind(note);
        let renew = renew.bind(LIVE_FOR.as_secs_f64()).bind(padding);
        let rows: Vec<(_, _, _, _, Option<Vec<u8>>)> = self.fetch_from(&self.units, renew).await?;
        Ok(rows.into_iter().map(|(id, note, seen_ms, read_by, _)| UnitRow { id, note, seen_ms, read_by }).collect())
    }

    /// The notes of the live units, other than the one that this session renews.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn notes_of_other_units(&self) -> Result<Vec<Note>, Error> {
        let notes = query_as::<_, (String,)>(NOTES).bind(self.database.cluster.as_str()).bind(LIVE_FOR.as_secs_f64());
        Ok(parse_notes(self.fetch_from(&self.units, notes).await?))
    }

    /// The notes of the live units, for a process that is no unit. `None` if this role sees no sign that units run the
    /// cluster. It changes nothing, and keeps no session.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) async fn look_up_notes(&self) -> Result<Option<Vec<Note>>, Error> {
        const READABLE: &str = "SELECT count(*) = 2 FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
             WHERE nspname = 'leasehold' AND relname IN ('units', 'cluster_values') \
             AND has_schema_privilege(pg_namespace.oid, 'USAGE') AND has_table_privilege(pg_class.oid, 'SELECT')";
        // Only units store such values, and they stay when all units have stopped.
        const HAS_UNITS: &str = "SELECT EXISTS (SELECT FROM leasehold.cluster_values WHERE cluster = $1)";

        let Database { server, cluster, .. } = &*self.database;
        let mut session = server.connect_briefly().await.map_err(|failed| server.refused(&failed))?;
        let find = async {
            for condition in [query_as(READABLE), query_as(HAS_UNITS).bind(cluster.as_str())] {
                if look_up::<(bool,)>(&mut session.connection, condition).await? != [(true,)] {
                    return Ok(None);
                }
            }
            let notes = query_as::<_, (String,)>(NOTES).bind(cluster.as_str()).bind(LIVE_FOR.as_secs_f64());
            Ok(Some(parse_notes(look_up(&mut session.connection, notes).await?)))
        };
        Ok(server.bounded(find).await.map_err(|failed| server.refused(&failed))?)
    }

    /// Sends `padding` to the server and back. It needs no table.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn echo(&self, padding: &[u8]) -> Result<(), Error> {
        self.link.fetch(query_as::<_, (Vec<u8>,)>("SELECT $1::bytea").bind(padding)).await.map(drop)
    }

    /// Removes the row of the unit `id`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn remove_unit(&self, id: &str) -> Result<(), Error> {
        const REMOVE: &str = "DELETE FROM units WHERE id = $1 RETURNING set_config('synchronous_commit', 'off', true)";
        self.fetch_from(&self.units, query_as::<_, ()>(REMOVE).bind(id)).await.map(drop)
    }
}
