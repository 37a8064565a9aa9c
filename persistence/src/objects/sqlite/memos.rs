//! Memos in SQLite.

use super::{SqliteObjectStore, store_time};
use crate::objects::memos::{Action, Memo, MemoChange, MemoRead, MemoStore, Sort};
use crate::objects::{Error, ObjectId};
use async_trait::async_trait;
use sqlx::query::Query;
use sqlx::sqlite::{SqliteArguments, SqliteConnection};
use sqlx::{Row, Sqlite, query};

/// A statement whose first four parameters are the namespace, and the kind, key and id of a memo's row.
fn about(sql: &'static str, namespace: &str, place: &ObjectId, id: &str) -> Query<'static, Sqlite, SqliteArguments> {
    query(sql).bind(namespace).bind(&*place.kind).bind(&*place.key).bind(id)
}

/// Whether one of the memos that `changes` take is missing.
pub(super) async fn lacks_taken(
    db: &mut SqliteConnection,
    namespace: &str,
    shard: u32,
    changes: &[MemoChange],
) -> sqlx::Result<bool> {
    const FIND: &str = "SELECT 1 FROM outcomes WHERE (namespace, kind, key, id) = (?, ?, ?, ?)";
    for MemoChange { sort, id, .. } in changes.iter().filter(|it| it.action == Action::Take) {
        if about(FIND, namespace, &sort.in_shard(shard), id).fetch_optional(&mut *db).await?.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Stores and removes the memos of a commit. It must run after the commit's messages are stored, so that those do not
/// have a later time.
pub(super) async fn apply(
    db: &mut SqliteConnection,
    namespace: &str,
    shard: u32,
    changes: &[MemoChange],
) -> sqlx::Result<()> {
    const PUT: &str = "REPLACE INTO outcomes VALUES (?, ?, ?, ?, ?, unixepoch() * 1000 + ?)";
    const REMOVE: &str = "DELETE FROM outcomes WHERE (namespace, kind, key, id) = (?, ?, ?, ?)";

    for MemoChange { sort, id, action } in changes {
        let place = sort.in_shard(shard);
        let statement = match action.kept_ms() {
            Some(kept_ms) => {
                let json = action.json().map_or_else(|| store_time().to_string(), str::to_owned);
                about(PUT, namespace, &place, id).bind(json).bind(kept_ms)
            }
            None => about(REMOVE, namespace, &place, id),
        };
        statement.execute(&mut *db).await?;
    }
    Ok(())
}

async fn read(db: &mut SqliteConnection, namespace: &str, reads: &[&MemoRead]) -> sqlx::Result<Vec<Vec<Memo>>> {
    const READ: &str =
        "SELECT id, outcome FROM outcomes WHERE (namespace, kind, key) = (?, ?, ?) AND id >= ? ORDER BY id LIMIT ?";

    let mut found = Vec::new();
    for MemoRead { sort, shard, from, limit } in reads {
        let mut memos = Vec::new();
        for row in about(READ, namespace, &sort.in_shard(*shard), from).bind(limit).fetch_all(&mut *db).await? {
            let id: &str = row.try_get(0)?;
            let json: &str = row.try_get(1)?;
            memos.push(Memo { shard: *shard, id: id.into(), json: json.into() });
        }
        found.push(memos);
    }
    Ok(found)
}

async fn remove(db: &mut SqliteConnection, namespace: &str, sort: Sort, memos: &[Memo]) -> sqlx::Result<()> {
    const REMOVE: &str = "DELETE FROM outcomes WHERE (namespace, kind, key, id) = (?, ?, ?, ?) AND outcome = ?";
    for Memo { shard, id, json } in memos {
        about(REMOVE, namespace, &sort.in_shard(*shard), id).bind(&**json).execute(&mut *db).await?;
    }
    Ok(())
}

#[async_trait]
impl MemoStore for SqliteObjectStore {
    async fn memos(&self, namespace: &str, reads: &[&MemoRead]) -> Result<Vec<Vec<Memo>>, Error> {
        if !self.can_use_effects().await? {
            return Ok(vec![Vec::new(); reads.len()]);
        }
        self.reader.transaction((namespace, reads), |db, (namespace, reads)| Box::pin(read(db, namespace, reads))).await
    }

    async fn remove_memos(&self, namespace: &str, sort: Sort, memos: &[Memo]) -> Result<(), Error> {
        if !self.can_use_effects().await? {
            return Ok(());
        }
        self.writer
            .transaction((namespace, memos), |db, (namespace, memos)| Box::pin(remove(db, namespace, sort, memos)))
            .await
    }
}
