//! The election on PostgreSQL: whoever holds the cluster's advisory lock leads. See docs/internals/decisions/0012.
//!
//! There is no queue. Each standby looks at the lock, and an enlisted one takes it on that session when it is free. The leader's
//! keepalive is a committed heartbeat. The server ends the session of a leader that says nothing for the ttl, which frees the lock.

mod database;
mod join_tokens;
mod link;
mod observation;
mod presence;
mod probe;
mod reserve;
mod roster;
mod units;
mod values;

pub use roster::PostgresRoster;
pub use units::UnitRow;
pub use values::{ClusterValues, FoundCluster};

use super::Elections;
use crate::cluster::postgres::lock::{self, Heartbeat};
use crate::cluster::{Error, PostgresClusterStore, StateStore, check_head};
use crate::postgres::{Failed, Session, promotions};
use async_trait::async_trait;
use database::{Database, as_outage};
use leasehold_model::election::{CandidacyId, Kept, Leading};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::state::Head;
use leasehold_model::{Address, ClusterName, Revision, ShardCount, Ttl};
use link::Link;
use observation::{LoneLeader, Observation, Vacancy, Watch};
use presence::LeaderProof;
use reserve::Reserve;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

/// The pause between two looks at the lock.
const POLL: Duration = Duration::from_millis(100);
/// The same while nothing points to a takeover: the leader is heard, and its heartbeats are on time.
const CALM_POLL: Duration = Duration::from_millis(500);
/// A leader asks whether it has the lock when no heartbeat or grant has done so for this long.
const LEADER_POLL: Duration = Duration::from_secs(1);
/// The pause after the reserved session could not be opened.
const RESERVE_RETRY: Duration = Duration::from_secs(1);

/// Where the election is held, and its times.
#[derive(Clone)]
pub struct PostgresOptions {
    /// As for [`PostgresClusterStore::open`].
    pub url: String,
    /// The leadership's ttl. The server ends a session of the election that is silent for so long.
    pub ttl: Ttl,
    /// How long connecting, or one question, may take.
    pub request_timeout: Duration,
    /// Whether executors need this process during an outage. A refused login then does not even end its start.
    pub is_witness: bool,
    /// Whether `leadership.demotion_time` is set. If not, the roster notes when a failover can lose commits.
    pub has_demotion_time: bool,
    /// Whether this is the manager of a unit. The database has its tokens, so a copy must not lead it to the original's managers.
    pub is_unit: bool,
}

impl PostgresOptions {
    /// Without witnesses.
    #[must_use]
    pub const fn new(url: String, ttl: Ttl, request_timeout: Duration) -> Self {
        Self { url, ttl, request_timeout, is_witness: false, has_demotion_time: false, is_unit: false }
    }
}

/// One process's way to the election of a cluster. It has one candidacy at a time, which wins only while the process observes.
pub struct PostgresElections {
    database: Arc<Database>,
    link: Link,
    /// Locked during a takeover.
    reserve: Arc<tokio::sync::Mutex<Reserve>>,
    _promotions: JoinSet<()>,
    hears_leader: watch::Receiver<bool>,
    watch: Mutex<Watch>,
    /// When the last look that succeeded was answered.
    looked: Mutex<Option<Instant>>,
    lone_leader: Mutex<LoneLeader>,
    proof: Mutex<LeaderProof>,
    candidacy: Mutex<Option<Arc<Candidacy>>>,
    /// Where leaderships write, so that no keepalive waits behind a large write.
    storing: Handle,
}

struct Candidacy {
    id: CandidacyId,
    /// Set once it is enlisted.
    address: OnceLock<Address>,
    /// Held during a takeover and during a keepalive. A keepalive therefore either precedes the first heartbeat, or is a heartbeat.
    turn: tokio::sync::Mutex<()>,
    /// Set once it has won. A candidacy wins once.
    won: OnceLock<(Arc<PostgresClusterStore>, Heartbeat)>,
}

impl Drop for Candidacy {
    fn drop(&mut self) {
        // Actors that hang may keep the store; they must not keep the lock.
        if let Some((store, _)) = self.won.get() {
            store.lock().release();
        }
    }
}

/// Nothing is left half changed by a panic under these locks.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(abort_or_recover)
}

/// Keeps the reserved session open until `candidacy` wins or ends.
async fn keep_reserve(candidacy: Weak<Candidacy>, reserve: Arc<tokio::sync::Mutex<Reserve>>, database: Arc<Database>) {
    let mut was_ready = true;
    loop {
        let mut sessions = reserve.lock().await;
        if candidacy.upgrade().is_none_or(|it| it.won.get().is_some()) {
            return;
        }
        let refreshed = sessions.refresh(&database).await;
        drop(sessions);
        if let (Err(error), true) = (&refreshed, was_ready) {
            tracing::warn!(%error, "this standby lacks a session that it needs to lead; trying again");
        }
        was_ready = refreshed.is_ok();
        sleep(if was_ready { database.renewal_pause() } else { RESERVE_RETRY }).await;
    }
}

impl PostgresElections {
    /// The election of `cluster`. The runtime `storing` does the writes of leaderships, and watches the hosts for a promotion.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the URL is none, or names a file that cannot be used.
    pub fn new(options: &PostgresOptions, cluster: &ClusterName, storing: Handle) -> Result<Self, Error> {
        Self::hearing(options, cluster, storing, watch::channel(false).1)
    }

    /// The same for a process that knows whether it has a stream from the leader. It asks the database less often while it has.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn hearing(
        options: &PostgresOptions,
        cluster: &ClusterName,
        storing: Handle,
        hears_leader: watch::Receiver<bool>,
    ) -> Result<Self, Error> {
        let database = Arc::new(Database::new(options, cluster)?);
        let link = Link::new(Arc::clone(&database));
        let (reserve, watch, looked, lone_leader, proof, candidacy) = Default::default();
        let promotions = promotions::watch_unless(&database.server, &storing, promotions::MANAGER, &hears_leader);
        Ok(Self {
            database,
            link,
            reserve,
            _promotions: promotions,
            hears_leader,
            watch,
            looked,
            lone_leader,
            proof,
            candidacy,
            storing,
        })
    }

    /// The roster of this process. It follows the election to a new primary.
    #[must_use]
    pub fn roster(&self) -> PostgresRoster {
        PostgresRoster::of(Arc::clone(&self.database))
    }

    fn candidacy(&self, id: CandidacyId) -> Option<Arc<Candidacy>> {
        locked(&self.candidacy).clone().filter(|candidacy| candidacy.id == id)
    }

    fn end(&self, id: CandidacyId) {
        locked(&self.candidacy).take_if(|candidacy| candidacy.id == id);
    }

    fn judge(&self, observation: Observation) -> Result<Vacancy, Error> {
        let (ttl, now) = (self.database.ttl.as_duration(), Instant::now());
        if let Some(leader) = locked(&self.lone_leader).newly_found(&observation, ttl, now) {
            tracing::warn!(%leader, "the leader runs without leadership.standbys, so it is not replaced if it freezes; set it there too");
        }
        let is_proven = !self.database.is_unit || locked(&self.proof).accepts(observation.signs(), ttl, now);
        let judged = locked(&self.watch).judge(observation, now).map(|vacancy| match vacancy {
            Vacancy::Taken(leader) => Vacancy::Taken(leader.filter(|_| is_proven)),
            Vacancy::NotYet | Vacancy::Open => vacancy,
        });
        judged.map_err(|why| Error::Unavailable(format!("{}: {why}", self.database.server.place)))
    }

    async fn look(&self) -> Result<Vacancy, Error> {
        let judged = self.judge(self.link.fetch(Observation::query(&self.database.cluster)).await?.remove(0));
        if judged.is_err() {
            // Another host may be the primary by now.
            self.link.replace(None).await;
        }
        *locked(&self.looked) = judged.is_ok().then(Instant::now);
        judged
    }

    /// A standby's keepalive only shows that it reaches the database. While it hears the leader, its last look does too.
    fn has_just_looked(&self) -> bool {
        *self.hears_leader.borrow() && locked(&self.looked).is_some_and(|at| at.elapsed() < CALM_POLL + POLL)
    }

    /// The leadership of this process with its lock, unless that is known to be lost.
    fn own_leadership(&self) -> Option<(Leading, lock::LockHandle)> {
        let candidacy = locked(&self.candidacy).clone()?;
        let (store, heartbeat) = candidacy.won.get().filter(|(store, _)| !store.lock().is_lost())?;
        Some((observation::leading(&heartbeat.title.owner, candidacy.address.get()?.clone()), store.lock().clone()))
    }

    /// Waits for the next look.
    async fn pause(&self) {
        let (began, ttl) = (Instant::now(), self.database.ttl.as_duration());
        let is_calm = || match self.own_leadership() {
            Some((_, lock)) => lock.confirmed_at().max(began).elapsed() < LEADER_POLL,
            None => {
                began.elapsed() < CALM_POLL
                    && *self.hears_leader.borrow()
                    && locked(&self.watch).has_seen_one(ttl / 2, Instant::now())
            }
        };
        sleep(POLL).await;
        while is_calm() {
            sleep(POLL).await;
        }
    }

    /// Who leads now. Lets this process's candidacy try for a lock that is free.
    async fn leader(&self) -> Result<Option<Leading>, Error> {
        if let Some((own, lock)) = self.own_leadership() {
            let limit = self.database.request_timeout;
            match timeout(limit, lock.confirm()).await.map_err(|_| self.database.outage(&Failed::Silent(limit)))? {
                Err(Error::NotOwner(_)) => {}
                confirmed => return confirmed.map(|()| Some(own)),
            }
        }
        let vacancy = self.look().await?;
        let waiting = locked(&self.candidacy).clone().filter(|candidacy| candidacy.won.get().is_none());
        match (vacancy, waiting) {
            // A takeover that failed may have left its name behind.
            (Vacancy::Taken(leading), waiting) => {
                Ok(leading.filter(|leading| waiting.is_none_or(|own| own.id != leading.candidacy)))
            }
            (Vacancy::Open, Some(candidacy)) => {
                let (ttl, place) = (self.database.ttl.as_duration(), &self.database.server.place);
                let late = |_| Err(Error::Unavailable(format!("{place}: the takeover did not commit within {ttl:?}")));
                timeout(ttl, self.take_over(&candidacy)).await.unwrap_or_else(late).map_err(as_outage)
            }
            (Vacancy::Open | Vacancy::NotYet, _) => Ok(None),
        }
    }

    /// Takes the lock if this process may lead on the server of `session`, which may be another than that of the last look.
    async fn try_lock(&self, session: &mut Session) -> Result<Option<i64>, Error> {
        let (database, server) = (&self.database, &self.database.server);
        let observed = database.fetch(session, Observation::query(&database.cluster)).await;
        if self.judge(observed.map_err(|failed| database.outage(&failed))?.remove(0))? != Vacancy::Open {
            return Ok(None);
        }
        lock::try_take(server, &database.cluster, &mut session.connection).await
    }

    /// Takes the lock, writes the token and commits the first heartbeat, all in one session. `None` if it may not lead.
    async fn take_over(&self, candidacy: &Candidacy) -> Result<Option<Leading>, Error> {
        let Some(address) = candidacy.address.get() else { return Ok(None) };
        let (server, mut reserve) = (&self.database.server, self.reserve.lock().await);
        if candidacy.won.get().is_some() {
            return Ok(None);
        }
        reserve.refresh(&self.database).await?;
        let _turn = candidacy.turn.lock().await;
        let mut session = self.link.take().await?;
        let Some(key) = self.try_lock(&mut session).await? else {
            self.link.replace(Some(session)).await;
            if server.max_sessions().is_some() {
                *reserve = Reserve::default();
            }
            return Ok(None);
        };
        let (mut session, mut writer) = (session.connection, reserve.take().connection);
        self.database.set_idle_timeout(&mut writer, None).await?;
        let (cluster, token) = (&self.database.cluster, observation::token(candidacy.id));
        if self.database.is_unit {
            let held = server.bounded(presence::hold_token(&mut session, token)).await;
            held.map_err(|failed| self.database.outage(&failed))?;
        }
        let title = lock::take_over(server, cluster, &mut session, token, Some(address.as_str())).await?;
        let lock = lock::spawn(server, session, key, title.timeline, self.database.ttl.as_duration());
        let heartbeat = Heartbeat { title, ttl: self.database.ttl };
        lock.beat(heartbeat)
            .await
            .map_err(|error| Error::Unavailable(format!("the first heartbeat failed: {error}")))?;
        let store = PostgresClusterStore::owning(Arc::clone(server), cluster, (lock, title), writer, &self.storing);
        candidacy.won.get_or_init(|| (Arc::new(store), heartbeat));
        Ok(Some(observation::leading(&token, address.clone())))
    }
}

#[async_trait]
impl Elections for PostgresElections {
    async fn check(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<(), Error> {
        let stored = sqlx::query_as("SELECT shard_count FROM head WHERE cluster = $1 AND shard_count IS NOT NULL");
        let stored: Option<(i64,)> = self.link.fetch(stored.bind(cluster.as_str())).await?.pop();
        // A count that cannot be right is reported by whoever loads the state.
        let Some(stored) = stored.and_then(|(count,)| ShardCount::new(count.try_into().ok()?).ok()) else {
            return Ok(());
        };
        let head = Head { cluster: self.database.cluster.clone(), shard_count: stored, revision: Revision(0) };
        check_head(&head, cluster, shard_count)
    }

    /// Grants the ttl of the [`PostgresOptions`].
    async fn join(&self, _ttl: Ttl) -> Result<(CandidacyId, Ttl), Error> {
        self.look().await?;
        let id = observation::candidacy(Uuid::new_v4().as_bytes());
        let (address, turn, won) = Default::default();
        let candidacy = Arc::new(Candidacy { id, address, turn, won });
        // Where sessions are scarce, a successor gets one that its predecessor has left.
        if self.database.server.max_sessions().is_none() {
            tokio::spawn(keep_reserve(
                Arc::downgrade(&candidacy),
                Arc::clone(&self.reserve),
                Arc::clone(&self.database),
            ));
        }
        *locked(&self.candidacy) = Some(candidacy);
        Ok((id, self.database.ttl))
    }

    async fn enlist(&self, id: CandidacyId, address: &Address) -> Result<Kept<()>, Error> {
        let Some(candidacy) = self.candidacy(id) else { return Ok(Kept::Gone) };
        candidacy.address.get_or_init(|| address.clone());
        Ok(Kept::Held(()))
    }

    async fn keep_alive(&self, id: CandidacyId) -> Result<Kept<Ttl>, Error> {
        let Some(candidacy) = self.candidacy(id) else { return Ok(Kept::Gone) };
        let _turn = candidacy.turn.lock().await;
        let kept = match candidacy.won.get() {
            Some((store, heartbeat)) => {
                if !store.lock().is_lost() {
                    locked(&self.watch).note_own(heartbeat.title.owner, Instant::now());
                }
                store.lock().beat(*heartbeat).await
            }
            None if self.has_just_looked() => Ok(()),
            None => self.look().await.map(drop),
        };
        if let Err(Error::NotOwner(_)) = kept {
            self.end(id);
            return Ok(Kept::Gone);
        }
        kept.map(|()| Kept::Held(self.database.ttl))
    }

    async fn observe(&self, known: Option<&Leading>) -> Result<Option<Leading>, Error> {
        loop {
            let leader = self.leader().await?;
            if leader.as_ref() != known {
                return Ok(leader);
            }
            self.pause().await;
        }
    }

    fn store(&self, leading: &Leading) -> Arc<dyn StateStore> {
        let won = self.candidacy(leading.candidacy).and_then(|candidacy| Some(Arc::clone(&candidacy.won.get()?.0)));
        won.unwrap_or_else(|| Arc::new(PostgresClusterStore::lost(&self.database.cluster)))
    }

    async fn leave(&self, id: CandidacyId) -> Result<(), Error> {
        self.end(id);
        Ok(())
    }
}
