//! Runs one batch of writes on a session, and answers its calls.
//!
//! The statement returns only the calls that it wrote. For the others, a second query reads their records to find out
//! why they were refused.
//!
//! Another transaction may have locked a call's record, such as a commit that hangs in the server, or the previous
//! owner's last write. That call goes back to the queue. If it waited in the server, it would hold up the other calls
//! of its batch.

use super::ends::Ends;
use super::error::{Outcome, of_write};
use super::rows::{self, Broken, RecordRow, at_oplog};
use super::writes::{self, Done, Kind};
use super::{Counters, Settings};
use crate::oplog::call::Call;
use crate::oplog::fence::{self, Record};
use crate::oplog::{Append, Claimed, EntryIndex, Error, key_taken};
use crate::postgres::pool::Lent;
use crate::postgres::unsettled::Unsettled;
use crate::postgres::{Failed, Pool};
use crate::queue::{self, Queued, Reply};
use leasehold_model::AgentId;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// How soon a call whose record was locked is tried again.
const TRY_LOCKED_AFTER: Duration = Duration::from_millis(25);

/// The most statements that are run to remove the entries of a deleted life. That is enough for 2^32 entries.
const MAX_PURGES: usize = 1 << 20;

pub(super) struct Job {
    pub call: Call,
    pub answer: Reply<Claimed>,
    /// When this call first found its record locked by another transaction.
    locked: Option<Instant>,
    /// The earliest time for the next attempt.
    pub not_before: Option<Instant>,
}

impl Job {
    pub fn new(call: Call, answer: Reply<Claimed>) -> Self {
        Self { call, answer, locked: None, not_before: None }
    }

    /// Sends the outcome to the caller. If the caller is gone, the outcome is dropped, and the write stays.
    fn answer(self, outcome: Result<Claimed, Error>) {
        drop(self.answer.send(outcome));
    }
}

impl Queued for Job {
    fn key(&self) -> queue::KeyHash {
        queue::hash(self.call.agent().as_str())
    }

    fn bytes(&self) -> usize {
        self.call.bytes()
    }
}

/// Runs batches of writes. Concurrent batches share one dispatcher.
pub(super) struct Dispatcher {
    pub sessions: Pool,
    pub settings: Settings,
    pub cluster: i32,
    pub counters: Arc<Counters>,
    pub ends: Ends,
    pub unsettled: Arc<Unsettled<AgentId>>,
}

/// The calls of a batch that one statement left unanswered.
enum Round {
    /// Their records were locked by another transaction, so they are tried again later.
    Locked(Vec<Job>),
    /// Nothing was written, and any one call may be the cause. So each must be run alone.
    Apart(Vec<Job>),
}

impl Dispatcher {
    fn place(&self) -> &str {
        &self.sessions.server.place
    }

    fn unwritten(&self, failed: &Failed) -> Error {
        self.sessions.server.unwritten(self.place(), failed).into()
    }

    /// Runs `batch` and answers its calls. Returns those that must be tried again.
    pub async fn run_batch(&self, mut batch: Vec<Job>) -> Vec<Job> {
        // All processes insert records in the same order, so that they cannot deadlock.
        batch.sort_unstable_by(|one, other| one.call.agent().cmp(other.call.agent()));
        let locked = match self.round(batch).await {
            Round::Locked(jobs) => jobs,
            Round::Apart(jobs) => {
                let mut locked = Vec::new();
                for job in jobs {
                    let (Round::Locked(jobs) | Round::Apart(jobs)) = self.round(vec![job]).await;
                    locked.extend(jobs);
                }
                locked
            }
        };
        locked.into_iter().filter_map(|job| self.retry_or_fail(job)).collect()
    }

    /// Schedules a retry of a call whose record was locked. After the lock timeout, it fails the call and returns
    /// `None`.
    fn retry_or_fail(&self, mut job: Job) -> Option<Job> {
        let now = Instant::now();
        let patience = self.settings.lock_timeout;
        let locked_since = *job.locked.get_or_insert(now);
        if now.duration_since(locked_since) < patience {
            job.not_before = Some(now + TRY_LOCKED_AFTER);
            return Some(job);
        }

        let place = at_oplog(self.place(), job.call.agent());
        let what = format!(
            "{place}: another session has had its record, or the table, locked for {patience:?}; its transaction has not ended"
        );
        job.answer(Err(Error::Unavailable(what)));
        None
    }

    /// Runs `batch` as one statement, and answers the calls whose outcome is then known.
    async fn round(&self, batch: Vec<Job>) -> Round {
        let mut lent = match self.sessions.lend().await {
            Ok(lent) => lent,
            Err(error) => {
                fail_all(batch, &error.into());
                return Round::Locked(Vec::new());
            }
        };
        let Some(kind) = batch.first().map(|job| Kind::of(&job.call)) else { return Round::Locked(batch) };
        if let (Kind::Append | Kind::AppendChunk, Some(gate)) = (kind, &self.settings.hold) {
            gate.pass().await;
        }

        let calls: Vec<_> = batch.iter().map(|job| &job.call).collect();
        let server = lent.backend().started;
        let fencing = self.settings.fencing;
        let connection = lent.connection();
        let written = match self.ends.continued_by(&calls, server) {
            Some(appends) => {
                self.sessions.server.bounded(writes::append_at_known_end(connection, fencing, &appends)).await
            }
            None => self.sessions.server.bounded(writes::write(connection, self.cluster, kind, fencing, &calls)).await,
        };
        let done = match written {
            Ok(done) => done,
            Err(failed) => return self.on_failure(lent, batch, failed).await,
        };

        self.counters.commits.fetch_add(1, Ordering::Relaxed);
        let mut refused = Vec::new();
        for (job, done) in batch.into_iter().zip(done) {
            match done {
                Some(done) => {
                    self.ends.learn(&job.call, &done, server);
                    self.done(&mut lent, job, done).await;
                }
                None => refused.push(job),
            }
        }
        Round::Locked(self.explain_refusals(lent, refused).await)
    }

    /// Handles a batch whose statement failed as a whole.
    async fn on_failure(&self, lent: Lent, batch: Vec<Job>, failed: Failed) -> Round {
        match of_write(&self.sessions.server, &failed) {
            Outcome::Taken | Outcome::OneOfThem(_) if batch.len() > 1 => {
                let _ = self.sessions.give_back(lent, &Err::<(), _>(failed));
                Round::Apart(batch)
            }
            Outcome::Taken => Round::Locked(self.find_taken(lent, batch).await),
            Outcome::Locked => {
                let _ = self.sessions.give_back(lent, &Err::<(), _>(failed));
                Round::Locked(batch)
            }
            Outcome::OneOfThem(error) => {
                let _ = self.sessions.give_back(lent, &Err::<(), _>(failed));
                fail_all(batch, &error);
                Round::Locked(Vec::new())
            }
            Outcome::Unknown(error) => {
                self.ends.forget(batch.iter().map(|job| &job.call));
                if let Some(lost) = self.sessions.give_back(lent, &Err::<(), _>(failed))
                    && let Some(lost) = self.sessions.bury(lost).await
                {
                    let agents = batch.iter().map(|job| job.call.agent().clone()).collect();
                    self.unsettled.watch(&self.sessions.server, lost, agents);
                }
                fail_all(batch, &error);
                Round::Locked(Vec::new())
            }
        }
    }

    /// Answers a call that was written, after removing the rows that a deleted life left in its oplog.
    ///
    /// If that removal fails, the rows stay invisible, and the next claim removes them.
    async fn done(&self, lent: &mut Lent, job: Job, done: Done) {
        if done.leftovers {
            let oplog = done.oplog;
            for _ in 0..MAX_PURGES {
                match self.sessions.server.bounded(rows::purge(lent.connection(), oplog)).await {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(failed) => {
                        tracing::warn!(oplog, error = %failed, "entries of a deleted oplog stay for now");
                        break;
                    }
                }
            }
        }
        job.answer(Ok(done.claimed));
    }

    /// Reads the records of the `refused` calls, and answers each with the reason.
    ///
    /// If a record shows no reason for the refusal, the call is assumed to have met another transaction's lock. Such
    /// calls are returned for a retry.
    async fn explain_refusals(&self, mut lent: Lent, refused: Vec<Job>) -> Vec<Job> {
        if refused.is_empty() {
            self.sessions.put_back(lent);
            return refused;
        }

        let agents: Vec<_> = refused.iter().map(|job| job.call.agent()).collect();
        let asked = self.sessions.server.bounded(async {
            match rows::read_records(lent.connection(), self.cluster, self.place(), &agents).await {
                Ok(found) => Ok(Ok(found)),
                Err(Broken::Corrupt(error)) => Ok(Err(error)),
                Err(Broken::Sql(error)) => Err(error),
            }
        });
        let asked = asked.await;
        let _ = self.sessions.give_back(lent, &asked);

        let found = asked.map_err(|failed| self.unwritten(&failed)).and_then(|found| found);
        let found = match found {
            Ok(found) => found,
            Err(error) => {
                fail_all(refused, &error);
                return Vec::new();
            }
        };

        let mut locked = Vec::new();
        for (job, row) in refused.into_iter().zip(found) {
            match refusal(&job.call, row) {
                Some(error) => job.answer(Err(error)),
                None => locked.push(job),
            }
        }
        locked
    }

    /// Handles calls that broke a unique constraint, and answers each with the index or key that is taken.
    ///
    /// If neither the index nor a key is taken, the conflict was with leftover rows of a deleted life. They are purged,
    /// and the call is returned for a retry.
    async fn find_taken(&self, mut lent: Lent, batch: Vec<Job>) -> Vec<Job> {
        let mut locked = Vec::new();
        for job in batch {
            let Some(append) = writes::append(&job.call) else {
                locked.push(job);
                continue;
            };

            let asked = self.sessions.server.bounded(async {
                let agents = [&append.agent];
                let connection = lent.connection();
                let row = match rows::read_records(connection, self.cluster, self.place(), &agents).await {
                    Ok(found) => found.first().copied().flatten(),
                    Err(Broken::Corrupt(error)) => return Ok(Some(error)),
                    Err(Broken::Sql(error)) => return Err(error),
                };
                if let Some(error) = refusal(&job.call, row) {
                    return Ok(Some(error));
                }
                let Some(RecordRow { oplog, .. }) = row else { return Ok(None) };
                if let Some(key) = rows::taken_key(connection, oplog, append).await? {
                    return Ok(Some(key_taken(&key)));
                }
                rows::purge(connection, oplog).await?;
                Ok(None)
            });

            match asked.await {
                Ok(Some(error)) => job.answer(Err(error)),
                Ok(None) => locked.push(job),
                Err(failed) => {
                    let error = self.unwritten(&failed);
                    job.answer(Err(error));
                    let _ = self.sessions.give_back(lent, &Err::<(), Failed>(failed));
                    return locked;
                }
            }
        }
        self.sessions.put_back(lent);
        locked
    }
}

fn fail_all(jobs: Vec<Job>, error: &Error) {
    for job in jobs {
        job.answer(Err(error.clone()));
    }
}

/// The error that `call` gets with this record, or `None` if the record allows the call.
fn refusal(call: &Call, row: Option<RecordRow>) -> Option<Error> {
    let record = row.map(|row| Record { writer: row.writer, deleted: row.deleted });
    let present = |offered| record.ok_or(fence::absent(offered));
    let admitted = match *call {
        Call::Claim { writer, .. } => record?.admit_claim(writer),
        Call::Delete { writer, .. } => present(writer).and_then(|record| record.admit_delete(writer)),
        Call::Append(Append { writer, .. })
        | Call::AppendChunk { stubs: Append { writer, .. }, .. }
        | Call::Suspend { writer, .. }
        | Call::MoveOut { writer, .. } => present(writer).and_then(|record| record.admit(writer)),
    };
    if let Err(fenced) = admitted {
        return Some(fenced);
    }

    let row = row?;
    match call {
        Call::Append(append) | Call::AppendChunk { stubs: append, .. } if append.expected != row.next => {
            Some(Error::IndexConflict { expected: append.expected, found: row.next })
        }
        Call::AppendChunk { chunk, .. } if chunk.first != row.primary_from => {
            Some(Error::IndexConflict { expected: chunk.first, found: row.primary_from })
        }
        Call::Delete { expected, .. } if !row.deleted && *expected != row.next => {
            Some(Error::IndexConflict { expected: *expected, found: row.next })
        }
        Call::MoveOut { chunk, .. } if chunk.first != row.primary_from => {
            Some(Error::IndexConflict { expected: chunk.first, found: row.primary_from })
        }
        Call::MoveOut { chunk, .. } if chunk.last >= row.next => {
            Some(Error::IndexConflict { expected: EntryIndex(chunk.last.0.saturating_add(1)), found: row.next })
        }
        Call::Append(_)
        | Call::AppendChunk { .. }
        | Call::Claim { .. }
        | Call::Delete { .. }
        | Call::Suspend { .. }
        | Call::MoveOut { .. } => None,
    }
}
