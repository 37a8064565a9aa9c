//! Entries in SQLite.

use super::{SqliteObjectStore, recorded, stages};
use crate::objects::effects::{Effects, Receipt};
use crate::objects::entries::{Entry, EntryStore, Page, PageRead, Place};
use crate::objects::{Error, ObjectId, columns};
use async_trait::async_trait;
use sqlx::sqlite::SqliteConnection;
use sqlx::{query, query_as, query_scalar};

/// The life of an object, and its logs as JSON text.
pub(super) async fn life(
    db: &mut SqliteConnection,
    namespace: &str,
    id: &ObjectId,
) -> sqlx::Result<Option<(Receipt, String)>> {
    let select = query_as("SELECT life, logs FROM lives WHERE (namespace, kind, key) = (?, ?, ?)");
    select.bind(namespace).bind(&*id.kind).bind(&*id.key).fetch_optional(db).await
}

/// Ends the life of an object that keeps its row. For one that loses it, a trigger does this.
pub(super) async fn end_life(db: &mut SqliteConnection, namespace: &str, id: &ObjectId) -> sqlx::Result<()> {
    const STEPS: [&str; 2] = [
        "INSERT INTO ended_lives SELECT life FROM lives WHERE (namespace, kind, key) = (?, ?, ?)",
        "DELETE FROM lives WHERE (namespace, kind, key) = (?, ?, ?)",
    ];
    for step in STEPS {
        query(step).bind(namespace).bind(&*id.kind).bind(&*id.key).execute(&mut *db).await?;
    }
    Ok(())
}

/// Stores the entries of a commit. Returns the object's life, if it has one.
pub(super) async fn apply(
    db: &mut SqliteConnection,
    namespace: &str,
    id: &ObjectId,
    effects: &Effects,
) -> sqlx::Result<Option<Receipt>> {
    // Gives the object (?1 to ?3) a life with the id ?4, unless it has one already. ?5 is a JSON object with the new
    // last numbers of its logs, which is merged into the stored one.
    const LIVE: &str = "INSERT INTO lives VALUES (?1, ?2, ?3, ?4, ?5) ON CONFLICT DO UPDATE SET logs = json_patch(logs, ?5) RETURNING life";
    // PUT and DELETE take the life (?1) and the name of the log or map (?2). PUT then takes the place (?3), the receipt
    // (?4) and the value (?5). DELETE takes a JSON array of places (?3).
    const PUT: &str = "INSERT INTO stored_entries VALUES (?1, ?4, octet_length(?5), ?2, ?3, ?5) \
         ON CONFLICT DO UPDATE SET bytes = excluded.bytes, value = excluded.value";
    const DELETE: &str =
        "DELETE FROM stored_entries WHERE life = ?1 AND name = ?2 AND place IN (SELECT value FROM json_each(?3))";

    if !effects.needs_life() {
        return Ok(life(db, namespace, id).await?.map(|(life, _)| life));
    }

    let live = query_scalar(LIVE).bind(namespace).bind(&*id.kind).bind(&*id.key).bind(effects.receipt);
    let life = live.bind(columns::logs(&effects.logs())).fetch_one(&mut *db).await?;

    for entries in &effects.entries {
        let statement = |sql| query(sql).bind(life).bind(&*entries.of.name);
        let mut deleted = Vec::new();
        for (Place(place), value) in &entries.changes {
            if let Some(value) = value {
                statement(PUT).bind(place).bind(effects.receipt).bind(&**value).execute(&mut *db).await?;
            } else {
                deleted.push(place.as_str());
            }
        }
        // One statement deletes them all. Trimming a log deletes thousands, and each statement waits for SQLite's
        // thread.
        if !deleted.is_empty() {
            statement(DELETE).bind(serde_json::Value::from(deleted).to_string()).execute(&mut *db).await?;
        }
    }
    Ok(Some(life))
}

async fn page(db: &mut SqliteConnection, namespace: &str, read: &PageRead) -> sqlx::Result<Page> {
    // The life of the object ?1 to ?3, and the last number of its log ?4.
    const HEAD: &str = "SELECT life, coalesce((SELECT value FROM json_each(logs) WHERE key = ?4), 0) FROM lives \
         WHERE (namespace, kind, key) = (?1, ?2, ?3)";
    macro_rules! range {
        ($columns:literal, $order:literal) => {
            concat!(
                "SELECT ",
                $columns,
                " FROM stored_entries WHERE life = ? AND name = ? AND place >= ? AND place < ? ORDER BY place ",
                $order,
                " LIMIT ?"
            )
        };
    }

    let PageRead { id, of, places, reverse, limit, max_bytes, .. } = read;
    let head = query_as(HEAD).bind(namespace).bind(&*id.kind).bind(&*id.key).bind(&*of.name);
    let Some((life, last)) = head.fetch_optional(&mut *db).await? else { return Ok(Page::default()) };

    let (sizes, values) = match reverse {
        false => (range!("place, receipt, bytes", "ASC"), range!("value", "ASC")),
        true => (range!("place, receipt, bytes", "DESC"), range!("value", "DESC")),
    };
    // Read the sizes first, so that only the values which fit are read.
    let sizes = query_as(sizes).bind(life).bind(&*of.name).bind(&places.start.0).bind(&places.end.0).bind(limit);
    let entry = |(place, receipt, bytes): (String, i64, u32)| Entry {
        place: Place(place),
        receipt,
        bytes: bytes as usize,
        value: None,
    };
    let mut entries = Vec::from_iter(sizes.fetch_all(&mut *db).await?.into_iter().map(entry));

    let mut total_bytes = 0;
    let mut fitting: i64 = 0;
    for entry in &entries {
        total_bytes += entry.bytes;
        if total_bytes > *max_bytes {
            break;
        }
        fitting += 1;
    }

    let values =
        query_scalar(values).bind(life).bind(&*of.name).bind(&places.start.0).bind(&places.end.0).bind(fitting);
    let values: Vec<String> = values.fetch_all(db).await?;
    for (entry, value) in entries.iter_mut().zip(values) {
        entry.value = Some(value.into());
    }
    Ok(Page { life, last, entries })
}

async fn pages(db: &mut SqliteConnection, namespace: &str, reads: &[&PageRead]) -> sqlx::Result<Vec<Option<Page>>> {
    let mut pages = Vec::new();
    for read in reads {
        let is_owner = read.fence.is_confirmed_by(recorded(db, namespace, read.fence.shard).await?.as_ref());
        pages.push(if is_owner { Some(page(db, namespace, read).await?) } else { None });
    }
    Ok(pages)
}

/// Removes entries and timers of ended lives, and then the lives of which nothing is left. Returns whether it removed
/// any.
async fn remove_ended(db: &mut SqliteConnection, limit: u32) -> sqlx::Result<bool> {
    const STEPS: [&str; 3] = [
        "DELETE FROM stored_entries WHERE rowid IN (SELECT e.rowid FROM ended_lives CROSS JOIN stored_entries e USING (life) LIMIT ?)",
        "DELETE FROM messages WHERE id IN (SELECT id FROM ended_lives CROSS JOIN messages USING (life) LIMIT ?)",
        "DELETE FROM ended_lives AS l WHERE life IN (SELECT life FROM ended_lives LIMIT ?) \
         AND NOT EXISTS (SELECT 1 FROM stored_entries WHERE life = l.life) AND NOT EXISTS (SELECT 1 FROM messages WHERE life = l.life)",
    ];

    stages::end_expired(db).await?;
    let mut removed = 0;
    for step in STEPS {
        removed += query(step).bind(limit).execute(&mut *db).await?.rows_affected();
    }
    Ok(removed > 0)
}

#[async_trait]
impl EntryStore for SqliteObjectStore {
    async fn pages(&self, namespace: &str, reads: &[&PageRead]) -> Result<Vec<Option<Page>>, Error> {
        self.prepare_effects().await?;
        self.reader
            .transaction((namespace, reads), |db, (namespace, reads)| Box::pin(pages(db, namespace, reads)))
            .await
    }

    async fn remove_ended_lives(&self, limit: u32) -> Result<bool, Error> {
        if !self.can_use_effects().await? {
            return Ok(false);
        }
        self.writer.transaction((), |db, ()| Box::pin(remove_ended(db, limit))).await
    }

    async fn first_ended_life(&self, from: Receipt) -> Result<Option<Receipt>, Error> {
        if !self.can_use_effects().await? {
            return Ok(None);
        }
        let select = query_scalar("SELECT life FROM ended_lives WHERE life >= ? ORDER BY life LIMIT 1").bind(from);
        self.reader.transaction((), |db, ()| Box::pin(select.fetch_optional(db))).await
    }
}
