//! Writes a batch of commits that have rows for the user's tables (X1, X4).
//!
//! A user's table may be locked, or its trigger may sleep. No such wait may hold a shard's record, because other commits
//! and the next owner need that. So the transaction writes the rows *first*, without any fence. Only then does it run
//! the statement of an ordinary batch, which checks the fences, and it commits at once. If that statement refuses some
//! commits, everything is rolled back, and the others are written again without them.

use super::super::write::BatchStatement;
use super::super::{PostgresObjectStore, TIMEOUTS, each};
use super::errors::row_error;
use super::rounds::{Round, Tables, steps};
use super::statement;
use super::transaction::Transaction;
use super::{Outcome, Stop};
use crate::objects::tables::{RowError, Table, TableFault, Trouble};
use crate::objects::{Error, Write, Written};
use crate::postgres::Failed;
use crate::postgres::error::is_rolled_back;
use sqlx::{AssertSqlSafe, query_as};
use std::sync::Arc;
use tokio::time::{Instant, timeout};

/// What becomes of a transaction whose commits are all applied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Commit,
    RollBack,
}

/// How one transaction has ended.
enum Attempt {
    Committed(Vec<Written>),
    /// Not every commit can be applied, so none was.
    Mixed(Vec<Written>),
    Refused(RowError),
}

impl Transaction<'_> {
    /// Writes the rows of the tables at `positions`. Returns `false` if that is given up at the time `until`.
    async fn write_rounds(&mut self, batch: &Batch<'_>, positions: &[usize], until: Instant) -> Result<bool, Failed> {
        let sql: Arc<str> = statement::write(positions.iter().map(|at| &batch.tables.0[*at].shape)).into();
        for round in &batch.rounds {
            if Instant::now() >= until {
                return Ok(false);
            }
            let mut statement = query_as::<_, (bool,)>(AssertSqlSafe(Arc::clone(&sql)));
            for at in positions {
                statement = round[*at].bind(statement);
            }
            self.run(statement, batch.bytes).await?;
        }
        Ok(true)
    }
}

/// The rows of some commits.
struct Batch<'a> {
    tables: &'a Tables,
    rounds: Vec<Round>,
    bytes: usize,
}

impl<'a> Batch<'a> {
    /// A batch whose statement needs the tables, their columns and their privileges, but no row.
    fn empty(tables: &'a Tables) -> Self {
        Self { tables, rounds: vec![tables.no_rows()], bytes: 0 }
    }
}

impl PostgresObjectStore {
    /// Like `send_batch`, for commits with rows. An inner error is that of our own statement, or of the commit.
    pub(in super::super) async fn send_with_rows(
        &self,
        namespace: &str,
        writes: &[&Write],
    ) -> Result<Result<Vec<Written>, Failed>, Error> {
        let tables = match self.tables_of(namespace, writes).await {
            Ok(tables) => tables,
            Err(Stop::Rows(error)) => return Ok(Ok(Written::all_refused(error, writes.len()))),
            Err(Stop::Store(error)) => return Err(error),
        };

        let Some(lent) = self.lend_fenced(&each(writes, |(fence, _)| fence), &self.table_writers).await? else {
            return Ok(Ok(vec![Written::OtherFence; writes.len()]));
        };
        let mut transaction = Transaction::new(self, lent);
        let answers = self.write_until_settled(&mut transaction, namespace, &tables, writes).await;

        let is_commit_sent = transaction.is_commit_sent();
        match transaction.end(answers).await {
            Err(failed) if !is_commit_sent && !is_rolled_back(&failed) => Err(self.uncommitted(&failed)),
            answers => Ok(answers),
        }
    }

    async fn tables_of(&self, namespace: &str, writes: &[&Write]) -> Outcome<Tables> {
        let mut declared = Vec::<Arc<Table>>::new();
        for rows in writes.iter().flat_map(|(_, commit)| steps(commit)).flatten() {
            if !declared.contains(&rows.table) {
                declared.push(Arc::clone(&rows.table));
            }
        }
        declared.sort_by(|one, other| one.name.cmp(&other.name));

        let mut tables = Vec::new();
        for table in &declared {
            tables.push(self.described(namespace, table).await?);
        }
        Ok(Tables(tables))
    }

    /// Repeats the transaction without the commits that our own statement has refused, until the rest is committed.
    async fn write_until_settled(
        &self,
        transaction: &mut Transaction<'_>,
        namespace: &str,
        tables: &Tables,
        writes: &[&Write],
    ) -> Result<Vec<Written>, Failed> {
        let mut answers = vec![Written::Applied; writes.len()];
        loop {
            let positions = Vec::from_iter((0..writes.len()).filter(|at| answers[*at] == Written::Applied));
            let rest = Vec::from_iter(positions.iter().map(|at| writes[*at]));
            if rest.is_empty() {
                return Ok(answers);
            }

            let attempt = match self.write_rows(transaction, tables, &rest).await? {
                None => self.write_objects(transaction, namespace, &rest, Ending::Commit).await?,
                Some(error) => self.confirm(transaction, namespace, &rest, error).await?,
            };
            let (of_rest, is_settled) = match attempt {
                Attempt::Refused(error) => return Ok(Written::all_refused(error, writes.len())),
                Attempt::Mixed(of_rest) if of_rest.contains(&Written::BatchLocked) => {
                    return Ok(vec![Written::BatchLocked; writes.len()]);
                }
                Attempt::Mixed(of_rest) => (of_rest, false),
                Attempt::Committed(of_rest) => (of_rest, true),
            };
            for (at, answer) in positions.into_iter().zip(of_rest) {
                answers[at] = answer;
            }
            if is_settled {
                return Ok(answers);
            }
        }
    }

    /// Begins the transaction, and writes the rows. Returns why they are refused, if they are.
    async fn write_rows(
        &self,
        transaction: &mut Transaction<'_>,
        tables: &Tables,
        writes: &[&Write],
    ) -> Result<Option<RowError>, Failed> {
        let batch = match tables.rounds(writes) {
            Ok(rounds) => Batch { tables, rounds, bytes: writes.iter().map(|(_, commit)| commit.bytes()).sum() },
            Err(refusal) => return Ok(Some(refusal)),
        };
        let all = Vec::from_iter(0..tables.0.len());
        let error = match self.try_rows(transaction, &batch, &all).await? {
            None => return Ok(None),
            Some(RowError::Violation(violation)) => return Ok(Some(violation.into())),
            Some(error) => error,
        };

        // The error does not say which table has caused it, or whether one row has. So each table is tried by itself:
        // first without rows, and then with them.
        if let Some(fault) = self.find_unwritable(transaction, tables).await? {
            return Ok(Some(fault));
        }
        for at in 0..tables.0.len() - 1 {
            match self.try_rows(transaction, &batch, &[at]).await? {
                None | Some(RowError::Violation(_)) => {}
                Some(own_error) => return Ok(Some(own_error)),
            }
        }
        Ok(Some(error))
    }

    /// Looks for a table that no commit can write, whatever its rows.
    pub(super) async fn find_unwritable(
        &self,
        transaction: &mut Transaction<'_>,
        tables: &Tables,
    ) -> Result<Option<RowError>, Failed> {
        let batch = Batch::empty(tables);
        for at in 0..tables.0.len() {
            match self.try_rows(transaction, &batch, &[at]).await? {
                None => {}
                Some(RowError::Table(TableFault { table, trouble: Trouble::RowLocked, .. })) => {
                    let why = "another transaction has locked it; see pg_locks".to_owned();
                    return Ok(Some(TableFault { table, trouble: Trouble::Locked, why }.into()));
                }
                Some(error) => return Ok(Some(error)),
            }
        }
        Ok(None)
    }

    /// Begins a new transaction, and writes the rows of the tables at `positions`. An error that names no table is
    /// blamed on the last of them.
    async fn try_rows(
        &self,
        transaction: &mut Transaction<'_>,
        batch: &Batch<'_>,
        positions: &[usize],
    ) -> Result<Option<RowError>, Failed> {
        let blamed = &batch.tables.0[*positions.last().expect("a batch has tables")];
        let lock_wait = self.table_lock_waits.limit();
        transaction.begin(lock_wait).await?;

        let error = match transaction.write_rounds(batch, positions, Instant::now() + self.table_timeout()).await {
            Ok(true) => return Ok(None),
            Ok(false) => TableFault::slow(&blamed.shape.table.name).into(),
            Err(failed) => row_error(&failed, blamed).ok_or(failed)?,
        };
        if matches!(error, RowError::Table(TableFault { trouble: Trouble::RowLocked, .. })) {
            self.table_lock_waits.note_timeout(lock_wait);
        }
        Ok(Some(error))
    }

    /// Runs our own statement. It then ends the transaction, and commits only if every commit is applied.
    async fn write_objects(
        &self,
        transaction: &mut Transaction<'_>,
        namespace: &str,
        writes: &[&Write],
        ending: Ending,
    ) -> Result<Attempt, Failed> {
        transaction.leave_users_tables().await?;
        // The server would end a transaction that stays idle for much longer.
        let Ok(_records) = timeout(TIMEOUTS.lock, self.records.lock()).await else {
            return Ok(Attempt::Mixed(vec![Written::Locked; writes.len()]));
        };

        let batch = BatchStatement::new(self, namespace, writes);
        let began = Instant::now();
        let statement = self.routed(batch.statement()).map_err(|why| Failed::Sql(sqlx::Error::Encode(why.into())))?;
        let rows = transaction.run(statement, batch.bytes()).await;
        let answer = batch.answer(rows, began)?;

        // Either way the records are unlocked before the next batch may run.
        if ending == Ending::Commit && answer.written.iter().all(|it| *it == Written::Applied) {
            transaction.commit().await?;
            return Ok(Attempt::Committed(batch.committed(answer)));
        }
        transaction.roll_back().await?;
        Ok(Attempt::Mixed(answer.written))
    }

    /// Checks that a single commit has no other reason to fail than its rows. A former owner, or a call that has run
    /// already, would otherwise be told of a constraint that it has never really met.
    async fn confirm(
        &self,
        transaction: &mut Transaction<'_>,
        namespace: &str,
        writes: &[&Write],
        error: RowError,
    ) -> Result<Attempt, Failed> {
        if writes.len() > 1 || !matches!(error, RowError::Violation(_)) {
            return Ok(Attempt::Refused(error));
        }

        transaction.begin(TIMEOUTS.lock).await?;
        let attempt = self.write_objects(transaction, namespace, writes, Ending::RollBack).await?;
        if matches!(&attempt, Attempt::Mixed(answers) if *answers == [Written::Applied]) {
            return Ok(Attempt::Refused(error));
        }
        Ok(attempt)
    }
}
