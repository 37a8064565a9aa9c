//! Derives the rows of stored objects outside their turns, to store them or to compare them with the table.
//!
//! The application may take a while, and callers must not wait for that. So the rows are first derived from a state
//! that is read without any lock. The object's rows are then locked, and its state is read again. Only if that has
//! changed are the rows derived a second time, now under the lock.

use super::KindTable;
use super::declaration::{KindTables, parse_rows};
use crate::owner::Owner;
use futures::future::join_all;
use leasehold_objects_storage::strikes::{KeyWork, Sort};
use leasehold_objects_storage::tables::{RowError, Rows, TableChanges, TableName, Trouble};
use leasehold_objects_storage::{Change, Commit, Encoded, Error, ObjectId, lock};
use leasehold_shards::Lease;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long the application may take for the rows of one request. It serves its callers first.
const DERIVE_WITHIN: Duration = Duration::from_secs(60);

/// What the function of a derived table gives for one object.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Derived {
    /// The text of its rows.
    Rows(Arc<str>),
    /// Why it has failed.
    Error(String),
}

/// How an object's rows in a derived table compare with its state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowsVerdict {
    /// The table has exactly the object's rows.
    Exact,
    /// It has other rows.
    Differs,
    /// It had other rows, and now has the right ones.
    Filled,
    /// The object's rows cannot be computed or stored, for this reason.
    Refused(String),
}

/// An object as it was read.
pub(super) struct Stored {
    pub lease: Lease,
    pub id: ObjectId,
    pub state: Encoded,
}

/// An object's rows with the size of their text, or why it has none.
type Computed = Result<(Rows, usize), Error>;

impl KindTable {
    fn computed(&self, derived: Derived) -> Computed {
        let text = match derived {
            Derived::Rows(text) => text,
            Derived::Error(why) => {
                return Err(Error::InvalidState(format!("table {}: its function fails: {why}", self.table.name)));
            }
        };
        let rows = parse_rows(&self.table, &text)?;
        Ok((Rows::new(Arc::clone(&self.table), rows), text.len()))
    }

    /// Whether some objects of the shard may lack their rows.
    fn may_be_stale(&self, lease: &Lease) -> bool {
        !lock(&self.complete).contains(&(lease.shard(), lease.epoch()))
    }
}

impl Owner {
    /// Has the application compute the rows of `states`, which pairs keys with states.
    async fn derive(
        &self,
        table: &KindTable,
        states: &[(Arc<str>, Encoded)],
        deadline: Instant,
    ) -> Result<Vec<Computed>, Error> {
        let name = self.tables.of(&table.kind)?.and_then(|tables| tables.declared_name(&table.table).cloned());
        let name = name.ok_or_else(|| Error::Unreachable("the application has changed".to_owned()))?;

        // A function that has stopped processes for a key is held like a method of that key, under the table's name.
        let held = self.storage.held_work().borrow().clone();
        let is_held = |key: &Arc<str>| {
            let method = Some(name.clone());
            held.contains(&KeyWork { kind: table.kind.clone(), key: key.clone(), work: Sort::Method, method })
        };
        let wanted = Vec::from_iter(states.iter().filter(|(key, _)| !is_held(key)).cloned());

        let mut given = Vec::with_capacity(wanted.len());
        while given.len() < wanted.len() {
            given.extend(self.runs.derive(&table.kind, &name, &wanted[given.len()..], deadline).await?);
        }

        let mut given = given.into_iter();
        let mut all = Vec::with_capacity(states.len());
        for (key, _) in states {
            let derived = if is_held(key) { None } else { given.next() };
            let why_held = || Derived::Error("it has stopped processes for this key, and is held".to_owned());
            all.push(table.computed(derived.unwrap_or_else(why_held)));
        }
        Ok(all)
    }

    /// The rows of one object. One that is not stored has none.
    async fn derive_one(
        &self,
        table: &KindTable,
        id: &ObjectId,
        state: Option<Encoded>,
        deadline: Instant,
    ) -> Result<Computed, Error> {
        let Some(state) = state else { return Ok(Ok((Rows::new(Arc::clone(&table.table), Vec::new()), 0))) };
        Ok(self.derive(table, &[(id.key.clone(), state)], deadline).await?.remove(0))
    }

    /// The changes that give each derived table of the object `id` the rows of `state`. `None` if it has no such table.
    pub(crate) async fn derived_rows(
        &self,
        id: &ObjectId,
        state: &Encoded,
        deadline: Instant,
    ) -> Result<Option<TableChanges>, Error> {
        let Some(tables) = self.tables.of(&id.kind)? else { return Ok(None) };
        let mut step = Vec::new();
        let mut total_bytes = 0;
        for table in tables.derived() {
            let (rows, bytes) = self.derive_one(table, id, Some(state.clone()), deadline).await??;
            step.push(rows);
            total_bytes += bytes;
        }

        if step.is_empty() {
            return Ok(None);
        }
        Ok(Some(TableChanges { steps: vec![step], bytes: total_bytes, is_shared: false }))
    }

    /// Stores the rows of `objects`. The result of each says why its rows are refused, if they are.
    pub(super) async fn fill_objects(
        &self,
        table: &KindTable,
        objects: &[Stored],
    ) -> Result<Vec<Result<Option<String>, Error>>, Error> {
        let states = Vec::from_iter(objects.iter().map(|it| (it.id.key.clone(), it.state.clone())));
        let computed = self.derive(table, &states, Instant::now() + DERIVE_WITHIN).await?;
        Ok(join_all(objects.iter().zip(computed).map(|(object, rows)| self.fill_object(table, object, rows))).await)
    }

    async fn fill_object(
        &self,
        table: &KindTable,
        object: &Stored,
        mut rows: Computed,
    ) -> Result<Option<String>, Error> {
        let Stored { lease, id, state } = object;
        let deadline = self.storage.deadline();
        let _alone = self.lock_rows(id, deadline).await?;

        let row = self.storage.load(lease, id, deadline).await?;
        if row.state.as_ref() != Some(state) {
            rows = self.derive_one(table, id, row.state, deadline).await?;
        }
        let commit = Commit { base: row.stamp, ..Commit::new(id.clone(), row.version, Change::Keep) };
        self.store_rows(table, lease, commit, rows).await
    }

    /// Stores `rows` with `commit`, which changes nothing else. Returns why they are refused, if they are.
    async fn store_rows(
        &self,
        table: &KindTable,
        lease: &Lease,
        commit: Commit,
        rows: Computed,
    ) -> Result<Option<String>, Error> {
        let (rows, bytes) = match rows {
            Ok(rows) => rows,
            Err(why) => return Ok(Some(why.to_string())),
        };
        let changes = TableChanges { steps: vec![vec![rows]], bytes, is_shared: false };

        match self.storage.fill_rows(lease, &Commit { tables: Some(Arc::new(changes)), ..commit }).await {
            Ok(()) => Ok(None),
            Err(Error::ConstraintViolated(violation)) => Ok(Some(violation.to_string())),
            Err(Error::InvalidState(why)) => Ok(Some(why)),
            Err(Error::TableUnavailable(why)) if !self.is_unwritable(table) => Ok(Some(why)),
            Err(error) => Err(error),
        }
    }

    /// Whether no row at all can be written into `table` now.
    pub(super) fn is_unwritable(&self, table: &KindTable) -> bool {
        let fault = self.storage.table_fault(&table.table);
        fault.is_some_and(|(fault, _)| matches!(fault.trouble, Trouble::Unusable | Trouble::Locked))
    }

    /// Compares the rows of an object with its state, for an operator. With `fills`, it also corrects them.
    pub(crate) async fn check_rows(
        &self,
        lease: &Lease,
        id: &ObjectId,
        name: &TableName,
        fills: bool,
        deadline: Instant,
    ) -> Result<RowsVerdict, Error> {
        let table = self.tables.derived(&id.kind, name)?;
        let _alone = self.lock_rows(id, deadline).await?;
        let row = self.storage.load(lease, id, deadline).await?;
        let (rows, bytes) = match self.derive_one(&table, id, row.state, deadline).await? {
            Ok(rows) => rows,
            Err(why) => return Ok(RowsVerdict::Refused(why.to_string())),
        };

        match self.storage.has_rows(&id.key, &rows).await? {
            Ok(true) => return Ok(RowsVerdict::Exact),
            Ok(false) if !fills => return Ok(RowsVerdict::Differs),
            Ok(false) => {}
            Err(RowError::Table(fault)) if fault.trouble != Trouble::Trigger => {
                return Err(Error::TableUnavailable(fault.to_string()));
            }
            Err(refusal) => return Ok(RowsVerdict::Refused(refusal.to_string())),
        }

        let commit = Commit { base: row.stamp, ..Commit::new(id.clone(), row.version, Change::Keep) };
        let refusal = self.store_rows(&table, lease, commit, Ok((rows, bytes))).await?;
        Ok(refusal.map_or(RowsVerdict::Filled, RowsVerdict::Refused))
    }

    /// A refused `commit` without the rows that its turns have left as they were, or `None` if it has no such rows.
    ///
    /// An object from before a table may have a row that the table refuses. That must not fail its other turns (X5). The
    /// fill still visits the object, or has counted it as refused.
    pub(super) async fn without_unchanged_rows(
        &self,
        tables: &KindTables,
        lease: &Lease,
        commit: &Commit,
        deadline: Instant,
    ) -> Option<Commit> {
        let is_candidate = |table: &&Arc<KindTable>| table.may_be_stale(lease) && !self.is_unwritable(table);
        let stale = Vec::from_iter(tables.derived().filter(is_candidate));
        // A testkit has no objects from before a table.
        if stale.is_empty() || commit.version == 0 || self.shards.reach().is_none() {
            return None;
        }

        // If the earlier rows cannot be found out, the refusal stands.
        let mut changes = commit.tables.as_deref()?.clone();
        let state = self.storage.load(lease, &commit.id, deadline).await.ok()?.state;
        let mut is_smaller = false;
        for table in stale {
            if let Ok((before, _)) = self.derive_one(table, &commit.id, state.clone(), deadline).await.ok()? {
                is_smaller |= leave_untouched(&mut changes, before);
            }
        }
        if is_smaller { Some(Commit { tables: Some(Arc::new(changes)), ..commit.clone() }) } else { None }
    }
}

/// Marks as untouched those rows of `changes` that have equalled one of `before` in every step so far. Returns whether
/// there are any.
fn leave_untouched(changes: &mut TableChanges, before: Rows) -> bool {
    let mut unchanged = HashSet::<_>::from_iter(before.written);
    let mut has_any = false;
    for rows in changes.steps.iter_mut().flatten().filter(|rows| rows.table == before.table) {
        let given = std::mem::take(&mut rows.written);
        (rows.untouched, rows.written) = given.into_iter().partition(|row| unchanged.contains(row));
        unchanged = rows.untouched.iter().cloned().collect();
        has_any |= !unchanged.is_empty();
    }
    has_any
}
