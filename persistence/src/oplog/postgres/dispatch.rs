//! Carries out one batch on a session, and answers its calls.
//!
//! A call whose record another transaction has locked (a commit that the server holds, a predecessor's last write) goes back to
//! the queue. It does not wait in the server, where it would hold up the others.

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

/// Rounds of removing a deleted life's entries: as many as 2^32 entries need.
const MAX_PURGES: usize = 1 << 20;

pub(super) struct Job {
    pub call: Call,
    pub answer: Reply<Claimed>,
    /// Since when its record is somebody else's.
    locked: Option<Instant>,
    pub not_before: Option<Instant>,
}

impl Job {
    pub fn new(call: Call, answer: Reply<Claimed>) -> Self {
        Self { call, answer, locked: None, not_before: None }
    }

    /// A caller that is gone took its interest along; what was written stays written.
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

/// What the batches share.
pub(super) struct Carrier {
    pub sessions: Pool,
    pub settings: Settings,
    pub cluster: i32,
    pub counters: Arc<Counters>,
    pub ends: Ends,
    pub unsettled: Arc<Unsettled<AgentId>>,
}

/// How a round on one session ended for the calls that are not answered yet.
enum Round {
    /// Their records are somebody else's.
    Locked(Vec<Job>),
    /// Nothing was written; each by itself says whose fault it is.
    Apart(Vec<Job>),
}

impl Carrier {
    fn place(&self) -> &str {
        &self.sessions.server.place
    }

    fn unwritten(&self, failed: &Failed) -> Error {
        self.sessions.server.unwritten(self.place(), failed).into()
    }

    /// Returns the calls that are to be tried again.
    pub async fn carry(&self, mut batch: Vec<Job>) -> Vec<Job> {
        // One order everywhere, so that two processes that make records cannot deadlock.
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
        locked.into_iter().filter_map(|job| self.again(job)).collect()
    }

    /// Tries a locked call again after a while, unless that was long enough.
    fn again(&self, mut job: Job) -> Option<Job> {
        let now = Instant::now();
        let patience = self.settings.lock_timeout;
        if now.duration_since(*job.locked.get_or_insert(now)) < patience {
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

    /// Carries a batch out with one statement, and answers whom it can.
    async fn round(&self, batch: Vec<Job>) -> Round {
        let mut lent = match self.sessions.lend().await {
            Ok(lent) => lent,
            Err(error) => {
                batch.into_iter().for_each(|job| job.answer(Err(error.clone().into())));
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
            Some(appends) => self.sessions.server.bounded(writes::go_on(connection, fencing, &appends)).await,
            None => {
                self.sessions.server.bounded(writes::write(connection, self.cluster, (kind, fencing), &calls)).await
            }
        };
        let failed = match written {
            Ok(done) => {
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
                return Round::Locked(self.judge(lent, refused).await);
            }
            Err(failed) => failed,
        };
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
                batch.into_iter().for_each(|job| job.answer(Err(error.clone())));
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
                batch.into_iter().for_each(|job| job.answer(Err(error.clone())));
                Round::Locked(Vec::new())
            }
        }
    }

    /// Answers a call that was carried out, and finishes a deletion (F5). What stays of it is invisible, and removed by the next claim.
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

    /// Says of calls that were not carried out why; returns those that only somebody's lock can have stopped.
    async fn judge(&self, mut lent: Lent, refused: Vec<Job>) -> Vec<Job> {
        if refused.is_empty() {
            self.sessions.put_back(lent);
            return refused;
        }
        let agents: Vec<_> = refused.iter().map(|job| job.call.agent()).collect();
        let asked = self.sessions.server.bounded(async {
            match rows::standing(lent.connection(), (self.cluster, self.place()), &agents).await {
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
                refused.into_iter().for_each(|job| job.answer(Err(error.clone())));
                return Vec::new();
            }
        };
        let mut locked = Vec::new();
        for (job, standing) in refused.into_iter().zip(found) {
            match verdict(&job.call, standing) {
                Some(error) => job.answer(Err(error)),
                None => locked.push(job),
            }
        }
        locked
    }

    /// An index or a key was there already: says which, or removes what a deleted life left in its way.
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
                let standing = match rows::standing(connection, (self.cluster, self.place()), &agents).await {
                    Ok(found) => found.first().copied().flatten(),
                    Err(Broken::Corrupt(error)) => return Ok(Some(error)),
                    Err(Broken::Sql(error)) => return Err(error),
                };
                if let Some(error) = verdict(&job.call, standing) {
                    return Ok(Some(error));
                }
                let Some(RecordRow { oplog, .. }) = standing else { return Ok(None) };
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

/// Why the call was not carried out, as its record stands; `None` when it would be now.
fn verdict(call: &Call, standing: Option<RecordRow>) -> Option<Error> {
    let record = standing.map(|row| Record { writer: row.writer, deleted: row.deleted });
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
    let standing = standing?;
    match call {
        Call::Append(append) | Call::AppendChunk { stubs: append, .. } if append.expected != standing.next => {
            Some(Error::IndexConflict { expected: append.expected, found: standing.next })
        }
        Call::AppendChunk { chunk, .. } if chunk.first != standing.primary_from => {
            Some(Error::IndexConflict { expected: chunk.first, found: standing.primary_from })
        }
        Call::Delete { expected, .. } if !standing.deleted && *expected != standing.next => {
            Some(Error::IndexConflict { expected: *expected, found: standing.next })
        }
        Call::MoveOut { chunk, .. } if chunk.first != standing.primary_from => {
            Some(Error::IndexConflict { expected: chunk.first, found: standing.primary_from })
        }
        Call::MoveOut { chunk, .. } if chunk.last >= standing.next => {
            Some(Error::IndexConflict { expected: EntryIndex(chunk.last.0.saturating_add(1)), found: standing.next })
        }
        Call::Append(_)
        | Call::AppendChunk { .. }
        | Call::Claim { .. }
        | Call::Delete { .. }
        | Call::Suspend { .. }
        | Call::MoveOut { .. } => None,
    }
}
