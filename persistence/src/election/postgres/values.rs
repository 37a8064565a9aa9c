//! What the units of a cluster agree on, such as its secret: the table `cluster_values`. The first unit makes it.

use super::PostgresOptions;
use super::database::{Database, Link};
use super::join_tokens::TokenTable;
use crate::cluster::Error;
use crate::postgres::schema::{Table, add_table};
use leasehold_model::{Address, ClusterName};
use sqlx::postgres::PgConnection;
use sqlx::{query_as, query_scalar};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const VALUES: Table = ("cluster_values", "cluster TEXT, name TEXT, value TEXT NOT NULL, PRIMARY KEY (cluster, name)");

/// The named values of one cluster. It keeps one session, and checks the server as a manager does.
pub struct ClusterValues {
    database: Arc<Database>,
    link: Link,
    tokens: TokenTable,
    /// After a failure the table is looked for again, since a restore can remove it.
    exists: AtomicBool,
}

/// A cluster as an operator's command finds it.
#[derive(Clone, PartialEq, Eq)]
pub struct FoundCluster {
    /// Its name.
    pub name: String,
    /// The value that was asked for, if it has one.
    pub value: Option<String>,
    /// Its managers, those that were heard last first.
    pub managers: Vec<Address>,
}

impl ClusterValues {
    /// Connects when it is first used.
    ///
    /// # Errors
    /// The URL is wrong.
    pub fn new(options: &PostgresOptions, cluster: &ClusterName) -> Result<Self, Error> {
        let database = Arc::new(Database::new(options, cluster)?);
        let (link, tokens) = (Link::new(Arc::clone(&database)), TokenTable::new(Arc::clone(&database)));
        Ok(Self { database, link, tokens, exists: AtomicBool::new(false) })
    }

    /// Each server of the URL as `HOST:PORT`. A Unix socket has its path as the host.
    pub async fn endpoints(&self) -> Vec<String> {
        self.database.server.address().await.hosts.iter().map(|host| host.endpoint()).collect()
    }

    /// Whether the last login failed for its password.
    pub fn was_password_refused(&self) -> bool {
        self.database.server.primary.logins.were_refused()
    }

    /// Logs in, only to see whether the password is refused.
    pub async fn refuses_password(&self) -> bool {
        self.database.server.refuses_password().await
    }

    async fn make(&self) -> Result<(), Error> {
        if !self.exists.load(Ordering::Relaxed) {
            let (database, mut session) = (&self.database, self.database.session().await?);
            let added = database.server.bounded(add_table(&mut session.connection, VALUES)).await;
            added.map_err(|failed| database.server.refused(&failed))?;
            self.exists.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn fetch(&self, sql: &'static str, arguments: &[Option<&str>]) -> Result<Option<String>, Error> {
        self.make().await?;
        let query = query_as::<_, (String,)>(sql).bind(self.database.cluster.as_str());
        let rows = self.link.fetch(arguments.iter().fold(query, |query, argument| query.bind(*argument))).await;
        Ok(rows.inspect_err(|_| self.exists.store(false, Ordering::Relaxed))?.pop().map(|(value,)| value))
    }

    /// # Errors
    /// [`Error::Incompatible`] if the URL or the server is wrong, and else [`Error::Unavailable`].
    pub async fn read(&self, name: &str) -> Result<Option<String>, Error> {
        self.fetch("SELECT value FROM cluster_values WHERE cluster = $1 AND name = $2", &[Some(name)]).await
    }

    /// Stores `new` if there is no value, or the `expected` one. Returns whether it has.
    ///
    /// # Errors
    /// As [`Self::read`]. The value may have been stored, so read it again.
    pub async fn swap(&self, name: &str, expected: Option<&str>, new: &str) -> Result<bool, Error> {
        const SWAP: &str = "INSERT INTO cluster_values AS stored VALUES ($1, $2, $3) ON CONFLICT (cluster, name) \
             DO UPDATE SET value = excluded.value WHERE stored.value = $4 RETURNING name";
        Ok(self.fetch(SWAP, &[Some(name), Some(new), expected]).await?.is_some())
    }

    /// Whether a manager of the cluster runs with a join token.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn has_live_manager(&self) -> Result<bool, Error> {
        Ok(!self.tokens.read(&self.link).await?.is_empty())
    }

    /// Up to 1,000 clusters of this database that have the value `name`, or managers with standbys. It changes nothing.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn find_clusters(&self, name: &str) -> Result<Vec<FoundCluster>, Error> {
        let server = &self.database.server;
        let mut session = server.connect().await.map_err(|failed| server.refused(&failed))?;
        let found = server.bounded(find_clusters(&mut session.connection, name)).await;
        Ok(found.map_err(|failed| server.refused(&failed))?)
    }
}

async fn find_clusters(connection: &mut PgConnection, name: &str) -> sqlx::Result<Vec<FoundCluster>> {
    const HAS: &str = "SELECT EXISTS (SELECT FROM pg_tables WHERE schemaname = 'leasehold' AND tablename = $1)";
    const READ_VALUES: &str = "SELECT cluster, value FROM leasehold.cluster_values WHERE name = $1 LIMIT 1000";
    const READ_MANAGERS: &str = "SELECT cluster, (array_agg(address ORDER BY seen DESC))[:16] \
         FROM leasehold.managers GROUP BY cluster LIMIT 1000";
    let mut found = std::collections::BTreeMap::new();
    let new = |name: &String| FoundCluster { name: name.clone(), value: None, managers: Vec::new() };
    if query_scalar(HAS).bind(VALUES.0).fetch_one(&mut *connection).await? {
        for (cluster, value) in query_as(READ_VALUES).bind(name).fetch_all(&mut *connection).await? {
            found.entry(cluster).or_insert_with_key(new).value = Some(value);
        }
    }
    if query_scalar(HAS).bind("managers").fetch_one(&mut *connection).await? {
        for (cluster, managers) in query_as::<_, (String, Vec<String>)>(READ_MANAGERS).fetch_all(connection).await? {
            let managers = managers.into_iter().map(Address::new).collect::<Result<_, _>>();
            found.entry(cluster).or_insert_with_key(new).managers =
                managers.map_err(|error| sqlx::Error::Decode(error.into()))?;
        }
    }
    Ok(found.into_values().collect())
}
