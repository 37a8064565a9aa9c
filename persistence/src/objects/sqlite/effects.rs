//! The effects of commits in SQLite, and the secret.

use super::{Group, SqliteObjectStore};
use super::{entries, messages, tasks};
use crate::objects::effects::EXPIRY_MARGIN_MS;
use crate::objects::{Change, Commit, Error, ObjectStore, SecretChange, Written, columns};
use sqlx::sqlite::SqliteConnection;
use sqlx::{query, query_as, query_scalar};
use std::sync::atomic::Ordering;

/// Reads an outcome. It has the same parameters and columns as the statement `READ` in sqlite.rs, except that ?4 is the
/// call's id.
pub(super) const READ_OUTCOME: &str = "SELECT ?6, version, size, iif(size <= ?5, outcome, NULL), NULL, NULL, ?7 \
     FROM (SELECT 1) LEFT JOIN (SELECT 1 AS version, octet_length(outcome) AS size, outcome FROM outcomes \
         WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND id = ?4)";

/// Why the effects of a commit may not be stored, if there is a reason.
pub(super) async fn refusal(
    db: &mut SqliteConnection,
    namespace: &str,
    shard: u32,
    Commit { id, effects, .. }: &Commit,
) -> sqlx::Result<Option<Written>> {
    // Whether the object ?1 to ?3 has the outcome ?4 already, and whether the expiry ?5 has passed.
    const OUTCOME: &str = "SELECT EXISTS (SELECT 1 FROM outcomes WHERE (namespace, kind, key, id) = (?1, ?2, ?3, ?4)), \
         coalesce(?5 < unixepoch() * 1000, false)";
    let Some(effects) = effects else { return Ok(None) };

    for outcome in effects.stored_outcomes() {
        let select = query_as(OUTCOME).bind(namespace).bind(&*id.kind).bind(&*id.key).bind(&*outcome.id);
        match select.bind(columns::expiry(outcome.expiry).0).fetch_one(&mut *db).await? {
            (true, _) => return Ok(Some(Written::Conflict)),
            (_, true) => return Ok(Some(Written::Expired)),
            (false, false) => {}
        }
    }

    for (task, record) in &effects.attempts {
        if tasks::record(db, namespace, *task).await?.flatten().as_deref() != Some(record) {
            return Ok(Some(Written::Conflict));
        }
    }

    messages::refusal(db, namespace, shard, id, effects).await
}

/// Stores the effects of a commit. It must run after the change of the row, because deleting the row ends the object's
/// life.
pub(super) async fn apply(
    db: &mut SqliteConnection,
    namespace: &str,
    shard: u32,
    Commit { id, change, effects, .. }: &Commit,
) -> sqlx::Result<()> {
    // Takes the object, the outcome's id and text, and then its expiry as a time or as milliseconds from now.
    const OUTCOME: &str = "INSERT INTO outcomes VALUES (?, ?, ?, ?, ?, coalesce(?, unixepoch() * 1000 + ?))";
    let Some(effects) = effects else { return Ok(()) };

    if matches!(change, Change::Replace { .. }) {
        entries::end_life(db, namespace, id).await?;
    }
    let life = entries::apply(db, namespace, id, effects).await?;
    messages::apply(db, namespace, shard, id, life, effects).await?;
    for outcome in effects.stored_outcomes() {
        let (at, kept) = columns::expiry(outcome.expiry);
        let insert = query(OUTCOME).bind(namespace).bind(&*id.kind).bind(&*id.key).bind(&*outcome.id);
        insert.bind(&*outcome.outcome).bind(at).bind(kept).execute(&mut *db).await?;
    }
    Ok(())
}

impl SqliteObjectStore {
    pub(super) async fn prepare_effects(&self) -> Result<(), Error> {
        let tables = include_str!("../../../migrations/objects/calls_0001.sql");
        self.prepare_group(&self.effects, Group { versions: "calls_versions", tables }).await
    }

    /// Whether the tables are there. It asks the database, unless they were checked since the last failure.
    pub(super) async fn look_for_effects(&self) -> Result<bool, Error> {
        if self.is_checked(&self.effects) {
            return Ok(true);
        }

        let stage = self.failure_stage();
        let is_there = self.has_table("lives").await?;
        if is_there && self.has_effects() {
            self.effects.checked_at.store(stage, Ordering::Release);
        } else if is_there {
            self.prepare_effects().await?;
        }
        Ok(is_there)
    }

    /// As [`Self::look_for_effects`], but answers `false` without a query if this process has not seen the tables.
    pub(super) async fn can_use_effects(&self) -> Result<bool, Error> {
        Ok(self.has_effects() && self.look_for_effects().await?)
    }

    pub(super) async fn remove_outcomes(&self, limit: u32) -> Result<u64, Error> {
        const REMOVE: &str = "DELETE FROM outcomes WHERE rowid IN \
             (SELECT rowid FROM outcomes WHERE expires_at < unixepoch() * 1000 - ? AND id NOT LIKE 'output:%' LIMIT ?)";
        if !self.can_use_effects().await? {
            return Ok(0);
        }
        let remove = query(REMOVE).bind(EXPIRY_MARGIN_MS).bind(limit);
        Ok(self.writer.transaction((), |db, ()| Box::pin(remove.execute(db))).await?.rows_affected())
    }

    pub(super) async fn change_secret(
        &self,
        namespace: &str,
        change: SecretChange<'_>,
    ) -> Result<Option<String>, Error> {
        const READ: &str = "SELECT secret FROM secrets WHERE namespace = ?";
        const STORE: &str = "INSERT INTO secrets VALUES (?1, ?2) ON CONFLICT DO UPDATE SET secret = iif(?3, ?2, secret) RETURNING secret";
        let (session, statement) = match change {
            SecretChange::None if !self.look_for_effects().await? => return Ok(None),
            SecretChange::None => (&self.reader, query_scalar(READ).bind(namespace.to_owned())),
            SecretChange::Create(new) => {
                (&self.writer, query_scalar(STORE).bind(namespace.to_owned()).bind(new.to_owned()).bind(false))
            }
            SecretChange::Replace(new) => {
                (&self.writer, query_scalar(STORE).bind(namespace.to_owned()).bind(new.to_owned()).bind(true))
            }
        };
        self.prepare_effects().await?;
        session.transaction((), |db, ()| Box::pin(statement.fetch_optional(db))).await
    }
}
