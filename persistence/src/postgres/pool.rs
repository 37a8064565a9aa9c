//! A pool of sessions, which it lends to one caller at a time.
//!
//! Reads and writes have pools of their own, so that neither waits for the other. A pair of *elastic* pools shares its
//! sessions instead. The pair can work with a single session, and opens more only as [`growth`] allows.
//!
//! A pool lends only sessions that are on the current primary, as far as it can tell. A session whose statement got no
//! answer is *lost*: the statement may still commit, so the session must be ended at the server.

use super::backend::{Backend, Fate};
use super::error::{hit_read_only, keeps_session, refused};
use super::growth::{self, Growth, Limits};
use super::{Error, Failed, Server, Session, TableGroup, history, progress};
use crate::cause::Cause;
use crate::silence;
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
use tokio::time::{Instant, timeout_at};

/// A session that was idle for this long is checked before it is lent. Otherwise the first write after a restart of the
/// server would have an unknown outcome.
const ASK_AFTER: Duration = Duration::from_secs(1);

/// A busy session is checked too, so that it follows a reload of the server's configuration. The pause is this many
/// times as long as the last check took, so that a distant server costs no more than a near one. It is at least
/// [`ASK_AFTER`], and at most [`LONGEST_CHECK_PAUSE`].
const CHECK_PAUSE_FACTOR: u32 = 200;
const LONGEST_CHECK_PAUSE: Duration = Duration::from_secs(30);

/// How often the pool checks whether a lost session has ended.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How long a batch of writes waits for a lock. It is short, because other calls queue behind the batch.
const WRITERS_WAIT: Duration = Duration::from_millis(50);

/// What the sessions of a pool are for, which decides their planner settings. All of them avoid scans of whole tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Statements that find what belongs to one record.
    Reads,
    /// As `Reads`, but for a tool, which may be pointed at a replica. Only these sessions may be read-only.
    Inspection,
    /// Statements that write many records at once. Their joins are hashed, since nested loops would compare every row
    /// with every other. Where they need lookups row by row, they say so with LATERAL.
    Writes,
    /// Statements that look up every row by its key. They are planned once, perhaps while the tables are empty, so they
    /// must choose their index with `ORDER BY`.
    Lookups,
}

impl Purpose {
    /// The SQL that configures a session for this purpose.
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
    /// The value of [`Server::read_only_sessions`] just before this session was last checked. If that count has risen
    /// since, the session must be checked again.
    checked_after: u64,
    /// When the session is checked again, even if it is never idle.
    check_due: Instant,
    /// The timeline of the lease grant against which this session was last checked.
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

/// A handle to a pool. Clones share their sessions.
#[derive(Clone)]
pub(crate) struct Pool {
    pub server: Arc<Server>,
    purpose: Purpose,
    /// Limits how many sessions are lent at a time.
    permits: Arc<Semaphore>,
    sessions: Arc<Sessions>,
}

#[derive(Default)]
struct Sessions {
    /// The idle sessions, with the most recently used one last.
    idle: Mutex<Vec<Member>>,
    /// How many sessions there are, lent or idle. Its receivers are also woken when one becomes idle.
    count: watch::Sender<usize>,
    /// `None` unless the pool is elastic.
    growth: Option<Mutex<Growth>>,
    limits: Limits,
    /// Callers wait for this lock in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
    /// Held while an extra session is opened.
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
    /// A pool of up to `size` sessions. It sets `first` up, and keeps it as one of them.
    pub async fn open(server: &Arc<Server>, size: usize, purpose: Purpose, first: Session) -> Result<Self, Error> {
        let permits = Arc::new(Semaphore::new(size));
        let pool = Self { server: Arc::clone(server), purpose, permits, sessions: Arc::default() };
        pool.adopt(first).await.map(|()| pool)
    }

    /// Two elastic pools that share their sessions. `sizes` gives the most sessions that each pool lends at a time.
    /// They start with the one session `first`.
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

    /// As [`Self::open_elastic`], but the pools have no session until their first use.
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

    /// A pool that shares the sessions of this elastic one, and lends up to `size` of them beside it.
    pub fn with_own_limit(&self, size: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(size)), ..self.clone() }
    }

    async fn adopt(&self, first: Session) -> Result<(), Error> {
        let member = self.set_up(first, self.count()).await;
        self.put(member.map_err(|failed| self.server.unwritten(&self.server.place, &failed))?);
        Ok(())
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
        // A lost session need not be ended here, because a read leaves nothing to commit.
        let _ = self.give_back(lent, &answer);
        answer.map_err(|failed| self.server.unwritten(&self.server.place, &failed))
    }

    /// Awaits the answer to a statement that runs on `backend`. While the server is working on it, the wait may last
    /// for the whole statement timeout. `bytes` is roughly how much the statement sends and receives.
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
        // Wake the caller that waits for an idle session.
        self.sessions.count.send_modify(|_| {});
    }

    fn count(&self) -> Counted {
        Counted::new(&self.sessions.count)
    }

    fn pop(&self) -> Option<Member> {
        locked(&self.sessions.idle).pop()
    }

    /// Lends a session that is alive and on the primary, as far as the pool can tell.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when there is none.
    pub async fn lend(&self) -> Result<Lent, Error> {
        let limit = self.server.timeouts().silence;
        let deadline = Instant::now() + limit;
        let place = &self.server.place;
        let busy = |_| Error::Unavailable(format!("{place}: no session was free within {limit:?}"));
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

    /// Waits for an idle session, or decides that the caller opens a new one.
    async fn source(&self) -> Source {
        let _first_in_queue = self.sessions.queue.lock().await;
        let mut count = self.sessions.count.subscribe();
        loop {
            let has_none = *count.borrow_and_update() == 0;
            let began = Instant::now();
            if let Some(member) = self.pop() {
                return Source::Idle(Box::new(member));
            }

            // A pool that is not elastic opens a session for each permit. An elastic one does so only for its first.
            let Some(growth) = &self.sessions.growth else { return Source::New(self.count()) };
            if has_none {
                return Source::New(self.count());
            }

            let due = locked(growth).due(began);
            if timeout_at(due, count.changed()).await.is_ok() {
                locked(growth).note_wait(began.elapsed());
                continue;
            }

            // Callers have waited too long. Open an extra session in the background, and go on waiting.
            locked(growth).begin_window(Instant::now());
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

    /// Opens an extra session, and makes it idle if the server has room. Meanwhile, callers take whichever session is
    /// free first.
    async fn add_extra(&self) {
        let added = match self.fresh(self.count()).await {
            Ok(member) => self.if_room(member).await,
            Err(failed) => {
                tracing::debug!(place = self.server.place, error = %failed, "the store goes on with the sessions that it has");
                self.pause_growth();
                None
            }
        };
        if let Some(member) = added {
            self.put(member);
        }
    }

    fn pause_growth(&self) {
        if let Some(growth) = &self.sessions.growth {
            locked(growth).pause(Instant::now());
        }
    }

    /// Returns `member` if the server and the limits have room for it, and otherwise closes it. The pool's only session
    /// is not closed for lack of room.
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
            // If the server refuses the query, the session stays. The number of sessions is still bounded, because the
            // server refuses new ones when it is full.
            _ => keeps_session(&has_room).then_some(member),
        }
    }

    fn close_later(&self, Member { session, .. }: Member) {
        let server = Arc::clone(&self.server);
        tokio::spawn(async move { server.close(session).await });
    }

    /// Returns an idle session if it may be lent, and otherwise drops it.
    async fn if_usable(&self, mut member: Member) -> Option<Member> {
        // From time to time, close the extra sessions that are idle, or for which the server has no room. Skip this
        // while a session is being added. The new session is already counted but may still fail to open, so closing
        // `member` could leave the pool with none.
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

        // A read does not fail on a read-only server. So a session that only reads would never notice that its server
        // has become read-only. Therefore a session is also checked whenever another session has turned out to be
        // read-only.
        let is_recent = member.used.elapsed() < ASK_AFTER && Instant::now() < member.check_due;
        let is_trusted = is_recent && member.checked_after == self.server.read_only_sessions();
        let granted = self.granted();
        if !is_trusted && self.check(&mut member).boxed().await.is_err() {
            return None;
        }

        // The session's timeline is compared once with each new grant.
        if granted.is_some() && member.granted != granted {
            member.granted = granted;
            let limit = self.server.timeouts().silence;
            if history::check(&mut member.session, granted, limit).boxed().await.is_err() {
                return None;
            }
        }

        if self.is_current(&member) { Some(member) } else { None }
    }

    fn granted(&self) -> Option<Timeline> {
        self.server.history.granted(&self.server.primary)
    }

    fn is_current(&self, member: &Member) -> bool {
        self.server.is_current(&member.session) && self.server.history.is_on_newest_server(member.backend)
    }

    /// Opens a new session. The future is boxed, because connecting would enlarge the future of every statement.
    fn fresh(&self, counted: Counted) -> BoxFuture<'_, Result<Member, Failed>> {
        Box::pin(async { self.set_up(self.server.connect().await?, counted).await })
    }

    async fn set_up(&self, mut session: Session, _counted: Counted) -> Result<Member, Failed> {
        let server = &self.server;
        let connection = &mut session.connection;
        server.set_up(connection).await?;
        server.bounded(raw_sql(AssertSqlSafe(self.purpose.settings())).execute(&mut *connection)).await?;
        let backend = server.bounded(Backend::of(connection)).await?;

        let now = Instant::now();
        let granted = self.granted();
        let mut member = Member { session, backend, used: now, checked_after: 0, check_due: now, granted, _counted };
        self.check(&mut member).await?;

        // A grant's timeline is *binding* if it forbids grants on earlier timelines. Only then is a new session on an
        // earlier timeline refused. Otherwise the grant only makes the pool replace its older sessions.
        let binding = member.granted.filter(|it| it.is_binding);
        history::check(&mut member.session, binding, server.timeouts().silence).await?;

        server.history.note_new_session(backend);
        Ok(member)
    }

    /// Fails if the session does not answer or is read-only. Writes on a read-only one would keep failing, and its
    /// reads may be stale.
    async fn check(&self, member: &mut Member) -> Result<(), Failed> {
        member.checked_after = self.server.read_only_sessions();
        let began = Instant::now();
        let checked = self.server.check_writable(&mut member.session, self.server.timeouts().silence).await;
        let pause = (began.elapsed() * CHECK_PAUSE_FACTOR).clamp(ASK_AFTER, LONGEST_CHECK_PAUSE);
        member.check_due = Instant::now() + pause;

        match checked {
            Err(Failed::Found(Cause::ReadOnly, _)) if self.purpose == Purpose::Inspection => Ok(()),
            checked => checked,
        }
    }

    /// Takes back a session whose statements were all answered.
    pub fn put_back(&self, mut lent: Lent) {
        lent.member.used = Instant::now();
        self.put(lent.member);
    }

    /// Takes a session back after `answer`, or closes it if the failure has left it unusable. Returns it as lost if its
    /// statement may still be running.
    pub fn give_back<T>(&self, lent: Lent, answer: &Result<T, Failed>) -> Option<Lost> {
        if keeps_session(answer) {
            self.put_back(lent);
            return None;
        }

        if answer.as_ref().is_err_and(hit_read_only) {
            self.server.note_read_only();
        }
        if answer.as_ref().is_err_and(refused) {
            return None;
        }
        Some(Lost { backend: lent.backend(), permit: Some(lent.permit) })
    }

    /// Ends a lost session at the server, and waits until it is gone. By then its statement is committed, or never will
    /// be.
    ///
    /// If the session cannot be ended, it is returned, and the caller must [watch](super::unsettled::Unsettled::watch)
    /// it.
    pub async fn bury(&self, mut lost: Lost) -> Option<Lost> {
        let ended = silence::timeout(self.server.timeouts().silence, self.end(lost.backend)).await;
        let why = match ended {
            Ok(Ok(Fate::Ended)) => return None,
            Ok(Ok(Fate::Committing)) => "its commit may wait for a synchronous standby".to_owned(),
            Ok(Err(failed)) => {
                // The server is unreachable. Free the permit, so that other callers fail at once instead of waiting for
                // it.
                lost.permit = None;
                failed.to_string()
            }
            Ok(Ok(Fate::Ending)) | Err(_) => "it goes on".to_owned(),
        };

        let session = lost.backend.process;
        tracing::warn!(place = self.server.place, session, why, "a lost session could not be ended");
        Some(lost)
    }

    async fn end(&self, backend: Backend) -> Result<Fate, Failed> {
        let mut member = self.fresh(self.count()).await?;
        let deadline = Instant::now() + self.server.timeouts().silence;
        loop {
            match self.server.bounded(backend.end(&mut member.session.connection)).await? {
                Fate::Ending if Instant::now() < deadline => tokio::time::sleep(LOOK_EVERY).await,
                fate @ (Fate::Ending | Fate::Committing) => return Ok(fate),
                Fate::Ended => {
                    self.put(member);
                    return Ok(Fate::Ended);
                }
            }
        }
    }

    /// Closes the idle sessions properly, so that the server need not wait to find them dead.
    pub async fn close(&self) {
        while let Some(member) = self.pop() {
            self.server.close(member.session).await;
        }
    }
}

/// A session whose last statement may still be running at the server.
#[must_use]
#[derive(Debug)]
pub(crate) struct Lost {
    pub backend: Backend,
    /// Its permit. While this is held, the pool opens no other session in its place.
    permit: Option<OwnedSemaphorePermit>,
}

impl Lost {
    /// Lets another session take its place at once.
    pub fn replaceable(self) -> Self {
        Self { permit: None, ..self }
    }
}
