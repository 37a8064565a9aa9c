//! Stores commits that have rows for the user's own tables, so that a failing table holds up no other commit (X4).
//!
//! Such commits do not join the ordinary batches. Each set of tables has a queue of its own, its *lane*.

mod faults;
mod notes;

pub use leasehold_persistence::objects::tables::{
    ConstraintSort, NamedRow, OrphanPage, OrphanScan, RowError, Rows, Table, TableChanges, TableFault, TableName,
    Trouble, Usable, Value, Violation, read_rows,
};
pub use notes::{TableNote, read_notes};

use crate::batches::{Answers, Batches, Call};
use crate::messages::unavailable;
use crate::{Change, Commit, Error, Storage, StoreError, lock};
use faults::Faults;
use leasehold_persistence::objects::{ObjectStore, Write, Written};
use leasehold_persistence::queue::KeyHash;
use leasehold_shards::Lease;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The most lanes that are kept. Beyond that they are made anew, which only costs time.
const MAX_LANES: usize = 1024;

#[derive(PartialEq, Eq, Hash)]
struct Lane {
    tables: Vec<Arc<Table>>,
    /// A fill may meet many refused rows, and must not make the callers' batches fail.
    is_fill: bool,
}

#[derive(Default)]
pub(crate) struct Lanes {
    lanes: Mutex<HashMap<Lane, Arc<Batches<RowWrite>>>>,
    faults: Arc<Faults>,
}

struct RowWrite {
    write: Write,
    tables: Vec<Arc<Table>>,
    faults: Arc<Faults>,
    store_timeout: Duration,
}

impl Call for RowWrite {
    type Answer = <Write as Call>::Answer;

    const LINGERS: bool = true;

    fn key(&self) -> KeyHash {
        self.write.key()
    }

    fn bytes(&self) -> usize {
        self.write.bytes()
    }

    /// A slow table is given up within half of the timeout. A write that the deadline cut off would end as unknown.
    fn time_needed(&self) -> Duration {
        let is_slow = self.faults.of_any(&self.tables).is_some_and(|fault| fault.trouble == Trouble::Slow);
        if is_slow { self.store_timeout / 2 } else { Duration::ZERO }
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        Box::pin(async move {
            let writes = Vec::from_iter(calls.iter().map(|call| &call.write));
            let answers = Write::send(store, namespace, &writes).await?;

            let Self { tables, faults, .. } = calls[0];
            if let Some((Written::Rows(error), _)) = answers.first()
                && let RowError::Table(fault) = &**error
            {
                faults.note(fault);
            } else if answers.iter().any(|(written, _)| *written == Written::Applied) {
                faults.note_success(tables);
            }
            Ok(answers)
        })
    }

    fn failed_with_batch(answer: &Self::Answer) -> bool {
        Write::failed_with_batch(answer)
    }
}

impl Storage {
    /// Sends one attempt of a commit to its batch.
    pub(crate) async fn send_write(
        &self,
        write: Write,
        lease: &Lease,
        deadline: Instant,
    ) -> Result<<Write as Call>::Answer, StoreError> {
        let (_, commit) = &write;
        let Some(changes) = &commit.tables else {
            return self.writes.call(lease.shard(), write, Some(lease), deadline).await;
        };

        let tables = changes.tables();
        let is_fill = commit.change == Change::Keep && commit.effects.is_none();
        let lane = self.lane(Lane { tables: tables.clone(), is_fill });
        let write = RowWrite { write, tables, faults: Arc::clone(&self.lanes.faults), store_timeout: self.timeout };
        Box::pin(lane.call(lease.shard(), write, Some(lease), deadline)).await
    }

    fn lane(&self, lane: Lane) -> Arc<Batches<RowWrite>> {
        let mut lanes = lock(&self.lanes.lanes);
        if lanes.len() >= MAX_LANES {
            lanes.clear();
        }
        Arc::clone(lanes.entry(lane).or_insert_with(|| Arc::new(Batches::start(&self.store, &self.namespace))))
    }

    /// The fault of one of the commit's tables, if it has one. That is then the reason why the commit has waited in vain.
    pub(crate) fn fault_for(&self, commit: &Commit) -> Option<TableFault> {
        self.lanes.faults.of_any(&commit.tables.as_ref()?.tables())
    }

    /// What keeps `table` from being written, and for how long it has done so.
    #[must_use]
    pub fn table_fault(&self, table: &Table) -> Option<(TableFault, Duration)> {
        self.lanes.faults.of(&table.name)
    }

    /// Checks that commits can write `table`. A fault is remembered for [`table_fault`](Self::table_fault).
    ///
    /// # Errors
    /// The database is away.
    pub async fn check_table(&self, table: &Arc<Table>) -> Result<Result<Usable, TableFault>, Error> {
        let fault = match self.store.check_table(&self.namespace, table).await.map_err(unavailable)? {
            Ok(usable) => {
                self.lanes.faults.note_passed_check(&table.name);
                return Ok(Ok(usable));
            }
            Err(RowError::Table(fault)) => fault,
            Err(other) => TableFault::unusable(&table.name, other.to_string()),
        };
        self.lanes.faults.note(&fault);
        Ok(Err(fault))
    }

    /// Whether a derived table has exactly these rows for the object with `key`.
    ///
    /// # Errors
    /// The database is away.
    pub async fn has_rows(&self, key: &str, rows: &Rows) -> Result<Result<bool, RowError>, Error> {
        self.store.has_rows(&self.namespace, key, rows).await.map_err(unavailable)
    }

    /// Stores the rows that a fill has derived from an object's state. `commit` must change nothing else.
    ///
    /// # Errors
    /// As [`Storage::commit`].
    pub async fn fill_rows(self: &Arc<Self>, lease: &Lease, commit: &Commit) -> Result<(), Error> {
        self.write(lease, commit, self.deadline()).await.map(drop)
    }
}
