//! A few sessions of one purpose, handed out one at a time.
//!
//! Reads and writes have pools of their own, so that neither waits for the other. Elastic pools share their sessions, and
//! can all work on one.

use super::backend::{Backend, Fate};
use super::error::{hit_read_only, keeps_session, refused};
use super::growth::{self, Growth, Limits};
use super::{Error, Failed, Server, Session, TableGroup, history, progress};
use crate::cause::Cause;
use futures::FutureExt;
use futures::future::BoxFuture;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::timeline::Timeline;
use sqlx::postgres::{PgArguments, PgConnection, PgRow};
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Postgres, raw_sql};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};

/// A session that was idle for so long is checked before anything is written on it: else the first write
/// after a restart of the server had an unknown outcome.
const ASK_AFTER: Duration = Duration::from_secs(1);

/// How often the end of a lost session is looked for.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How long a batch of writes waits for a lock. Other calls stand behind it.
const WRITERS_WAIT: Duration = Duration::from_millis(50);

/// What the sessions of a pool are for. No plan of theirs reads a whole table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Statements that find what belongs to one record.
    Reads,
    /// The same for a tool, which may be pointed at a replica. Only these sessions may be read-only.
    Inspection,
    /// Statements that write many records at once. What they look up one by one they say themselves, with LATERAL; their joins
    /// would compare each row with each if they were not hashed.
    Writes,
    /// Statements that look up every row by its key. They are planned once, perhaps while the tables are empty, so
    /// `ORDER BY` must decide between indexes.
    Lookups,
}

impl Purpose {
    /// SQL that sets a session to it.
    fn settings(self) -> String {
        let own = match self {
            Self::Reads | Self::Inspection => "SET enable_nestloop = on".to_owned(),
            Self::Writes => format!("SET enable_nestloop = off; SET lock_timeout = {}", WRITERS_WAIT.as_millis()),
            Self::Lookups => "SET enable_nestloop = on; SET enable_bitmapscan = off; SET enable_sort = off; \
                 SET plan_cache_mode = force_generic_plan"
                .to_owned(),
        };
        format!("SET enable_seqscan = off; SET enable_mergejoin = off; SET enable_hashjoin = on; SET jit = off; {own}")
    }
}

/// A session of the pool.
struct Member {
    session: Session,
    backend: Backend,
    used: Instant,
    /// [`Server::read_only_sessions`] before this one was last checked.
    checked_after: u64,
    /// The grant with which its timeline was compared last.
    granted: Option<Timeline>,
    _counted: Counted,
}

/// Counts a session from before it is opened until it is dropped.
struct Counted(watch::Sender<usize>);

impl Counted {
    fn new(count: &watch::Sender<usize>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// See the module's documentation.
#[derive(Clone)]
pub(crate) struct Pool {
    pub server: Arc<Server>,
    purpose: Purpose,
    permits: Arc<Semaphore>,
    sessions: Arc<Sessions>,
}

#[derive(Default)]
struct Sessions {
    /// The one that was used last is at the end.
    idle: Mutex<Vec<Member>>,
    /// How many there are. It also signals that one has become idle.
    count: watch::Sender<usize>,
    /// Only an elastic pool has it.
    growth: Option<Mutex<Growth>>,
    limits: Limits,
    /// Its callers wait here in order of arrival.
    queue: tokio::sync::Mutex<()>,
    /// Held while it opens an extra session.
    adding: Arc<tokio::sync::Mutex<()>>,
}

/// Where a caller gets its session.
enum Source {
    Idle(Box<Member>),
    New(Counted),
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(abort_or_recover)
}

/// A session in use. Unless it is given back it is closed.
pub(crate) struct Lent {
    member: Member,
    permit: OwnedSemaphorePermit,
}

impl Lent {
    pub const fn connection(&mut self) -> &mut PgConnection {
        &mut self.member.session.connection
    }

    pub const fn backend(&self) -> Backend {
        self.member.backend
    }
}

impl Pool {
    /// A pool of up to `size` sessions, of which `first` is one. That is not set up yet.
    pub async fn open(server: &Arc<Server>, size: usize, purpose: Purpose, first: Session) -> Result<Self, Error> {
        let permits = Arc::new(Semaphore::new(size));
        let pool = Self { server: Arc::clone(server), purpose, permits, sessions: Arc::default() };
        pool.adopt(first).await.map(|()| pool)
    }

    /// Pools that lend up to `sizes` sessions at a time. They have more than `first` only as [`growth`] allows.
    pub async fn open_elastic(
        server: &Arc<Server>,
        sizes: [usize; 2],
        purpose: Purpose,
        limits: Limits,
        first: Session,
    ) -> Result<[Self; 2], Error> {
        let pools = Self::elastic(server, sizes, purpose, limits);
        pools[0].adopt(first).await.map(|()| pools)
    }

    /// The same without a session until the first use.
    pub fn elastic(server: &Arc<Server>, sizes: [usize; 2], purpose: Purpose, limits: Limits) -> [Self; 2] {
        let growth = Some(Growth::new(Instant::now()).into());
        let sessions = Arc::new(Sessions { growth, limits, ..Sessions::default() });
        sizes.map(|size| Self {
            server: Arc::clone(server),
            purpose,
            permits: Arc::new(Semaphore::new(size)),
            sessions: Arc::clone(&sessions),
        })
    }

    async fn adopt(&self, first: Session) -> Result<(), Error> {
        let member = self.set_up(first, self.count()).await;
        member.map(|it| self.put(it)).map_err(|failed| self.server.unwritten(&self.server.place, &failed))
    }

    /// See [`TableGroup::prepare`].
    pub async fn prepare(&self, tables: &TableGroup) -> Result<(), Error> {
        let mut lent = self.lend().await?;
        tables.prepare(&self.server, lent.connection()).await?;
        self.put_back(lent);
        Ok(())
    }

    /// The rows of one statement that writes nothing.
    pub async fn read(&self, statement: Query<'_, Postgres, PgArguments>) -> Result<Vec<PgRow>, Error> {
        let mut lent = self.lend().await?;
        let answer = self.server.bounded(statement.fetch_all(lent.connection())).await;
        // A lost session that read leaves nothing behind.
        let _ = self.give_back(lent, &answer);
        answer.map_err(|failed| self.server.unwritten(&self.server.place, &failed))
    }

    /// Awaits a statement on the session of `backend`, for up to the statement timeout while it makes progress. It sends and
    /// receives about `bytes`.
    pub async fn await_answer<T>(
        &self,
        backend: Backend,
        bytes: usize,
        answer: impl Future<Output = sqlx::Result<T>>,
    ) -> Result<T, Failed> {
        progress::await_answer(&self.server, backend, bytes, answer).await
    }

    fn put(&self, member: Member) {
        locked(&self.sessions.idle).push(member);
        self.sessions.count.send_modify(|_| {});
    }

    fn count(&self) -> Counted {
        Counted::new(&self.sessions.count)
    }

    fn pop(&self) -> Option<Member> {
        locked(&self.sessions.idle).pop()
    }

    /// A session that lives and is on the primary, as far as can be told.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when there is none.
    pub async fn lend(&self) -> Result<Lent, Error> {
        let (limit, place) = (self.server.timeouts().silence, &self.server.place);
        let (busy, deadline) =
            (|_| Error::Unavailable(format!("{place}: no session was free within {limit:?}")), Instant::now() + limit);
        let permit = timeout_at(deadline, Arc::clone(&self.permits).acquire_owned())
            .await
            .map_err(busy)?
            .expect("it is never closed");
        locked(&self.sessions.idle).retain(|member| self.is_current(member));
        loop {
            let member = match timeout_at(deadline, self.source()).await.map_err(busy)? {
                Source::Idle(member) => self.if_usable(*member).await,
                Source::New(counted) => {
                    Some(self.fresh(counted).await.map_err(|failed| self.server.unwritten(place, &failed))?)
                }
            };
            if let Some(member) = member {
                return Ok(Lent { member, permit });
            }
        }
    }

    async fn source(&self) -> Source {
        let (_first, mut count) = (self.sessions.queue.lock().await, self.sessions.count.subscribe());
        loop {
            let (has_none, began) = (*count.borrow_and_update() == 0, Instant::now());
            if let Some(member) = self.pop() {
                return Source::Idle(Box::new(member));
            }
            let Some(growth) = self.sessions.growth.as_ref().filter(|_| !has_none) else {
                return Source::New(self.count());
            };
            let due = locked(growth).due(began);
            if timeout_at(due, count.changed()).await.is_ok() {
                locked(growth).note_wait(began.elapsed());
                continue;
            }
            locked(growth).begin(Instant::now());
            if self.sessions.limits.allow(*count.borrow() + 1)
                && let Ok(alone) = Arc::clone(&self.sessions.adding).try_lock_owned()
            {
                let pool = self.clone();
                tokio::spawn(async move {
                    pool.add_extra().await;
                    drop(alone);
                });
            }
        }
    }

    /// Callers meanwhile take whichever session is free first.
    async fn add_extra(&self) {
        let added = match self.fresh(self.count()).await {
            Ok(member) => self.if_room(member).await,
            Err(failed) => {
                tracing::debug!(place = self.server.place, error = %failed, "the store goes on with the sessions that it has");
                self.pause_growth();
                None
            }
        };
        added.into_iter().for_each(|member| self.put(member));
    }

    fn pause_growth(&self) {
        self.sessions.growth.iter().for_each(|growth| locked(growth).pause(Instant::now()));
    }

    /// Closes an extra session unless the server and the limits have room for it.
    async fn if_room(&self, mut member: Member) -> Option<Member> {
        let has_room =
            self.server.bounded(growth::has_room(&mut member.session.connection, self.sessions.limits.reserve)).await;
        let count = *self.sessions.count.borrow();
        match has_room {
            Ok(has_room) if count > 1 && !(has_room && self.sessions.limits.allow(count)) => {
                self.pause_growth();
                self.close_later(member);
                None
            }
            // A server that hides its limits refuses a session when it is full.
            _ => keeps_session(&has_room).then_some(member),
        }
    }

    fn close_later(&self, Member { session, .. }: Member) {
        let server = Arc::clone(&self.server);
        tokio::spawn(async move { server.close(session).await });
    }

    async fn if_usable(&self, mut member: Member) -> Option<Member> {
        // A session that is being added is counted, and may yet be refused. This one could then be the last.
        if let Some(growth) = &self.sessions.growth
            && let Ok(_alone) = self.sessions.adding.try_lock()
            && *self.sessions.count.borrow() > 1
            && locked(growth).take_check(Instant::now())
        {
            locked(&self.sessions.idle)
                .extract_if(.., |it| it.used.elapsed() > growth::IDLE_FOR)
                .for_each(|it| self.close_later(it));
            member = self.if_room(member).boxed().await?;
        }
        // Reads never fail for being on a read-only server, so they rely on what other sessions have found.
        let is_trusted = member.used.elapsed() < ASK_AFTER && member.checked_after == self.server.read_only_sessions();
        let granted = self.granted();
        let new_grant = granted.filter(|_| std::mem::replace(&mut member.granted, granted) != granted);
        let is_usable = (is_trusted || self.check(&mut member).boxed().await.is_ok())
            && (new_grant.is_none()
                || history::check(&mut member.session, new_grant, self.server.timeouts().silence)
                    .boxed()
                    .await
                    .is_ok())
            && self.is_current(&member);
        is_usable.then_some(member)
    }

    fn granted(&self) -> Option<Timeline> {
        self.server.history.granted(&self.server.primary)
    }

    fn is_current(&self, member: &Member) -> bool {
        self.server.is_current(&member.session) && self.server.history.is_on_newest_server(member.backend)
    }

    /// Boxed, because connecting would enlarge the future of every statement.
    fn fresh(&self, counted: Counted) -> BoxFuture<'_, Result<Member, Failed>> {
        Box::pin(async { self.set_up(self.server.connect().await?, counted).await })
    }

    async fn set_up(&self, mut session: Session, _counted: Counted) -> Result<Member, Failed> {
        let (server, connection) = (&self.server, &mut session.connection);
        server.set_up(connection).await?;
        server.bounded(raw_sql(AssertSqlSafe(self.purpose.settings())).execute(&mut *connection)).await?;
        let backend = server.bounded(Backend::of(connection)).await?;
        let mut member =
            Member { session, backend, used: Instant::now(), checked_after: 0, granted: self.granted(), _counted };
        self.check(&mut member).await?;
        // A grant that does not bind only has the older sessions replaced.
        history::check(&mut member.session, member.granted.filter(|it| it.is_binding), server.timeouts().silence)
            .await?;
        server.history.note_new_session(backend);
        Ok(member)
    }

    /// A read-only session is closed. Its writes would fail for good, and its reads may be stale.
    async fn check(&self, member: &mut Member) -> Result<(), Failed> {
        member.checked_after = self.server.read_only_sessions();
        match self.server.check_writable(&mut member.session, self.server.timeouts().silence).await {
            Err(Failed::Found(Cause::ReadOnly, _)) if self.purpose == Purpose::Inspection => Ok(()),
            checked => checked,
        }
    }

    /// Takes back a session whose statements were all answered.
    pub fn put_back(&self, mut lent: Lent) {
        lent.member.used = Instant::now();
        self.put(lent.member);
    }

    /// Takes a session back after an answer, or after an error that left it as it was. Any other is closed.
    pub fn give_back<T>(&self, lent: Lent, answer: &Result<T, Failed>) -> Option<Lost> {
        if keeps_session(answer) {
            self.put_back(lent);
            return None;
        }
        if answer.as_ref().is_err_and(hit_read_only) {
            self.server.note_read_only();
        }
        (!answer.as_ref().is_err_and(refused)).then(|| Lost { backend: lent.backend(), permit: Some(lent.permit) })
    }

    /// Ends a lost session at the server and waits until it is gone: what it had under way is committed by then, or never will be. If that
    /// cannot be had it is given back, to be [watched](super::unsettled::Unsettled::watch).
    pub async fn bury(&self, mut lost: Lost) -> Option<Lost> {
        let ended = timeout(self.server.timeouts().silence, self.end(lost.backend)).await;
        let why = match ended {
            Ok(Ok(Fate::Ended)) => return None,
            Ok(Ok(Fate::Ending | Fate::Committing)) => "its commit may wait for a synchronous standby".to_owned(),
            Ok(Err(failed)) => {
                // The server is away. Whoever calls meanwhile is to be told so at once, and not to wait for a place.
                lost.permit = None;
                failed.to_string()
            }
            Err(_) => "it goes on".to_owned(),
        };
        let session = lost.backend.process;
        tracing::warn!(place = self.server.place, session, why, "a lost session could not be ended");
        Some(lost)
    }

    async fn end(&self, backend: Backend) -> Result<Fate, Failed> {
        let mut member = self.fresh(self.count()).await?;
        loop {
            match self.server.bounded(backend.end(&mut member.session.connection)).await? {
                Fate::Ending => tokio::time::sleep(LOOK_EVERY).await,
                Fate::Committing => return Ok(Fate::Committing),
                Fate::Ended => {
                    self.put(member);
                    return Ok(Fate::Ended);
                }
            }
        }
    }

    /// Says good-bye, so that the server need not notice.
    pub async fn close(&self) {
        while let Some(member) = self.pop() {
            self.server.close(member.session).await;
        }
    }
}

/// A session whose fate is unknown.
#[must_use]
#[derive(Debug)]
pub(crate) struct Lost {
    pub backend: Backend,
    /// Its place among the sessions: as long as it is at the server, no other one is made in its stead.
    permit: Option<OwnedSemaphorePermit>,
}

impl Lost {
    /// Lets another session take its place at once.
    pub fn replaceable(self) -> Self {
        Self { permit: None, ..self }
    }
}
