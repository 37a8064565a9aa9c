//! The one task of a process that writes. It collects the calls of all agents, and commits each batch as one
//! transaction.
//!
//! A commit counts only if its generation is still current afterwards (see the parent module). If not, the batch is
//! repeated in the next generation. Its appends are then *doubtful*: they may have been copied there, so each is looked
//! up before it is written again.

mod mark;

use super::generation::{BUSY_TIMEOUT, Directory, Held, MAX_COUNTED_WAIT, classify, is_busy};
use super::rows::{Addressed, Claim, Rows};
use super::{Counters, Point};
use crate::oplog::call::Call;
use crate::oplog::layers::{Chunk, SpentKey};
use crate::oplog::{Append, Claimed, EntryIndex, Error, Fencing, Writer};
use crate::queue::{self, BatchLimits, Queue, Queued, Reply};
use leasehold_model::{AgentId, ExecutorId};
use sqlx::sqlite::SqliteConnection;
use sqlx::{Connection, Row};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// The limits of a batch, which is one transaction.
pub(super) const BATCH: BatchLimits = BatchLimits { calls: 512, bytes: 4 << 20, idle_yields: 8 };

/// After a batch that took this long, the writer pauses so that other processes can get the lock.
const SLOW: Duration = Duration::from_millis(100);

/// The most oplog numbers in the cache. When the cache is full it is cleared, and the numbers are looked up again.
const MAX_KNOWN: usize = 100_000;

/// The answer to a successful call whose caller needs no index.
const DONE: Claimed = Claimed { next: EntryIndex(0), snapshot: None };

#[derive(Debug)]
pub(super) struct Job {
    pub call: Call,
    pub answer: Reply<Claimed>,
}

impl Queued for Job {
    fn key(&self) -> queue::KeyHash {
        queue::hash(self.call.agent().as_str())
    }

    fn bytes(&self) -> usize {
        self.call.bytes()
    }
}

/// A job in a batch, with what became of it in the last transaction.
struct Pending {
    job: Job,
    outcome: Option<Result<Claimed, Error>>,
    /// Whether the call was committed to a generation that was being replaced. It may have been copied into the next
    /// one.
    doubtful: bool,
}

/// A connection to a generation, with a cache of the numbers that its rows use for executors and oplogs.
struct Link {
    held: Held,
    place: String,
    connection: SqliteConnection,
    writers: HashMap<ExecutorId, i64>,
    oplogs: HashMap<AgentId, i64>,
    /// The next index of each oplog as this process last saw it, by the oplog's number. These are the *known ends*.
    /// Other processes may have made an oplog longer since, but never shorter.
    ends: HashMap<i64, EntryIndex>,
    /// The three `fresh_` fields hold the values that the running transaction has read or created. They are added to
    /// the cache only if the transaction commits.
    fresh_writers: HashMap<ExecutorId, i64>,
    fresh_oplogs: Vec<(AgentId, i64)>,
    fresh_ends: Vec<(i64, EntryIndex)>,
}

/// How one attempt to commit a batch ended.
enum Round {
    /// The batch is committed. It deleted the oplogs with these numbers.
    Committed(Vec<i64>),
    /// The batch must be repeated, because the generation changed or an append at a known end was refused.
    Again,
    /// No transaction could begin, so this attempt wrote nothing.
    Refused(Error),
    /// A statement failed, so this attempt wrote nothing.
    Failed(Error),
    /// The commit or the check after it failed, so the outcome is unknown.
    Ambiguous(String),
}

/// A batch of which nothing was written, and why.
struct Refusal {
    batch: Vec<Pending>,
    error: Error,
    /// Whether a statement failed. Then one call may be the cause, such as a large one that fills the disk.
    by_a_statement: bool,
}

/// The result of trying to take the write lock.
enum Begun {
    Yes,
    /// A newer generation exists or is being made.
    Superseded,
    /// Another process has held the lock for `step_around_after` without a commit.
    Frozen,
    No(Error),
}

pub(super) struct WriterTask {
    directory: Directory,
    counters: Arc<Counters>,
    link: Option<Link>,
}

impl WriterTask {
    pub(super) fn new(directory: Directory, counters: Arc<Counters>) -> Self {
        Self { directory, counters, link: None }
    }

    /// Opens the current generation, so that an unusable store is noticed when it is opened.
    pub(super) async fn open(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + self.directory.settings.give_up_after;
        self.connect(deadline).await.map(|_| ())
    }

    /// Runs until every handle on the store is dropped, and all queued calls are answered.
    pub(super) async fn run(mut self, mut queue: Queue<Job>) {
        while let Some(jobs) = queue.next_batch().await {
            let batch = jobs.into_iter().map(|job| Pending { job, outcome: None, doubtful: false }).collect();
            let began = Instant::now();
            self.run_batch(batch).await;
            if began.elapsed() >= SLOW {
                // Other processes poll for the lock. If this one took it again at once, they would hardly ever get it.
                tokio::time::sleep(2 * BUSY_TIMEOUT).await;
            }
        }

        if let Some(link) = self.link.take() {
            drop(link.connection.close().await);
        }
    }

    /// Commits `batch` as one transaction. If that fails and one call may be the cause, it commits each call on its
    /// own.
    async fn run_batch(&mut self, batch: Vec<Pending>) {
        let Err(Refusal { batch, error, by_a_statement }) = self.commit(batch).await else { return };
        if batch.len() == 1 || !by_a_statement {
            for pending in batch {
                refuse(pending, &error);
            }
            return;
        }

        for pending in batch {
            if let Err(Refusal { batch, error, .. }) = self.commit(vec![pending]).await {
                for pending in batch {
                    refuse(pending, &error);
                }
            }
        }
    }

    /// Commits `batch` and answers its calls. If that is refused, it returns the unanswered batch with the reason.
    async fn commit(&mut self, mut batch: Vec<Pending>) -> Result<(), Refusal> {
        let deadline = Instant::now() + self.directory.settings.give_up_after;
        loop {
            match self.round(&mut batch, deadline).await {
                Round::Committed(deleted) => {
                    self.purge(deleted).await;
                    for pending in batch {
                        answer(pending);
                    }
                    return Ok(());
                }
                Round::Again => {}
                Round::Refused(error) => return Err(Refusal { batch, error, by_a_statement: false }),
                Round::Failed(error) => return Err(Refusal { batch, error, by_a_statement: true }),
                Round::Ambiguous(what) => {
                    for pending in batch {
                        drop(pending.job.answer.send(Err(Error::Unknown(what.clone()))));
                    }
                    return Ok(());
                }
            }
            if Instant::now() >= deadline {
                let what = format!("{}: generations did not settle in time", self.directory.path.display());
                return Err(Refusal { batch, error: Error::Unavailable(what), by_a_statement: false });
            }
        }
    }

    /// Makes one attempt to commit `batch`.
    async fn round(&mut self, batch: &mut [Pending], deadline: Instant) -> Round {
        if let Err(error) = self.connect(deadline).await {
            return Round::Refused(error);
        }
        match self.begin(deadline).await {
            Begun::Yes => {}
            Begun::Superseded => {
                self.leave().await;
                return Round::Again;
            }
            Begun::Frozen => {
                tracing::warn!(path = %self.directory.path.display(), "the holder of the oplog store's lock is frozen, it is stepped around");
                let stepped = self.directory.step().await;
                self.leave().await;
                return stepped.map_or_else(Round::Refused, |()| Round::Again);
            }
            Begun::No(error) => {
                self.leave().await;
                return Round::Refused(error);
            }
        }

        let deleted = match self.apply(batch).await {
            Ok(Some(deleted)) => deleted,
            Ok(None) => {
                self.roll_back().await;
                return Round::Again;
            }
            Err(error) => {
                self.roll_back().await;
                return Round::Failed(error);
            }
        };

        self.directory.settings.at(Point::Written).await;
        self.finish(batch, deleted).await
    }

    /// Commits the transaction, and then checks that its generation is still current.
    async fn finish(&mut self, batch: &mut [Pending], deleted: Vec<i64>) -> Round {
        let Some(link) = self.link.as_mut() else { return Round::Again };
        let number = link.held.number;
        if let Err(e) = sqlx::query("COMMIT").execute(&mut link.connection).await {
            let what = format!("{}: commit: {e}", link.place);
            self.leave().await;
            return Round::Ambiguous(what);
        }
        link.keep();

        self.directory.settings.at(Point::Committed).await;
        match self.directory.superseded(number) {
            Ok(false) => {
                self.counters.commits.fetch_add(1, Ordering::Relaxed);
                Round::Committed(deleted)
            }
            Ok(true) => {
                for pending in batch {
                    pending.doubtful |= matches!(pending.outcome, Some(Ok(_)));
                }
                self.leave().await;
                Round::Again
            }
            Err(error) => Round::Ambiguous(error.to_string()),
        }
    }

    async fn connect(&mut self, deadline: Instant) -> Result<(), Error> {
        if self.link.is_some() {
            return Ok(());
        }
        let held = self.directory.settled(deadline).await?;
        let number = held.number;
        let mut connection = self.directory.connect(number).await?;
        self.directory.migrate(number, &mut connection).await?;
        self.directory.sync()?;

        let place = self.directory.database(number).display().to_string();
        self.link = Some(Link {
            held,
            place,
            connection,
            writers: HashMap::new(),
            oplogs: HashMap::new(),
            ends: HashMap::new(),
            fresh_writers: HashMap::new(),
            fresh_oplogs: Vec::new(),
            fresh_ends: Vec::new(),
        });
        self.directory.clean(number);
        Ok(())
    }

    async fn leave(&mut self) {
        if let Some(link) = self.link.take() {
            // An open transaction is rolled back by closing.
            drop(link.connection.close().await);
        }
    }

    async fn roll_back(&mut self) {
        let Some(link) = self.link.as_mut() else { return };
        link.fresh_writers.clear();
        link.fresh_oplogs.clear();
        link.fresh_ends.clear();
        // This fails if SQLite has rolled back by itself, as on a full disk. Then use a new connection, to be safe.
        if sqlx::query("ROLLBACK").execute(&mut link.connection).await.is_err() {
            self.leave().await;
            let deadline = Instant::now() + self.directory.settings.give_up_after;
            drop(self.connect(deadline).await);
        }
    }

    /// Takes the write lock by beginning a transaction.
    async fn begin(&mut self, deadline: Instant) -> Begun {
        let Some(link) = self.link.as_mut() else { return Begun::Superseded };
        let mut seen = None;
        let mut stuck = Duration::ZERO;
        let mut looked = Instant::now();
        loop {
            match sqlx::query("BEGIN IMMEDIATE").execute(&mut link.connection).await {
                Ok(_) => return Begun::Yes,
                Err(e) if is_busy(&e) => {}
                Err(e) => return Begun::No(classify(&link.place, &e)),
            }
            match self.directory.superseded(link.held.number) {
                Ok(false) => {}
                Ok(true) => return Begun::Superseded,
                Err(error) => return Begun::No(error),
            }

            // `data_version` changes whenever another connection commits.
            let version = sqlx::query("PRAGMA data_version").fetch_one(&mut link.connection).await;
            let version = version.ok().and_then(|row| row.try_get::<i64, _>(0).ok());
            stuck += looked.elapsed().min(MAX_COUNTED_WAIT);
            looked = Instant::now();
            if seen != version {
                seen = version;
                stuck = Duration::ZERO;
            }

            if stuck >= self.directory.settings.step_around_after {
                return Begun::Frozen;
            }
            if Instant::now() >= deadline {
                return Begun::No(Error::Unavailable(format!("{}: locked by another process", link.place)));
            }
            // SQLite has already waited inside the call. This short pause only lets other tasks run.
            tokio::time::sleep(BUSY_TIMEOUT / 20).await;
        }
    }

    /// Runs the batch's calls in the open transaction, and notes each one's outcome.
    ///
    /// Returns the numbers of the deleted oplogs, or `None` if the transaction must be rolled back and repeated.
    async fn apply(&mut self, batch: &mut [Pending]) -> Result<Option<Vec<i64>>, Error> {
        let fencing = self.directory.settings.fencing;
        let Some(link) = self.link.as_mut() else { return Ok(None) };
        let mut deleted = Vec::new();

        // Claims and appends are only collected here, and are written together afterwards.
        let mut claims = Vec::new();
        let mut appends = Vec::new();
        for (at, pending) in batch.iter_mut().enumerate() {
            let outcome = match &pending.job.call {
                Call::Append(append) => {
                    pending.outcome = if pending.doubtful { link.copied(append).await? } else { None };
                    if pending.outcome.is_none() {
                        pending.doubtful = false;
                        let oplog = link.oplog(&append.agent).await?;
                        let writer = link.writer(append.writer.executor).await?;
                        appends.push((at, oplog, writer));
                    }
                    continue;
                }
                Call::Claim { writer, .. } => {
                    claims.push((at, link.claimant(writer.executor).await?));
                    continue;
                }
                Call::Delete { agent, writer, expected } => match link.delete(agent, *writer, *expected).await {
                    Ok(oplog) => {
                        deleted.push(oplog);
                        Ok(DONE)
                    }
                    Err(error) => Err(error),
                },
                Call::Suspend { agent, writer } => link.suspend(agent, *writer).await,
                Call::MoveOut { agent, writer, chunk, spent } => link.move_out(agent, *writer, chunk, spent).await,
                Call::AppendChunk { stubs, chunk } => {
                    if pending.doubtful && link.rows().lists(&stubs.agent, chunk).await? {
                        Ok(Claimed { next: stubs.end(), snapshot: None })
                    } else {
                        pending.doubtful = false;
                        link.append_chunk(stubs, chunk).await
                    }
                }
            };
            pending.outcome = Some(individual(outcome)?);
        }

        link.claim_all(batch, claims).await?;
        let is_applied = link.append_all(batch, appends, fencing).await?;
        Ok(is_applied.then_some(deleted))
    }

    /// Removes the rows of deleted oplogs, once the deletion is durable. If that fails, the rows stay invisible, and
    /// the next claim or deletion removes them.
    async fn purge(&mut self, deleted: Vec<i64>) {
        let deadline = Instant::now() + self.directory.settings.give_up_after;
        for oplog in deleted {
            // At most as many rounds as 2^32 entries need.
            for _ in 0..1 << 20 {
                match self.purge_some(oplog, deadline).await {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(error) => {
                        tracing::warn!(oplog, %error, "entries of a deleted oplog stay for now");
                        return;
                    }
                }
            }
        }
    }

    async fn purge_some(&mut self, oplog: i64, deadline: Instant) -> Result<bool, Error> {
        match self.begin(deadline).await {
            Begun::Yes => {}
            Begun::Superseded | Begun::Frozen => return Ok(false),
            Begun::No(error) => return Err(error),
        }

        let Some(link) = self.link.as_mut() else { return Ok(false) };
        let purged = link.rows().purge(oplog).await;
        let end = if purged.is_ok() { "COMMIT" } else { "ROLLBACK" };
        let ended = sqlx::query(end).execute(&mut link.connection).await;
        if let Err(e) = ended {
            let error = classify(&link.place, &e);
            self.leave().await;
            return Err(error);
        }
        purged
    }
}

/// Separates the errors that concern one call, which stay in the inner result, from those that end the whole
/// transaction.
fn individual(outcome: Result<Claimed, Error>) -> Result<Result<Claimed, Error>, Error> {
    match outcome {
        Ok(_) | Err(Error::Fenced { .. } | Error::IndexConflict { .. } | Error::Invalid(_) | Error::Corrupt { .. }) => {
            Ok(outcome)
        }
        Err(error @ (Error::Unavailable(_) | Error::Unknown(_))) => Err(error),
    }
}

/// Sends the outcome to the caller. If the caller is gone, the outcome is dropped, and the write stays.
fn answer(pending: Pending) {
    let outcome = pending.outcome.unwrap_or_else(|| Err(Error::Unknown("the call was not carried out".into())));
    drop(pending.job.answer.send(outcome));
}

/// Fails a call. A doubtful call may have been stored after all, so it gets `Unknown` in place of `Unavailable`.
fn refuse(pending: Pending, error: &Error) {
    let error = match (error, pending.doubtful) {
        (Error::Unavailable(what), true) => {
            Error::Unknown(format!("written while the generation changed, and not found out since: {what}"))
        }
        (error, _) => error.clone(),
    };
    drop(pending.job.answer.send(Err(error)));
}

impl Link {
    fn rows(&mut self) -> Rows<'_> {
        Rows { link: &mut self.connection, place: &self.place }
    }

    /// Adds what the transaction read or created to the cache, now that it is committed.
    fn keep(&mut self) {
        if self.oplogs.len() >= MAX_KNOWN {
            self.oplogs.clear();
            self.ends.clear();
        }
        self.ends.extend(self.fresh_ends.drain(..));
        self.writers.extend(self.fresh_writers.drain());
        self.oplogs.extend(self.fresh_oplogs.drain(..));
    }

    /// The number of `executor`. If it has never claimed an oplog, this is -1, which matches no row.
    async fn writer(&mut self, executor: ExecutorId) -> Result<i64, Error> {
        let known = self.writers.get(&executor).or_else(|| self.fresh_writers.get(&executor));
        if let Some(id) = known {
            return Ok(*id);
        }
        let Some(id) = self.rows().writer(executor, false).await? else { return Ok(-1) };
        self.fresh_writers.insert(executor, id);
        Ok(id)
    }

    /// The number of `agent`'s oplog; -1 if it has none.
    async fn oplog(&mut self, agent: &AgentId) -> Result<i64, Error> {
        if let Some(id) = self.oplogs.get(agent) {
            return Ok(*id);
        }
        let Some(id) = self.rows().oplog(agent).await? else { return Ok(-1) };
        self.fresh_oplogs.push((agent.clone(), id));
        Ok(id)
    }

    /// The number of `executor`, which is created if it has none.
    async fn claimant(&mut self, executor: ExecutorId) -> Result<i64, Error> {
        let mut id = self.writer(executor).await?;
        if id < 0 {
            id = self.rows().writer(executor, true).await?.unwrap_or(-1);
            self.fresh_writers.insert(executor, id);
        }
        Ok(id)
    }

    /// Writes the batch's claims together. Each of `claims` is a position in `batch`, and the number of its executor.
    async fn claim_all(&mut self, batch: &mut [Pending], claims: Vec<(usize, i64)>) -> Result<(), Error> {
        let named = claims.iter().filter_map(|(at, writer)| {
            let (agent, shard, offered) = batch.get(*at)?.job.call.as_claim()?;
            Some(Claim { agent, shard, offered, writer: *writer })
        });
        let outcomes = self.claim(&named.collect::<Vec<_>>()).await?;
        for ((at, _), outcome) in claims.into_iter().zip(outcomes) {
            if let Some(pending) = batch.get_mut(at) {
                pending.outcome = Some(individual(outcome)?);
            }
        }
        Ok(())
    }

    /// Writes the batch's appends together. Each of `appends` is a position in `batch`, and the numbers of its oplog
    /// and its executor.
    ///
    /// Returns `false` if the cheaper statement for known ends refused an append. The caller must then roll back the
    /// transaction. The known ends of these oplogs are forgotten, so the next attempt uses the full check, which finds
    /// out which append is refused.
    async fn append_all(
        &mut self,
        batch: &mut [Pending],
        appends: Vec<(usize, i64, i64)>,
        fencing: Fencing,
    ) -> Result<bool, Error> {
        let addressed = appends.iter().filter_map(|(at, oplog, writer)| {
            let append = batch.get(*at)?.job.call.as_append()?;
            Some(Addressed { append, oplog: *oplog, writer: *writer })
        });
        let addressed: Vec<_> = addressed.collect();

        let are_ends_known = addressed.iter().all(|it| self.ends.get(&it.oplog) == Some(&it.append.expected));
        let outcomes = if !are_ends_known {
            self.rows().append(&addressed, fencing).await?
        } else if self.rows().append_at_known_ends(&addressed, fencing).await? {
            addressed.iter().map(|it| Ok(it.append.end())).collect()
        } else {
            for Addressed { oplog, .. } in &addressed {
                self.ends.remove(oplog);
            }
            return Ok(false);
        };

        for ((at, oplog, _), outcome) in appends.into_iter().zip(outcomes) {
            if let Ok(next) = &outcome {
                self.fresh_ends.push((oplog, *next));
            }
            if let Some(pending) = batch.get_mut(at) {
                pending.outcome = Some(outcome.map(|next| Claimed { next, snapshot: None }));
            }
        }
        Ok(true)
    }

    async fn claim(&mut self, claims: &[Claim<'_>]) -> Result<Vec<Result<Claimed, Error>>, Error> {
        let outcomes = self.rows().claim(claims).await?;
        let mut results = Vec::with_capacity(outcomes.len());
        for (outcome, claim) in outcomes.into_iter().zip(claims) {
            if let Ok((claimed, oplog)) = &outcome {
                self.fresh_oplogs.push((claim.agent.clone(), *oplog));
                self.fresh_ends.push((*oplog, claimed.next));
            }
            results.push(outcome.map(|(claimed, _)| claimed));
        }
        Ok(results)
    }

    /// Returns the oplog's number, for the purge.
    async fn delete(&mut self, agent: &AgentId, writer: Writer, expected: EntryIndex) -> Result<i64, Error> {
        let id = self.writer(writer.executor).await?;
        self.rows().delete(agent, writer, id, expected).await
    }

    /// Looks for a doubtful append in this generation, and returns its outcome. Returns `None` if it was not copied
    /// here.
    async fn copied(&mut self, append: &Append) -> Result<Option<Result<Claimed, Error>>, Error> {
        if self.rows().archived(append).await? {
            let agent = append.agent.as_str();
            let what = format!("entries of {agent} were archived while the generation changed: read them back");
            return Ok(Some(Err(Error::Unknown(format!("{}: {what}", self.place)))));
        }
        if !self.rows().holds(append).await? {
            return Ok(None);
        }
        Ok(Some(Ok(Claimed { next: append.end(), snapshot: None })))
    }

    async fn suspend(&mut self, agent: &AgentId, writer: Writer) -> Result<Claimed, Error> {
        let id = self.writer(writer.executor).await?;
        self.rows().suspend(agent, writer, id).await?;
        Ok(DONE)
    }

    async fn append_chunk(&mut self, stubs: &Append, chunk: &Chunk) -> Result<Claimed, Error> {
        let oplog = self.oplog(&stubs.agent).await?;
        let writer = self.writer(stubs.writer.executor).await?;
        let next = self.rows().append_chunk(stubs, oplog, writer, chunk).await?;
        Ok(Claimed { next, snapshot: None })
    }

    async fn move_out(
        &mut self,
        agent: &AgentId,
        writer: Writer,
        chunk: &Chunk,
        spent: &[SpentKey],
    ) -> Result<Claimed, Error> {
        let id = self.writer(writer.executor).await?;
        self.rows().move_out(agent, writer, id, chunk, spent).await?;
        Ok(DONE)
    }
}
