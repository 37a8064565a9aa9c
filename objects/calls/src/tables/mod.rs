//! The user's own tables, as the owner of objects sees them: what each kind declares, and the rows of its commits.
//!
//! The application only computes rows. It gives them with each commit that writes a state, and *derives* them from
//! stored states when it is asked. Each declared table has two tasks here: `monitor` reports its faults, and `fill`
//! brings it up to date with the objects that were stored without it.

mod declaration;
mod fill;
mod monitor;
mod repair;

pub use declaration::Declaration;
pub use repair::{Derived, RowsVerdict};

use crate::owner::Owner;
use declaration::KindTables;
use futures::future::join_all;
use leasehold_model::problem::Problem;
use leasehold_objects_storage::tables::{Table, TableChanges, TableName};
use leasehold_objects_storage::{Change, Commit, Error, ObjectId, RowStep, Stamp, lock, problems};
use leasehold_shards::Lease;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// A derived or other table of one kind.
struct KindTable {
    kind: Arc<str>,
    table: Arc<Table>,
    /// The shards, each with its epoch, in which every object is known to have its rows.
    complete: Mutex<HashSet<(u32, u64)>>,
}

/// One kind's declaration, with the background work that ends when it is replaced.
struct Entry {
    tables: Result<Arc<KindTables>, Error>,
    _work: Option<problems::Shown>,
}

/// The tables of all kinds.
#[derive(Default)]
pub(crate) struct Tables(Mutex<HashMap<Arc<str>, Entry>>);

impl Tables {
    /// The tables of `kind`, if it has any. Fails if their declaration was refused.
    fn of(&self, kind: &str) -> Result<Option<Arc<KindTables>>, Error> {
        lock(&self.0).get(kind).map(|entry| entry.tables.clone()).transpose()
    }

    fn derived(&self, kind: &str, name: &TableName) -> Result<Arc<KindTable>, Error> {
        let found = self.of(kind)?.and_then(|tables| tables.derived().find(|it| it.table.name == *name).cloned());
        found.ok_or_else(|| Error::UnknownMethod(format!("the owner's release does not derive {name} from {kind}")))
    }

    /// Turns the rows that the turns of `commit` have given into its changes of tables.
    pub fn changes(
        &self,
        commit: &Commit,
        steps: Vec<RowStep>,
        is_shared: bool,
    ) -> Result<Option<TableChanges>, Error> {
        match self.of(&commit.id.kind)? {
            Some(tables) => tables.changes(commit, steps, is_shared),
            None if steps.is_empty() => Ok(None),
            None => Err(Error::InvalidField(format!("rows: {} has declared no tables", commit.id.kind))),
        }
    }

    /// Forgets all declarations, because another application begins.
    pub fn clear(&self) {
        lock(&self.0).clear();
    }
}

impl Owner {
    /// See [`Calls::declare_tables`](crate::Calls::declare_tables).
    pub fn declare_tables(self: &Arc<Self>, kind: &Arc<str>, declarations: Vec<Declaration>) -> Result<(), Error> {
        let mut entries = lock(&self.tables.0);
        let others = entries.iter().filter(|(name, _)| *name != kind).filter_map(|(_, it)| it.tables.as_ref().ok());
        let tables = KindTables::new(kind, declarations, others.map(Arc::as_ref)).map(Arc::new);

        let known = entries.get(kind).and_then(|entry| entry.tables.as_ref().ok());
        if known.zip(tables.as_ref().ok()).is_some_and(|(known, new)| known.is_same(new)) {
            return Ok(());
        }

        // A testkit has no operator, and no objects from before the table.
        let _work = if self.shards.reach().is_some() { Some(self.start_work(&tables)) } else { None };
        entries.insert(kind.clone(), Entry { tables: tables.clone(), _work });
        tables.map(drop)
    }

    fn start_work(self: &Arc<Self>, tables: &Result<Arc<KindTables>, Error>) -> problems::Shown {
        let left = self.shards.left();
        let tables = match tables {
            Ok(tables) => tables.all(),
            Err(error) => {
                let problem = self.shards.reporter()(Problem::new(monitor::FAILING, None, &error.to_string(), false));
                return problems::spawn(async move {
                    left.await;
                    drop(problem);
                });
            }
        };

        let work = Vec::from_iter(tables.map(|table| {
            let monitor = monitor::Monitor::new(Arc::clone(self), Arc::clone(table));
            futures::future::join(monitor.run(), fill::Fill::new(Arc::clone(self), Arc::clone(table)).run())
        }));
        problems::spawn(async move {
            tokio::select! {
                () = left => {}
                _ = join_all(work) => {}
            }
        })
    }

    /// Stores a turn's commit. A deletion also removes the object's derived rows.
    pub async fn commit(&self, lease: &Lease, commit: &Commit, deadline: Instant) -> Result<Option<Stamp>, Error> {
        match self.tables.of(&commit.id.kind)? {
            Some(tables) if tables.derived().next().is_some() => {
                Box::pin(self.commit_derived(&tables, lease, commit, deadline)).await
            }
            Some(_) | None => self.storage.commit(lease, commit, deadline).await,
        }
    }

    async fn commit_derived(
        &self,
        tables: &KindTables,
        lease: &Lease,
        commit: &Commit,
        deadline: Instant,
    ) -> Result<Option<Stamp>, Error> {
        let _alone = self.lock_rows(&commit.id, deadline).await?;
        if commit.change == Change::Delete {
            return self.storage.commit(lease, &tables.with_removal(commit), deadline).await;
        }

        let refusal = match self.storage.commit(lease, commit, deadline).await {
            Err(error @ (Error::ConstraintViolated(_) | Error::InvalidState(_) | Error::TableUnavailable(_))) => error,
            other => return other,
        };
        match self.without_unchanged_rows(tables, lease, commit, deadline).await {
            Some(smaller) => self.storage.commit(lease, &smaller, deadline).await,
            None => Err(refusal),
        }
    }

    /// Waits until nobody else writes the rows of `object`. Its turns and a fill are in different batches, and each
    /// would compare its rows with a table that lacks the other's change.
    async fn lock_rows(&self, object: &ObjectId, deadline: Instant) -> Result<impl Send + use<'_>, Error> {
        let busy = |_| Error::TableUnavailable(format!("{}: its rows are being filled", problems::name(object)));
        self.twins.enter(object, &"rows".into(), deadline).await.map_err(busy)
    }
}
