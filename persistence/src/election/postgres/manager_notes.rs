//! What managers tell each other about timelines: the table `manager_notes`. The first manager that needs it makes it.

use super::database::Database;
use super::link::{LateTable, Link};
use crate::cluster::Error;
use crate::election::ManagerNotes;
use crate::postgres::schema::Table;
use async_trait::async_trait;
use leasehold_model::Address;
use leasehold_model::timeline::switchover::{ManagerList, ManagerNote};
use sqlx::query_as;
use std::collections::BTreeMap;
use std::sync::Arc;

const MANAGER_NOTES: Table = (
    "manager_notes",
    "cluster TEXT, address TEXT, note TEXT NOT NULL, written TIMESTAMPTZ NOT NULL, PRIMARY KEY (cluster, address)",
);

/// The notes of one cluster's managers. No write waits for a replica.
pub(super) struct NoteTable {
    database: Arc<Database>,
    link: Link,
    table: LateTable,
}

impl NoteTable {
    pub const fn new(database: Arc<Database>, link: Link) -> Self {
        Self { database, link, table: LateTable::new(MANAGER_NOTES) }
    }
}

#[async_trait]
impl ManagerNotes for NoteTable {
    async fn list(&self, own: &Address) -> Result<Option<ManagerList>, Error> {
        const LIST: &str = "SELECT listed.address, note \
             FROM (SELECT address FROM managers WHERE cluster = $1 UNION SELECT $2) AS listed \
             LEFT JOIN manager_notes AS notes ON notes.cluster = $1 AND notes.address = listed.address";
        let list =
            query_as::<_, (String, Option<String>)>(LIST).bind(self.database.cluster.as_str()).bind(own.as_str());
        let listed = self.table.with(&self.link, self.link.fetch_with_server(list)).await?;
        let Some((server, rows)) = listed else { return Ok(None) };

        let mut notes = BTreeMap::new();
        for (address, note) in rows {
            let place = format!("{}, table managers", self.database.server.place);
            let address = Address::new(address).map_err(|error| Error::Corrupt { place, what: error.to_string() })?;
            // A manager whose note cannot be read counts as one that promises nothing. It replaces its own such note.
            notes.insert(address, note.and_then(|text| serde_json::from_str(&text).ok()));
        }
        Ok(Some(ManagerList { server, notes }))
    }

    async fn write(&self, own: &Address, note: &ManagerNote) -> Result<(), Error> {
        // Stores the note $3 of the manager $2, and removes the notes of managers that are gone. A starting manager
        // writes its note before it is listed, so recent notes stay.
        const WRITE: &str = "WITH unlisted AS (DELETE FROM manager_notes WHERE cluster = $1 AND address IN ( \
             SELECT address FROM manager_notes WHERE cluster = $1 AND address <> $2 AND written < now() - interval '1 hour' \
             AND address NOT IN (SELECT address FROM managers WHERE cluster = $1) FOR UPDATE SKIP LOCKED)) \
             INSERT INTO manager_notes (cluster, address, note, written) VALUES ($1, $2, $3, now()) \
             ON CONFLICT (cluster, address) DO UPDATE SET note = excluded.note, written = excluded.written \
             RETURNING set_config('synchronous_commit', 'off', true)";
        let note = serde_json::to_string(note).expect("a note has a JSON form");
        let write = query_as::<_, ()>(WRITE).bind(self.database.cluster.as_str()).bind(own.as_str()).bind(note);
        self.table.with(&self.link, self.link.fetch(write)).await.map(drop)
    }
}
