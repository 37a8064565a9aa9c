//! The audit's access to a cluster's oplogs in PostgreSQL. It reads them without a fence.

use super::chunks::chunk_if_any;
use super::error::{corrupt, unusable};
use super::setup::{self, TABLES};
use super::{Settings, rows};
use crate::oplog::audit::{AgentStatus, ChunkPage, Damage, Depth, OplogAudit, Page, Read, Record, in_order};
use crate::oplog::{EntryIndex, Error, Writer, signed};
use crate::postgres::{Failed, Pool, Purpose};
use async_trait::async_trait;
use leasehold_model::{ClusterName, ShardId};
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use sqlx::{Postgres, Row, query};
use std::fmt;
use std::time::Duration;

/// The number of sessions, which is also the number of concurrent calls.
const SESSIONS: usize = 4;
/// The statement timeout. It is longer than an executor's, because no request waits for an audit.
const STATEMENT: Duration = Duration::from_secs(60);

const CLUSTERS: &str = "SELECT id, name FROM clusters ORDER BY name";
const COUNT: &str = "SELECT count(*) FROM records WHERE cluster = $1";
const STRAY: &str = "SELECT count(*) FROM entries e WHERE NOT EXISTS (SELECT 1 FROM records r WHERE r.id = e.oplog)";
const STRAY_CHUNKS: &str =
    "SELECT count(*) FROM chunks c WHERE NOT EXISTS (SELECT 1 FROM records r WHERE r.id = c.oplog)";
const NAMES: &str = "SELECT agent FROM records WHERE cluster = $1 AND agent > $2 ORDER BY agent LIMIT $3";

/// Builds the query for a record and a page of its entries. They are consistent, because one statement reads both.
///
/// `$body` is the expression for an entry's body. The next index and the newest snapshot are those that a claim would
/// return.
macro_rules! page {
    ($body:literal) => {
        concat!(
            "SELECT r.agent, r.shard, r.epoch AS held_epoch, r.executor AS held_executor, r.state, r.base, \
             greatest(r.base, r.primary_from) AS primary_from, \
             greatest(r.base, (SELECT max(idx) + 1 FROM entries WHERE oplog = r.id)) AS next, \
             (SELECT max(idx) FROM entries WHERE oplog = r.id AND kind = 2 AND idx >= r.base) AS snapshot, \
             e.idx, e.epoch, e.executor, e.kind, e.key, octet_length(e.body)::bigint AS size, ",
            $body,
            " AS body FROM records r LEFT JOIN entries e ON e.oplog = r.id AND e.idx >= greatest($3::bigint, r.base, r.primary_from) \
             WHERE r.cluster = $1 AND r.agent = $2 ORDER BY e.idx LIMIT $4"
        )
    };
}
const HEADS: &str = page!("''::bytea");
const BODIES: &str = page!("e.body");

const CHUNKS: &str = "SELECT r.base, greatest(r.base, r.primary_from) AS primary_from, c.first, c.last, c.object, c.content \
    FROM records r LEFT JOIN chunks c ON c.oplog = r.id AND c.last >= greatest($3::bigint, r.base) \
    WHERE r.cluster = $1 AND r.agent = $2 ORDER BY c.last LIMIT $4";
const POSITIONS: &str = "SELECT e.key, e.idx FROM records r JOIN entries e ON e.oplog = r.id AND e.key = ANY ($3) AND e.idx >= r.base \
    WHERE r.cluster = $1 AND r.agent = $2";

const CLEAR: &str = "UPDATE records SET epoch = $3, executor = $4 \
    WHERE cluster = $1 AND agent = $2 AND epoch = $5 AND executor = $6 RETURNING id";

/// The oplogs of one cluster. Executors may be using them.
pub struct PostgresAudit {
    sessions: Pool,
    cluster: i32,
}

impl fmt::Debug for PostgresAudit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresAudit").field("place", &self.place()).finish_non_exhaustive()
    }
}

type Asked = Query<'static, Postgres, PgArguments>;

impl PostgresAudit {
    /// Opens the oplogs of `cluster` at `url`. This creates nothing in the database.
    ///
    /// # Errors
    /// [`Error::Invalid`] when the URL, the credentials or the tables are not right, or the cluster has no oplogs
    /// there; [`Error::Unavailable`] when the server is away.
    pub async fn open(url: &str, cluster: &ClusterName) -> Result<Self, Error> {
        let settings = Settings { statement_timeout: STATEMENT, silence: STATEMENT * 2, ..Settings::default() };
        let server = setup::server(url, cluster, &settings)?;
        let first = server.connect_first().await?;
        let sessions = Pool::open(&server, SESSIONS, Purpose::Inspection, first).await?;
        let mut lent = sessions.lend().await?;

        let newest = TABLES.stored_version(&server, lent.connection()).await?;
        let known = TABLES.newest_usable;
        if newest == 0 {
            return Err(unusable(&server.place, "no oplogs are here: the schema leasehold_oplogs is missing"));
        }
        if newest != known {
            let why =
                format!("schema version {newest}, this build reads {known}: use the build that the executors run");
            return Err(unusable(&server.place, why));
        }

        let place = format!("{}, table clusters", server.place);
        let listed = server.bounded(query(CLUSTERS).fetch_all(lent.connection())).await;
        let listed = listed.map_err(|failed| server.unwritten(&place, &failed))?;
        let mut names = Vec::new();
        let mut number = None;
        for row in &listed {
            let read = || Ok((row.try_get::<i32, _>(0)?, row.try_get::<String, _>(1)?));
            let (id, name) = read().map_err(|error: sqlx::Error| corrupt(&place, error))?;
            if name == cluster.as_str() {
                number = Some(id);
            }
            names.push(name);
        }
        let Some(cluster) = number else {
            let there = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
            return Err(unusable(
                &server.place,
                format!("this cluster has no oplogs here; clusters that have: {there}"),
            ));
        };
        sessions.put_back(lent);
        Ok(Self { sessions, cluster })
    }

    async fn rows(&self, asked: Asked) -> Result<Vec<PgRow>, Error> {
        Ok(self.sessions.read(asked).await?)
    }

    async fn number(&self, asked: Asked) -> Result<u64, Error> {
        let rows = self.rows(asked).await?;
        let value = rows.first().map_or(Ok(0), |row| row.try_get::<i64, _>(0));
        value
            .map(i64::unsigned_abs)
            .map_err(|error| self.sessions.server.unwritten(&self.place(), &Failed::Sql(error)).into())
    }
}

#[async_trait]
impl OplogAudit for PostgresAudit {
    fn place(&self) -> String {
        self.sessions.server.place.clone()
    }

    fn width(&self) -> usize {
        SESSIONS
    }

    /// Counts entries and chunks without a record. That covers the whole database, because such rows belong to no
    /// cluster.
    async fn faults(&self) -> Result<Vec<String>, Error> {
        let mut faults = Vec::new();
        for (what, asked) in [("entries", STRAY), ("chunks", STRAY_CHUNKS)] {
            let strays = self.number(query(asked)).await?;
            if strays > 0 {
                faults.push(format!("{strays} {what} without a record"));
            }
        }
        Ok(faults)
    }

    async fn count(&self) -> Result<u64, Error> {
        self.number(query(COUNT).bind(self.cluster)).await
    }

    async fn names(&self, after: Option<&str>, limit: u32) -> Result<Vec<String>, Error> {
        let after = after.unwrap_or_default().to_owned();
        let rows = self.rows(query(NAMES).bind(self.cluster).bind(after).bind(i64::from(limit))).await?;
        rows.iter().map(|row| row.try_get(0).map_err(|error| corrupt(&self.place(), error))).collect()
    }

    async fn page(&self, name: &str, from: EntryIndex, depth: Depth, limit: u32) -> Result<Option<Page>, Error> {
        let sql = match depth {
            Depth::Heads => HEADS,
            Depth::Bodies => BODIES,
        };
        let asked = query(sql).bind(self.cluster).bind(name.to_owned()).bind(signed(from.0)).bind(i64::from(limit));
        let rows = self.rows(asked).await?;

        let Some(first) = rows.first() else { return Ok(None) };
        let place = self.place();
        let record = record(first, &place).map_err(|error| Damage::record(&error));

        let mut entries = Vec::with_capacity(rows.len());
        let mut last = None;
        for row in &rows {
            let Some(index) = row.try_get::<Option<i64>, _>("idx").unwrap_or(Some(0)) else { continue };
            let index = index.unsigned_abs();
            last = Some(index);
            entries.push(read(row, &place).map_err(|error| Damage::entry(index, &error)));
        }

        let is_full = rows.len() >= limit as usize;
        let more = if is_full { last.map(|last| EntryIndex(last.saturating_add(1))) } else { None };
        Ok(Some(Page { record, entries, more, source: 0 }))
    }

    async fn chunks(&self, name: &str, from: EntryIndex, limit: u32) -> Result<Option<ChunkPage>, Error> {
        let asked = query(CHUNKS).bind(self.cluster).bind(name.to_owned()).bind(signed(from.0)).bind(i64::from(limit));
        let rows = self.rows(asked).await?;
        let Some(first) = rows.first() else { return Ok(None) };
        let place = self.place();
        let at = |column| rows::index(rows::get(first, column, &place)?, &place);
        let base = at("base")?;
        let primary_from = at("primary_from")?;

        let last = |row: &PgRow| row.try_get::<Option<i64>, _>("last").ok().flatten().unwrap_or(0).unsigned_abs();
        let chunks = rows.iter().filter_map(|row| {
            let chunk = chunk_if_any(row, &place).transpose()?;
            Some(chunk.map_err(|error| Damage::entry(last(row), &error)))
        });
        Ok(Some(ChunkPage { base, primary_from, chunks: chunks.collect(), source: 0 }))
    }

    async fn positions(&self, name: &str, keys: &[&str]) -> Result<Vec<Option<EntryIndex>>, Error> {
        let wanted: Vec<_> = keys.iter().map(|key| (*key).to_owned()).collect();
        let rows = self.rows(query(POSITIONS).bind(self.cluster).bind(name.to_owned()).bind(wanted)).await?;
        let place = self.place();
        let found = rows.iter().map(|row| {
            let key: String = rows::get(row, "key", &place)?;
            Ok((key, rows::index(rows::get(row, "idx", &place)?, &place)?))
        });
        in_order(keys, found)
    }

    async fn clear(&self, name: &str, found: Writer, to: Writer) -> Result<bool, Error> {
        let mut lent = self.sessions.lend().await?;
        let bytes = |writer: Writer| writer.executor.as_bytes().to_vec();
        let asked = query(CLEAR).bind(self.cluster).bind(name).bind(signed(to.epoch.get())).bind(bytes(to));
        let asked = asked.bind(signed(found.epoch.get())).bind(bytes(found));
        let answer = self.sessions.server.bounded(asked.fetch_optional(lent.connection())).await;
        if let Some(lost) = self.sessions.give_back(lent, &answer) {
            // The outcome is not read back. The operator learns that it is unknown, and can clear the oplog again.
            drop(self.sessions.bury(lost).await);
        }
        answer.map(|row| row.is_some()).map_err(|failed| self.sessions.server.failed_write(&failed).into())
    }
}

fn record(row: &PgRow, place: &str) -> Result<Record, Error> {
    let agent = rows::agent(row, place)?;
    let integer = |column| row.try_get::<i64, _>(column).map_err(|error| corrupt(place, error));
    let index = |column| {
        let value = integer(column)?;
        let index = u64::try_from(value).ok().filter(|index| *index > 0);
        index.map(EntryIndex).ok_or_else(|| corrupt(place, format!("{column} {value}: 1 and more make sense")))
    };

    let shard = integer("shard")?;
    let shard = u32::try_from(shard);
    let state = row.try_get::<i16, _>("state").map_err(|error| corrupt(place, error))?;
    let standing = AgentStatus::numbered(i64::from(state)).map_err(|what| corrupt(place, what))?;
    let snapshot: Option<i64> = row.try_get("snapshot").map_err(|error| corrupt(place, error))?;
    Ok(Record {
        agent,
        shard: ShardId(shard.map_err(|_| corrupt(place, "its shard: 0 to 4294967295 make sense"))?),
        writer: rows::writer(row, "held_epoch", "held_executor", place)?,
        standing,
        base: index("base")?,
        primary_from: index("primary_from")?,
        next: index("next")?,
        snapshot: snapshot.map(|at| EntryIndex(at.unsigned_abs())),
        faults: Vec::new(),
    })
}

fn read(row: &PgRow, place: &str) -> Result<Read, Error> {
    let entry = rows::entry_if_any(row, place)?.ok_or_else(|| corrupt(place, "no index"))?;
    let size: i64 = row.try_get("size").map_err(|error| corrupt(place, error))?;
    Ok(Read { entry, size: size.unsigned_abs() })
}
