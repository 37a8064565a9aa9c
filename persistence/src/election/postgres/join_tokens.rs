//! The join tokens of live managers: the table `join_tokens`. The first manager that has tokens makes it.

use super::database::Database;
use super::link::{LateTable, Link};
use crate::cluster::Error;
use crate::election::JoinTokens;
use crate::postgres::schema::Table;
use leasehold_model::Address;
use sqlx::query_as;
use std::sync::Arc;
use uuid::Uuid;

/// Rows are keyed by process, because the managers of two clusters may have the same address.
const JOIN_TOKENS: Table = (
    "join_tokens",
    "process TEXT PRIMARY KEY, cluster TEXT NOT NULL, address TEXT NOT NULL, fingerprints TEXT[] NOT NULL, \
     seen TIMESTAMPTZ NOT NULL",
);

/// The table, and this process's row in it. No write waits for a replica.
pub(super) struct TokenTable {
    database: Arc<Database>,
    process: String,
    table: LateTable,
}

impl TokenTable {
    pub fn new(database: Arc<Database>) -> Self {
        Self { database, process: Uuid::new_v4().to_string(), table: LateTable::new(JOIN_TOKENS) }
    }

    pub async fn renew(&self, link: &Link, tokens: &JoinTokens) -> Result<(), Error> {
        // Stores the row of the process $1, and removes the rows of its cluster $2 that nobody has renewed for an hour.
        const RENEW: &str = "WITH expired AS (DELETE FROM join_tokens WHERE cluster = $2 AND process <> $1 \
             AND seen < now() - interval '1 hour') \
             INSERT INTO join_tokens (process, cluster, address, fingerprints, seen) VALUES ($1, $2, $3, $4, now()) \
             ON CONFLICT (process) DO UPDATE SET fingerprints = excluded.fingerprints, seen = excluded.seen \
             RETURNING set_config('synchronous_commit', 'off', true)";
        let renew = query_as::<_, ()>(RENEW)
            .bind(&self.process)
            .bind(self.database.cluster.as_str())
            .bind(tokens.address.as_str())
            .bind(&tokens.fingerprints);
        self.table.with(link, link.fetch(renew)).await.map(drop)
    }

    pub async fn remove(&self, link: &Link) -> Result<(), Error> {
        const REMOVE: &str =
            "DELETE FROM join_tokens WHERE process = $1 RETURNING set_config('synchronous_commit', 'off', true)";
        if !self.table.exists() {
            return Ok(());
        }
        link.fetch(query_as::<_, ()>(REMOVE).bind(&self.process)).await.map(drop)
    }

    pub async fn read(&self, link: &Link) -> Result<Vec<JoinTokens>, Error> {
        const READ: &str = "SELECT address, fingerprints FROM join_tokens WHERE cluster = $1 \
             AND seen > now() - make_interval(secs => $2) ORDER BY address LIMIT 1024";
        let read = query_as(READ).bind(self.database.cluster.as_str()).bind(JoinTokens::LISTED_FOR.as_secs_f64());
        let decode = |(address, fingerprints): (String, Vec<String>)| {
            let place = format!("{}, table join_tokens", self.database.server.place);
            let address = Address::new(address).map_err(|error| Error::Corrupt { place, what: error.to_string() })?;
            Ok(JoinTokens { address, fingerprints })
        };
        self.table.with(link, link.fetch(read)).await?.into_iter().map(decode).collect()
    }
}
