//! The election on PostgreSQL: the manager that holds the cluster's advisory lock leads. See
//! docs/internals/decisions/0012.
//!
//! There is no queue. Each standby polls the lock, which this module calls a *look*. When the lock is free, an enlisted
//! standby takes it on the session with which it looked. The leader's keepalive is a *heartbeat*: a row that it
//! commits. If a leader's session is silent for the ttl, the server ends it, which frees the lock.
//!
//! A *unit* is one `shard-manager up`, which runs a manager together with the application. A standby *hears* the leader
//! while it has an open gRPC stream from it. That stream ends when the leader resigns or its process ends.

mod database;
mod join_tokens;
mod link;
mod manager_notes;
mod observation;
mod presence;
mod probe;
mod reserve;
mod roster;
mod slowness;
mod units;
mod values;

pub use roster::PostgresRoster;
pub use units::UnitRow;
pub use values::{ClusterValues, FoundCluster};

use super::Elections;
use crate::cluster::postgres::lock::{self, Heartbeat};
use crate::cluster::{Error, PostgresClusterStore, StateStore, check_head};
use crate::postgres::{Failed, Session, promotions};
use crate::silence;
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
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

/// The pause between two looks at the lock.
const POLL: Duration = Duration::from_millis(100);
/// The pause between two looks while no takeover is likely: this standby has a stream from the leader, and the leader's
/// heartbeats are on time.
const CALM_POLL: Duration = Duration::from_millis(1500);
/// Heartbeats and grants confirm the leader's lock as a side effect. If neither has done so for this long, the leader
/// confirms the lock with a separate query.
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
    /// How long one exchange with the database may take.
    pub request_timeout: Duration,
    /// Whether this manager is a witness, which extends leases while there is no leader. Executors need a witness
    /// during an outage, so it must keep running. A refused login therefore counts as an outage, even when the process
    /// starts.
    pub is_witness: bool,
    /// Whether `leadership.demotion_time` has a value. If not, the roster notes when a failover can lose commits.
    pub has_demotion_time: bool,
    /// Whether this is the manager of a unit. A unit reads its join tokens from the database. A unit that runs on a
    /// copy of the database would therefore be accepted by the managers of the original. To prevent that, a unit trusts
    /// only managers that prove that they use the same database.
    pub is_unit: bool,
}

impl PostgresOptions {
    /// Options for a manager that is no witness and belongs to no unit.
    #[must_use]
    pub const fn new(url: String, ttl: Ttl, request_timeout: Duration) -> Self {
        Self { url, ttl, request_timeout, is_witness: false, has_demotion_time: false, is_unit: false }
    }
}

/// One process's client for the election of a cluster.
///
/// It has one candidacy at a time, which can win only while the process calls [`Elections::observe`].
pub struct PostgresElections {
    database: Arc<Database>,
    /// The session for looks. A takeover keeps it as the session that holds the lock.
    link: Link,
    /// The session on which this process will write if it wins. The mutex is held during a takeover.
    reserve: Arc<tokio::sync::Mutex<Reserve>>,
    _promotions: JoinSet<()>,
    /// Whether this process has a stream from the leader.
    hears_leader: watch::Receiver<bool>,
    watch: Mutex<Watch>,
    /// When the last look was answered, or `None` if it showed that nobody can lead on that server.
    looked: Mutex<Option<Instant>>,
    lone_leader: Mutex<LoneLeader>,
    proof: Mutex<LeaderProof>,
    candidacy: Mutex<Option<Arc<Candidacy>>>,
    /// The runtime on which a leader writes, so that no keepalive waits behind a large write.
    storing: Handle,
}

struct Candidacy {
    id: CandidacyId,
    /// The manager's address, which is set when the candidacy is enlisted.
    address: OnceLock<Address>,
    /// Held during a takeover and during a keepalive. So a keepalive either begins before the takeover's first
    /// heartbeat, or it comes afterwards and commits a heartbeat itself.
    turn: tokio::sync::Mutex<()>,
    /// Whether a takeover runs and has not begun its first heartbeat. Keepalives then succeed without a turn and without
    /// a query, or else the takeover's round trips would use up the candidacy's lease.
    is_preparing: AtomicBool,
    /// The leader's store and heartbeat, which are set when the candidacy wins. It can win only once.
    won: OnceLock<(Arc<PostgresClusterStore>, Heartbeat)>,
}

impl Drop for Candidacy {
    fn drop(&mut self) {
        // An actor that hangs may still hold the store. Release the lock anyway, so that another manager can lead.
        if let Some((store, _)) = self.won.get() {
            store.lock().release();
        }
    }
}

/// Sets [`Candidacy::is_preparing`] until it is dropped.
struct Preparing<'a>(&'a Candidacy);

impl<'a> Preparing<'a> {
    fn begin(candidacy: &'a Candidacy) -> Self {
        candidacy.is_preparing.store(true, Ordering::SeqCst);
        Self(candidacy)
    }
}

impl Drop for Preparing<'_> {
    fn drop(&mut self) {
        self.0.is_preparing.store(false, Ordering::SeqCst);
    }
}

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

        if let Err(error) = &refreshed
            && was_ready
        {
            tracing::warn!(%error, "this standby lacks a session that it needs to lead; trying again");
        }
        was_ready = refreshed.is_ok();
        sleep(if was_ready { database.renewal_pause() } else { RESERVE_RETRY }).await;
    }
}

impl PostgresElections {
    /// The election of `cluster`. The runtime `storing` does the writes of leaderships, and watches the hosts for a
    /// promotion.
    ///
    /// # Errors
    /// [`Error::Incompatible`] when the URL is invalid, or names a file that cannot be used.
    pub fn new(options: &PostgresOptions, cluster: &ClusterName, storing: Handle) -> Result<Self, Error> {
        Self::hearing(options, cluster, storing, watch::channel(false).1)
    }

    /// As [`Self::new`], for a process that knows whether it has a stream from the leader. While it has one, it polls
    /// the database less often.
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
        let promotions = promotions::watch_unless(&database.server, &storing, promotions::MANAGER, &hears_leader);
        Ok(Self {
            database,
            link,
            reserve: Arc::default(),
            _promotions: promotions,
            hears_leader,
            watch: Mutex::default(),
            looked: Mutex::default(),
            lone_leader: Mutex::default(),
            proof: Mutex::default(),
            candidacy: Mutex::default(),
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

    /// Decides from one look who leads, or whether the lock may be taken.
    fn judge(&self, observation: Observation) -> Result<Vacancy, Error> {
        let ttl = self.database.ttl.as_duration();
        let now = Instant::now();
        if let Some(leader) = locked(&self.lone_leader).newly_found(&observation, ttl, now) {
            tracing::warn!(%leader, "the leader runs without leadership.standbys, so it is not replaced if it freezes; set it there too");
        }

        // In a copy of a database, the cluster's row still names the leader of the original. So a unit reports a leader
        // only after that leader has proved that it uses this database.
        let is_proven = !self.database.is_unit || locked(&self.proof).accepts(observation.signs(), ttl, now);
        let judged = locked(&self.watch).judge(observation, now);
        match judged {
            Ok(Vacancy::Taken(_)) if !is_proven => Ok(Vacancy::Taken(None)),
            Ok(vacancy) => Ok(vacancy),
            Err(why) => Err(Error::Unavailable(format!("{}: {why}", self.database.server.place))),
        }
    }

    async fn look(&self) -> Result<Vacancy, Error> {
        let observation = self.link.fetch(Observation::query(&self.database.cluster)).await?.remove(0);
        let judged = self.judge(observation);
        if judged.is_err() {
            // Another host may be the primary by now, so the next look opens a new session.
            self.link.replace(None).await;
        }
        *locked(&self.looked) = judged.is_ok().then(Instant::now);
        judged
    }

    /// Whether a standby may skip the query of its keepalive. That query only has to show that the standby reaches the
    /// database, and a recent look has shown the same. Skipping is allowed only while the standby has a stream from the
    /// leader.
    fn has_just_looked(&self) -> bool {
        *self.hears_leader.borrow() && locked(&self.looked).is_some_and(|at| at.elapsed() < CALM_POLL + POLL)
    }

    /// The leadership of this process, and its lock. `None` if it does not lead, or knows that it has lost the lock.
    fn own_leadership(&self) -> Option<(Leading, lock::LockHandle)> {
        let candidacy = locked(&self.candidacy).clone()?;
        let (store, heartbeat) = candidacy.won.get().filter(|(store, _)| !store.lock().is_lost())?;
        let address = candidacy.address.get()?.clone();
        Some((observation::leading(&heartbeat.title.owner, address), store.lock().clone()))
    }

    /// Waits for the next look. The wait is longer while nothing suggests a change of leader.
    async fn pause(&self) {
        let began = Instant::now();
        let ttl = self.database.ttl.as_duration();
        let is_calm = || match self.own_leadership() {
            Some((_, lock)) => lock.confirmed_at().max(began).elapsed() < LEADER_POLL,
            None => {
                began.elapsed() < CALM_POLL
                    && *self.hears_leader.borrow()
                    && locked(&self.watch).has_seen_heartbeat(ttl / 2, Instant::now())
            }
        };

        sleep(POLL).await;
        while is_calm() {
            sleep(POLL).await;
        }
    }

    /// Finds out who leads now. If the lock is free, this process's candidacy tries to take it.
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
            // This process's own failed takeover may have left its name in the row. That does not make it the leader.
            (Vacancy::Taken(Some(leading)), Some(own)) if own.id == leading.candidacy => Ok(None),
            (Vacancy::Taken(leading), _) => Ok(leading),
            (Vacancy::Open, Some(candidacy)) => self.take_over(&candidacy).await.map_err(as_outage),
            (Vacancy::Open | Vacancy::NotYet, _) => Ok(None),
        }
    }

    /// Whether the lock may be taken on `session`. The last look does not tell, because it may have queried another
    /// server.
    async fn is_open(&self, session: &mut Session) -> Result<bool, Error> {
        let database = &self.database;
        let observed = database.fetch(session, Observation::query(&database.cluster)).await;
        let observation = observed.map_err(|failed| database.outage(&failed))?.remove(0);
        Ok(self.judge(observation)? == Vacancy::Open)
    }

    /// Takes the lock, writes the token and commits the first heartbeat, all in one session. `None` if it may not lead.
    async fn take_over(&self, candidacy: &Candidacy) -> Result<Option<Leading>, Error> {
        let Some(address) = candidacy.address.get() else { return Ok(None) };
        let Database { server, cluster, ttl, .. } = &*self.database;
        let mut reserve = self.reserve.lock().await;
        if candidacy.won.get().is_some() {
            return Ok(None);
        }
        let preparing = Preparing::begin(candidacy);
        reserve.refresh(&self.database).await?;

        let _turn = candidacy.turn.lock().await;
        let mut session = self.link.take().await?;
        // The candidacy may have ended while the sessions were opened.
        let key = if self.is_open(&mut session).await? && self.candidacy(candidacy.id).is_some() {
            let take = lock::try_take(server, cluster, &mut session.connection);
            silence::timeout(ttl.as_duration(), take).await.map_err(|_| self.late_takeover())??
        } else {
            None
        };
        let Some(key) = key else {
            self.link.replace(Some(session)).await;
            // If the number of sessions is limited, a standby must not keep a spare one. Close the session that was
            // opened for this attempt.
            if server.max_sessions().is_some() {
                *reserve = Reserve::default();
            }
            return Ok(None);
        };

        // The lock keeps all other managers from leading. So like a leader, a takeover may hold it for only one ttl
        // without a heartbeat.
        let lead = self.begin_to_lead(preparing, address, key, session, reserve.take());
        timeout(ttl.as_duration(), lead).await.map_err(|_| self.late_takeover())?.map(Some)
    }

    fn late_takeover(&self) -> Error {
        let Database { server, ttl, .. } = &*self.database;
        Error::Unavailable(format!("{}: the takeover did not commit within {:?}", server.place, ttl.as_duration()))
    }

    /// The rest of a takeover, once `session` holds the lock `key`. The reserved session becomes the leader's `writer`.
    async fn begin_to_lead(
        &self,
        preparing: Preparing<'_>,
        address: &Address,
        key: i64,
        session: Session,
        writer: Session,
    ) -> Result<Leading, Error> {
        let Database { server, cluster, ttl, is_unit, .. } = &*self.database;
        let Session { mut connection, timeline, .. } = session;
        let mut writer = writer.connection;
        let candidacy = preparing.0;

        // Name this candidacy as the leader in the cluster's row. The writer may be idle for a long time, so turn its
        // idle timeout off meanwhile.
        let token = observation::token(candidacy.id);
        let name_leader = async {
            if *is_unit {
                let held = server.bounded(presence::hold_token(&mut connection, token)).await;
                held.map_err(|failed| self.database.outage(&failed))?;
            }
            lock::take_over(server, cluster, &mut connection, timeline, token, Some(address.as_str())).await
        };
        let (title, ()) = tokio::try_join!(name_leader, self.database.set_idle_timeout(&mut writer, None))?;
        let lock = lock::spawn(server, connection, key, title.timeline, ttl.as_duration());

        // A keepalive that is sent from now on would extend the lease beyond the first heartbeat's ttl. So it has to
        // wait for its turn, and commit a heartbeat of its own.
        drop(preparing);
        let heartbeat = Heartbeat { title, ttl: *ttl };
        lock.beat(heartbeat)
            .await
            .map_err(|error| Error::Unavailable(format!("the first heartbeat failed: {error}")))?;

        let store = PostgresClusterStore::owning(Arc::clone(server), cluster, lock, title, writer, &self.storing);
        candidacy.won.get_or_init(|| (Arc::new(store), heartbeat));
        Ok(observation::leading(&token, address.clone()))
    }
}

#[async_trait]
impl Elections for PostgresElections {
    async fn check(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<(), Error> {
        let stored = sqlx::query_as("SELECT shard_count FROM head WHERE cluster = $1 AND shard_count IS NOT NULL");
        let stored: Option<(i64,)> = self.link.fetch(stored.bind(cluster.as_str())).await?.pop();
        // Ignore an invalid shard count here. The leader reports it when it loads the state.
        let Some(stored) = stored.and_then(|(count,)| ShardCount::new(count.try_into().ok()?).ok()) else {
            return Ok(());
        };
        let head = Head { cluster: self.database.cluster.clone(), shard_count: stored, revision: Revision(0) };
        check_head(&head, cluster, shard_count)
    }

    /// Grants the ttl of the [`PostgresOptions`], whatever ttl is asked for.
    async fn join(&self, _ttl: Ttl) -> Result<(CandidacyId, Ttl), Error> {
        self.look().await?;
        let id = observation::candidacy(Uuid::new_v4().as_bytes());
        let candidacy = Arc::new(Candidacy {
            id,
            address: OnceLock::new(),
            turn: Default::default(),
            is_preparing: AtomicBool::new(false),
            won: OnceLock::new(),
        });

        // If the number of sessions is limited, a standby reserves none in advance. It opens one when it takes over, in
        // place of a session that the previous leader has closed.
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
        if candidacy.is_preparing.load(Ordering::SeqCst) {
            return Ok(Kept::Held(self.database.ttl));
        }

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
