//! The one task of a process that reads. Concurrent requests share one connection. A *page* is a run of consecutive
//! entries of one oplog, and one call of SQLite reads pages for several agents. Pages are decoded here, row by row,
//! which keeps that work off the thread that runs all agents.

use super::generation::{Directory, Held, classify, is_busy};
use super::rows;
use crate::oplog::layers::Page;
use crate::oplog::{EntryIndex, Error, Writer, signed};
use crate::queue::Reply;
use futures::TryStreamExt;
use leasehold_model::AgentId;
use sqlx::sqlite::{SqliteArguments, SqliteConnection, SqliteRow};
use sqlx::{Arguments, AssertSqlSafe, Connection, Either, Executor};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The allowed batch sizes, in pages per call. There are only a few sizes, so that each statement is prepared once.
const BATCHES: [usize; 4] = [32, 8, 2, 1];

/// The index of the size 1 in [`BATCHES`].
const ONE: usize = 3;

/// The most requests that are taken from the queue together.
const AT_ONCE: usize = 64;

/// The pause before unanswered requests are tried again.
const PAUSE: Duration = Duration::from_millis(1);

/// For each size in [`BATCHES`], [`rows::READ`] repeated that many times.
static PAGES: LazyLock<[String; 4]> = LazyLock::new(|| BATCHES.map(|count| vec![rows::READ; count].join("; ")));

/// The arguments of [`rows::READ`].
pub(super) struct PageQuery {
    pub agent: AgentId,
    pub writer: Writer,
    pub from: EntryIndex,
    pub limit: u32,
}

impl PageQuery {
    fn bind(&self, arguments: &mut SqliteArguments) {
        let Self { agent, writer: Writer { epoch, executor }, from, limit } = self;
        rows::bind!(*arguments, signed(from.0), agent.as_str(), signed(epoch.get()));
        rows::bind!(*arguments, executor.as_bytes().as_slice(), i64::from(*limit));
    }
}

/// A statement with its arguments.
pub(super) struct Statement(pub &'static str, pub SqliteArguments);

/// A read request, with the channel for its answer.
pub(super) struct Ask<Q, A> {
    pub question: Q,
    /// The deadline, after which the request fails.
    pub until: Instant,
    pub answer: Reply<A>,
}

type StatementAsk = Ask<Statement, Vec<SqliteRow>>;

/// A request for a page. The answer is `None` unless the record names the writer and the oplog is not deleted.
type PageAsk = Ask<PageQuery, Option<Page>>;

/// What the task is sent.
pub(super) enum Request {
    Statement(StatementAsk),
    Page(PageAsk),
}

/// The requests that are answered together.
#[derive(Default)]
struct Round {
    statements: Vec<StatementAsk>,
    pages: Vec<PageAsk>,
}

impl Round {
    fn push(&mut self, request: Request) {
        match request {
            Request::Statement(ask) => self.statements.push(ask),
            Request::Page(ask) => self.pages.push(ask),
        }
    }

    fn len(&self) -> usize {
        self.statements.len() + self.pages.len()
    }

    /// Drops the requests whose callers have left. Returns the latest deadline of the others.
    fn still_wanted(&mut self) -> Option<Instant> {
        self.statements.retain(|ask| !ask.answer.is_closed());
        self.pages.retain(|ask| !ask.answer.is_closed());
        self.statements.iter().map(|ask| ask.until).chain(self.pages.iter().map(|ask| ask.until)).max()
    }

    /// Answers with `error` the requests whose deadline is `due` or earlier.
    fn refuse(&mut self, due: Instant, error: &Error) {
        refuse(&mut self.statements, due, error);
        refuse(&mut self.pages, due, error);
    }
}

/// The result of one request, or `None` if SQLite was busy.
type Outcome<A> = Option<Result<A, Error>>;

/// An open generation.
struct Link {
    held: Held,
    connection: SqliteConnection,
    /// The database file, for errors of SQLite.
    file: String,
    /// The store's folder, for errors in an oplog.
    folder: String,
}

pub(super) struct ReaderTask {
    directory: Directory,
    link: Option<Link>,
}

impl ReaderTask {
    pub(super) fn new(directory: Directory) -> Self {
        Self { directory, link: None }
    }

    /// Runs until every handle on the store is dropped, and all queued requests are answered.
    pub(super) async fn run(mut self, mut queue: mpsc::Receiver<Request>) {
        let mut round = Round::default();
        while let Some(first) = queue.recv().await {
            // Callers that were answered together tend to send their next requests together. Yield, so that all of
            // those requests join this round.
            tokio::task::yield_now().await;
            round.push(first);
            while round.len() < AT_ONCE
                && let Ok(request) = queue.try_recv()
            {
                round.push(request);
            }

            while let Some(until) = round.still_wanted() {
                if let Err(error) = self.answer(&mut round, until).await {
                    round.refuse(until, &error);
                }
                if round.len() > 0 {
                    let what = format!("{}: not readable in time", self.directory.path.display());
                    round.refuse(Instant::now(), &Error::Unavailable(what));
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
        self.leave().await;
    }

    /// Runs the requests of `round`, and answers them if the generation is still current afterwards. Requests that must
    /// be repeated stay in `round`.
    async fn answer(&mut self, round: &mut Round, until: Instant) -> Result<(), Error> {
        let link = self.connected(until).await?;
        let number = link.held.number;
        let rows = link.statements(&round.statements).await;
        let pages = link.pages(&round.pages).await;

        if self.directory.superseded(number)? {
            self.leave().await;
        } else {
            deliver(&mut round.statements, rows);
            deliver(&mut round.pages, pages);
        }
        Ok(())
    }

    async fn connected(&mut self, until: Instant) -> Result<&mut Link, Error> {
        let link = match self.link.take() {
            Some(link) => link,
            None => {
                let held = self.directory.settled(until).await?;
                let connection = self.directory.connect(held.number).await?;
                self.directory.sync()?;
                let file = self.directory.database(held.number).display().to_string();
                Link { held, connection, file, folder: self.directory.path.display().to_string() }
            }
        };
        Ok(self.link.insert(link))
    }

    async fn leave(&mut self) {
        if let Some(link) = self.link.take() {
            drop(link.connection.close().await);
        }
    }
}

impl Link {
    async fn statements(&mut self, asks: &[StatementAsk]) -> Vec<Outcome<Vec<SqliteRow>>> {
        let mut outcomes = Vec::with_capacity(asks.len());
        for Statement(sql, arguments) in asks.iter().map(|ask| &ask.question) {
            let rows = sqlx::query_with(*sql, arguments.clone()).fetch_all(&mut self.connection).await;
            outcomes.push(rows.map_or_else(|error| self.failed(&error), |rows| Some(Ok(rows))));
        }
        outcomes
    }

    /// Reads pages in batches. If a batch fails, its pages are read one by one, so that each gets its own outcome.
    async fn pages(&mut self, mut asks: &[PageAsk]) -> Vec<Outcome<Option<Page>>> {
        let mut outcomes = Vec::with_capacity(asks.len());
        while let Some(which) = BATCHES.iter().position(|count| *count <= asks.len()) {
            let (batch, others) = asks.split_at(BATCHES[which]);
            asks = others;
            if which != ONE
                && let Ok(pages) = self.read(which, batch).await
            {
                outcomes.extend(pages.into_iter().map(Some));
                continue;
            }
            for ask in batch.chunks(1) {
                let outcome = match self.read(ONE, ask).await {
                    Ok(mut pages) => pages.pop(),
                    Err(error) => self.failed(&error),
                };
                outcomes.push(outcome);
            }
        }
        outcomes
    }

    /// Reads a page for each request of `batch`, whose size is `BATCHES[which]`. A damaged row fails only its own page.
    async fn read(&mut self, which: usize, batch: &[PageAsk]) -> Result<Vec<Result<Option<Page>, Error>>, sqlx::Error> {
        let mut arguments = SqliteArguments::default();
        arguments.reserve(5 * batch.len(), 0);
        for ask in batch {
            ask.question.bind(&mut arguments);
        }

        let mut results = self.connection.fetch_many(sqlx::query_with(AssertSqlSafe(PAGES[which].as_str()), arguments));
        let mut pages = Vec::with_capacity(batch.len());
        for ask in batch {
            let place = rows::at_oplog(&self.folder, &ask.question.agent);
            let mut page = Ok(None);
            // After the rows of each statement, sqlx yields one `Either::Left`, which marks the end of this page.
            while let Either::Right(row) = results.try_next().await?.ok_or(sqlx::Error::RowNotFound)? {
                page = page.and_then(|page| rows::page_with(page, &row, &place).map(Some));
            }
            pages.push(page);
        }
        Ok(pages)
    }

    fn failed<A>(&self, error: &sqlx::Error) -> Outcome<A> {
        if is_busy(error) { None } else { Some(Err(classify(&self.file, error))) }
    }
}

/// Answers the asks that have an outcome; the others stay.
fn deliver<Q, A>(asks: &mut Vec<Ask<Q, A>>, outcomes: Vec<Outcome<A>>) {
    for (ask, outcome) in std::mem::take(asks).into_iter().zip(outcomes) {
        match outcome {
            Some(outcome) => drop(ask.answer.send(outcome)),
            None => asks.push(ask),
        }
    }
}

fn refuse<Q, A>(asks: &mut Vec<Ask<Q, A>>, due: Instant, error: &Error) {
    for ask in asks.extract_if(.., |ask| ask.until <= due) {
        drop(ask.answer.send(Err(error.clone())));
    }
}
