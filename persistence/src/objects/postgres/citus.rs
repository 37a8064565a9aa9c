//! Checks the workers of a Citus cluster.
//!
//! A copy of the coordinator, such as a restored backup, still points at the original's workers, and would write to the
//! same objects. So a store refuses a worker through which another coordinator serves objects. It also warns of workers
//! whose settings can lose commits.

use super::partitions::{Columns, Route};
use super::{PostgresObjectStore, distribute};
use crate::objects::Error;
use crate::postgres::durability::Durability;
use crate::postgres::pool::Lent;
use crate::postgres::{Pool, Server};
use futures::future::join_all;
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row, query, query_as, query_scalar};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// A coordinator counts as serving objects for this long after its last statement on a worker. Even an idle executor
/// sends a statement every 2 s.
const SERVES_FOR: Duration = Duration::from_secs(5);
/// How long a starting store waits for the checks of the workers. A slower worker is checked before its first
/// statement.
const START_PATIENCE: Duration = Duration::from_secs(2);
/// How often the workers' settings are checked again, because workers are added and replaced while the service runs.
const WATCH_EVERY: Duration = Duration::from_secs(30);

/// The nodes that have partitions.
pub(super) struct Workers {
    pub coordinator: Pool,
    pub partitions: Vec<Arc<PostgresObjectStore>>,
}

impl Workers {
    /// Fails if the coordinator is a copy. Otherwise it watches the workers until the returned tasks are dropped.
    pub async fn start(self, url: &str) -> Result<JoinSet<()>, Error> {
        let mut checks = JoinSet::new();
        for (_, store) in self.list().await? {
            checks.spawn(async move {
                let checked = store.check_coordinator(store.readers.lend().await?, &store.readers).await?;
                Ok::<_, Error>(checked.map(|lent| store.readers.put_back(lent)))
            });
        }

        let deadline = Instant::now() + START_PATIENCE;
        while let Ok(Some(checked)) = timeout_at(deadline, checks.join_next()).await {
            if matches!(checked, Ok(Ok(None))) {
                return Err(other_coordinator(&self.coordinator.server));
            }
        }

        // Do not abort the unfinished checks. A check that runs until its own deadline also ends its session at the
        // server.
        checks.detach_all();
        Ok(JoinSet::from_iter([self.watch(url.to_owned())]))
    }

    /// The address of each worker, with the store of one of its partitions.
    async fn list(&self) -> Result<Vec<(String, Arc<PostgresObjectStore>)>, Error> {
        const LIST: &str = "SELECT nodename || ':' || nodeport, min(number) \
             FROM pg_dist_shard JOIN pg_dist_shard_placement USING (shardid), layout, generate_series(0, partitions - 1) number \
             WHERE logicalrelid = 'leasehold_partitions.partitions'::regclass \
                 AND hashint4(number) BETWEEN shardminvalue::int AND shardmaxvalue::int GROUP BY 1";
        let rows = self.coordinator.read(query(LIST)).await?;
        let store = |number: i32| Arc::clone(&self.partitions[number.unsigned_abs() as usize]);
        Ok(rows.iter().map(|row| (row.get(0), store(row.get(1)))).collect())
    }

    async fn watch(self, url: String) {
        let mut logged = HashSet::new();
        let mut is_upgrade_settled = false;
        loop {
            match self.log_durability(&mut logged).await {
                // Log this only at debug level, because `status` reports the partitions of a worker that does not
                // answer.
                Err(error) => tracing::debug!(%error, "a worker could not be asked for its settings"),
                // The upgrade changes the schema, which needs every worker to answer.
                Ok(()) if !is_upgrade_settled => is_upgrade_settled = self.upgrade(&url).await,
                Ok(()) => {}
            }
            sleep(WATCH_EVERY).await;
        }
    }

    /// Logs each warning about a worker's durability that is not in `logged` yet. It fails if a worker does not answer,
    /// but only after it has logged the warnings of the others.
    async fn log_durability(&self, logged: &mut HashSet<(String, String)>) -> Result<(), Error> {
        let workers = self.list().await?;
        let answers = join_all(workers.iter().map(|(_, store)| store.durability())).await;
        for ((worker, _), found) in workers.iter().zip(&answers) {
            for warning in found.iter().flatten().flat_map(Durability::messages) {
                if logged.insert((worker.clone(), warning.clone())) {
                    tracing::warn!(worker, "{warning}");
                }
            }
        }
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    /// Applies distribute/guards.sql if the database lacks it, as it does if version 0.1.4 has converted it. Returns
    /// `false` if that has failed, and is worth another try.
    async fn upgrade(&self, url: &str) -> bool {
        let added = async {
            let has_guards = !self.coordinator.read(query(distribute::FIND_GUARDS)).await?.is_empty();
            if has_guards { Ok(()) } else { distribute::add_guards(url).await }
        };
        let Err(error) = added.await else { return true };
        tracing::warn!(
            %error,
            "the tables of objects lack their guards against commands of Citus that rewrite or separate them; run \
             `shard-manager objects distribute` as their owner, which needs no stop"
        );
        matches!(error, Error::Invalid(_))
    }
}

pub(super) fn other_coordinator(server: &Server) -> Error {
    Error::Unavailable(format!(
        "{}: another coordinator of Citus serves objects through the same workers. If this one is a copy, give it its own \
         workers with citus_update_node. After a failover, this ends {SERVES_FOR:?} after the last use of the former one",
        server.place
    ))
}

impl PostgresObjectStore {
    /// Checks that no other coordinator serves through this partition's worker. Returns the session if none does, and
    /// `None` otherwise. A server that has passed is not checked again.
    pub(super) async fn check_coordinator(&self, mut lent: Lent, sessions: &Pool) -> Result<Option<Lent>, Error> {
        let server = lent.backend().started;
        let Some(route) = &self.route else { return Ok(Some(lent)) };
        if !route.is_on_citus || self.checked_coordinator.load(Ordering::Relaxed) == server {
            return Ok(Some(lent));
        }

        let answer = Box::pin(sessions.server.bounded(has_other_coordinator(route, lent.connection()))).await;
        if matches!(answer, Ok(false)) {
            self.checked_coordinator.store(server, Ordering::Relaxed);
            return Ok(Some(lent));
        }
        self.give_back(lent, sessions, answer).await.map_err(|failed| self.failure(&failed))?;
        Ok(None)
    }

    /// The durability settings of this partition's worker.
    async fn durability(&self) -> Result<Option<Durability>, Error> {
        // The `WHERE` clause is there only to route the query. A statement goes to the worker if it names a table of
        // the partition and has at least one parameter.
        let ask = format!("{} WHERE NOT EXISTS (SELECT FROM shards LIMIT $1)", Durability::query());
        Ok(self.run(&self.readers, query_as(AssertSqlSafe(ask)).bind(0)).await?.pop().map(Durability::from_row))
    }
}

/// Whether another coordinator uses this worker. That is so if the worker has lately run a statement for a backend
/// process that does not exist on this coordinator.
async fn has_other_coordinator(route: &Route, connection: &mut PgConnection) -> sqlx::Result<bool> {
    const UNKNOWN: &str =
        "SELECT unnest($1::bigint[]) EXCEPT SELECT pid FROM pg_stat_activity WHERE datname = current_database()";
    let served = served_processes(route, connection).await?;
    let unknown: Vec<i64> = query_scalar(UNKNOWN).bind(served).fetch_all(&mut *connection).await?;
    if unknown.is_empty() {
        return Ok(false);
    }

    // A process of this coordinator may have ended between the two queries, so ask the worker again.
    let still_served = served_processes(route, connection).await?;
    Ok(still_served.iter().any(|it| unknown.contains(it)))
}

/// The ids of the coordinators' processes for which the worker has run a statement of objects lately.
async fn served_processes(route: &Route, connection: &mut PgConnection) -> sqlx::Result<Vec<i64>> {
    let ask = route.at_node(include_str!("served_processes.sql"), 1, &<(i64,)>::types());
    query_scalar(AssertSqlSafe(ask)).bind(SERVES_FOR.as_secs_f64()).fetch_all(connection).await
}
