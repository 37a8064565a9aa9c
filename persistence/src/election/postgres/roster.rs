//! The managers of a cluster on PostgreSQL, and the servers of its URL.
//!
//! Each manager renews its row in the table `managers`, and deletes it when it stops cleanly. A row whose session is
//! gone, or that is not renewed, is a manager that vanished.

use super::database::{Database, Query};
use super::join_tokens::TokenTable;
use super::link::Link;
use super::manager_notes::NoteTable;
use super::presence::ManagerProof;
use super::probe::{DEADLINE, Loss, Probe, State, Writable};
use super::{ClusterValues, PostgresOptions, locked};
use crate::cause::Cause;
use crate::cluster::Error;
use crate::cluster::postgres::lock;
use crate::election::{Findings, JoinTokens, ManagerNotes, Roster};
use crate::postgres::Failed;
use crate::postgres::causes::cause_of_all;
use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use leasehold_model::report::{MISSING_REPORTED_FOR, ManagerRole, ManagerStatus, MemberState, StoreMember};
use leasehold_model::unit::{PASSWORD_ADVICE, PASSWORD_REFUSED};
use leasehold_model::{Address, ClusterName};
use sqlx::postgres::PgRow;
use sqlx::{FromRow, query_as};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// How often a manager renews its row. A unit's manager may wait longer, since its advisory lock shows that it lives.
const RENEW_EVERY: Duration = Duration::from_secs(1);
/// For how long the servers' answers are reused, so that a burst of reports opens no more connections than a single
/// report.
const PROBES_KEPT_FOR: Duration = Duration::from_millis(500);

/// The roster of one cluster. It does not use the election's session, so that it delays neither the election nor a
/// write.
pub struct PostgresRoster {
    database: Arc<Database>,
    link: Link,
    tokens: TokenTable,
    proof: std::sync::Mutex<ManagerProof>,
    probes: Mutex<Option<(Instant, Vec<Probe>)>>,
}

/// Awaits a `call` on `link`, unless the database is silent for [`DEADLINE`].
async fn bounded<T>(link: &Link, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| Err(Error::Unavailable(format!("PostgreSQL: no answer within {DEADLINE:?}")));
    link.timeout(DEADLINE, call).await.unwrap_or_else(late)
}

/// Describes the problem if more than one server accepts writes.
fn several_primaries(probes: &[Probe]) -> Option<String> {
    let writable: Vec<_> = probes.iter().filter_map(|it| Some((&it.endpoint, it.writable()?))).collect();
    if writable.iter().all(|(_, it)| it.started == writable[0].1.started) {
        return None;
    }

    let named = writable.iter().map(|(endpoint, it)| match it.timeline {
        Some(timeline) => format!("{endpoint} on timeline {timeline}"),
        None => (*endpoint).clone(),
    });
    let named = named.collect::<Vec<_>>().join(", ");
    Some(format!("more than one PostgreSQL server is writable ({named}): shut the former primary down"))
}

/// The note for `status` about a failover that can lose commits. It is `None` if the managers guard against that, for
/// which they need `leadership.demotion_time` and the server's timeline.
fn lost_commits(loss: &Loss, timeline: Option<u32>, has_demotion_time: bool) -> Option<String> {
    let advice = match (has_demotion_time, timeline) {
        (false, _) => "leadership.demotion_time is empty: remove that setting",
        (true, None) => "the server does not tell its timeline: grant EXECUTE on pg_walfile_name(pg_lsn)",
        (true, Some(_)) => return None,
    };

    let (cause, remedy) = match loss {
        Loss::NoSynchronousReplica => (String::new(), "use a synchronous replica"),
        Loss::NotAwaited(setting) => (
            format!(" for this login (synchronous_commit = {setting}, which managers override for themselves)"),
            "set synchronous_commit = on",
        ),
    };
    Some(format!(
        "PostgreSQL replicates asynchronously{cause}, so a failover can lose commits, and {advice}, or {remedy}"
    ))
}

impl PostgresRoster {
    /// The roster of `cluster`, for a process that takes no part in the election. Connects when it is first used.
    ///
    /// # Errors
    /// As [`super::PostgresElections::new`].
    pub fn new(options: &PostgresOptions, cluster: &ClusterName) -> Result<Self, Error> {
        Ok(Self::of(Arc::new(Database::new(options, cluster)?)))
    }

    pub(super) fn of(database: Arc<Database>) -> Self {
        let link = Link::new(Arc::clone(&database));
        let tokens = TokenTable::new(Arc::clone(&database));
        Self { link, tokens, database, proof: Default::default(), probes: Mutex::default() }
    }

    /// Uses the session of `values`, which must have the same URL. The election then also relies on the check for a
    /// pooler that `values` has made.
    #[must_use]
    pub fn sharing_session(self, values: &ClusterValues) -> Self {
        self.database.server.pooler.trust(&values.database.server.pooler);
        Self { link: values.link.shared_with(Arc::clone(&self.database)), ..self }
    }

    fn cluster(&self) -> &str {
        self.database.cluster.as_str()
    }

    async fn fetch<T>(&self, query: Query<'_, T>) -> Result<Vec<T>, Error>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin + 'static,
    {
        bounded(&self.link, self.link.fetch(query)).await
    }

    /// Renews this manager's row, and returns whether the row is new.
    ///
    /// The commit does not wait for a synchronous replica. If it did, each renewal would leave a blocked session behind
    /// while the replica is down.
    async fn renew(&self, address: &Address, http_port: u16) -> Result<bool, Error> {
        // Removes the cluster's rows that are older than $4 seconds, and stores this one. For a unit ($5), it also
        // takes the lock that proves the manager's presence. `xmax = 0` holds for a row that was inserted.
        const RENEW: &str = "WITH expired AS (DELETE FROM managers WHERE cluster = $1 AND address <> $2 \
             AND seen < now() - make_interval(secs => $4)) \
             INSERT INTO managers (cluster, address, http_port, pid, seen) VALUES ($1, $2, $3, pg_backend_pid(), now()) \
             ON CONFLICT (cluster, address) DO UPDATE SET http_port = excluded.http_port, pid = excluded.pid, \
             seen = excluded.seen RETURNING xmax = 0, set_config('synchronous_commit', 'off', true), CASE WHEN $5 THEN \
             pg_try_advisory_lock(hashtextextended('leasehold manager ' || cluster || ' ' || address, 0)) END";
        let renew = query_as::<_, (bool,)>(RENEW)
            .bind(self.cluster())
            .bind(address.as_str())
            .bind(i32::from(http_port))
            .bind(MISSING_REPORTED_FOR.as_secs_f64())
            .bind(self.database.is_unit);
        Ok(self.link.fetch(renew).await? == [(true,)])
    }

    /// After so long without a renewal, a manager is missing.
    fn silence(&self) -> Duration {
        self.database.ttl.as_duration() + RENEW_EVERY
    }

    /// Removes the row of one manager that had vanished before this one `arrived`.
    ///
    /// A restarted unit often has another address. So assume that a unit with a new address replaces a missing one.
    ///
    /// Returns whether to try again later. The server keeps the session of a vanished machine for a while, so its
    /// manager may not count as missing yet.
    async fn replace_missing(&self, arrived: Instant) -> Result<bool, Error> {
        const REPLACE: &str = "DELETE FROM managers WHERE cluster = $1 AND address = (SELECT address FROM managers \
             WHERE cluster = $1 AND seen < now() - make_interval(secs => $2) AND (seen < now() - make_interval(secs => $3) \
             OR pid NOT IN (SELECT pid FROM pg_stat_activity WHERE datname = current_database())) \
             ORDER BY seen LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING set_config('synchronous_commit', 'off', true)";

        let age = arrived.elapsed();
        let silence = self.silence();
        let replace =
            query_as::<_, ()>(REPLACE).bind(self.cluster()).bind(age.as_secs_f64()).bind(silence.as_secs_f64());
        let removed = self.link.fetch(replace).await?;
        Ok(removed.is_empty() && age <= silence)
    }

    /// Why writes fail on a server that accepts them: a locked table, a full disk or row-level security. A probe writes
    /// nothing, so only this process's own failed writes show the last two.
    fn obstacle(&self, probes: &[Probe]) -> Option<String> {
        let lock = probes.iter().find_map(|it| it.writable()?.lock.clone());
        let causes = self.database.server.causes.lasting();
        let cause = causes.into_iter().find(|it| matches!(it, Cause::DiskFull | Cause::Locked | Cause::RowSecurity));
        let why = lock.or(cause.map(|it| it.to_string()))?;
        Some(format!("PostgreSQL: {why}"))
    }

    async fn probes(&self) -> Vec<Probe> {
        let mut kept = self.probes.lock().await;
        if let Some((_, probes)) = kept.as_ref().filter(|(at, _)| at.elapsed() < PROBES_KEPT_FOR) {
            return probes.clone();
        }

        let hosts = self.database.server.address().await.hosts;
        let began = Instant::now();
        // The ping shows that a server works even if it gives no new session. It runs as a task of its own, so that
        // it goes on beside the probes.
        let link = self.link.clone();
        let ping = tokio::spawn(async move { link.ping(began).await });
        let pinged = self.link.timeout(DEADLINE, ping).map(drop).shared();

        let probes = join_all(hosts.iter().map(|host| Probe::of(&self.database, host, began, pinged.clone())));
        let mut probes = pin!(probes);
        // The ping's time limit runs beside the probes, so that a silent server costs it only once.
        let probes = tokio::select! {
            probes = &mut probes => probes,
            () = pinged.clone() => probes.await,
        };
        *kept = Some((Instant::now(), probes.clone()));
        probes
    }
}

#[async_trait]
impl Roster for PostgresRoster {
    async fn announce(&self, address: &Address, http_port: u16, stop: BoxFuture<'static, ()>) {
        const REMOVE: &str = "DELETE FROM managers WHERE cluster = $1 AND address = $2 \
             RETURNING set_config('synchronous_commit', 'off', true)";
        let keep_listed = async {
            let mut is_listed = true;
            // When this unit inserted its row. While this is set, the unit looks for the row of a missing manager to
            // remove. It is reset once the unit has removed one, or has stopped looking.
            let mut arrived = None;
            loop {
                let renew = async {
                    let is_new = self.renew(address, http_port).await?;
                    if is_new && self.database.is_unit {
                        arrived = Some(Instant::now());
                    }
                    if let Some(at) = arrived
                        && !self.replace_missing(at).await?
                    {
                        arrived = None;
                    }
                    Ok::<_, Error>(())
                };
                let renewed = renew.await;
                if let Err(error) = &renewed
                    && is_listed
                {
                    tracing::warn!(%error, "this manager's entry for `status` was not renewed; trying again");
                }
                is_listed = renewed.is_ok();

                let may_wait_longer = is_listed && arrived.is_none() && self.database.is_unit;
                sleep(if may_wait_longer { self.database.renewal_pause() } else { RENEW_EVERY }).await;
            }
        };
        tokio::select! {
            () = keep_listed => {}
            () = stop => {}
        }

        let remove = query_as::<_, ()>(REMOVE).bind(self.cluster()).bind(address.as_str());
        if let Err(error) = self.fetch(remove).await {
            tracing::warn!(%error, "this manager's entry was not removed: `status` reports it as missing for a while");
        }
    }

    async fn http_port(&self, address: &Address) -> Result<Option<u16>, Error> {
        let port = query_as::<_, (i32,)>("SELECT http_port FROM managers WHERE cluster = $1 AND address = $2");
        let port = port.bind(self.cluster()).bind(address.as_str());
        let mut ports = self.fetch(port).await?;
        Ok(ports.pop().and_then(|(port,)| port.try_into().ok()))
    }

    async fn managers(&self) -> Result<Vec<ManagerStatus>, Error> {
        // If the cluster's lock $3 is held, the first row has the leader's address, and NULL for `present`.
        const LIST: &str = "SELECT owner_address AS address, NULL AS present FROM head WHERE cluster = $1 \
             AND owner_address IS NOT NULL AND NOT pg_try_advisory_xact_lock_shared(hashtextextended($3, 0)) \
             UNION ALL SELECT address, seen > now() - make_interval(secs => $2) \
             AND pid IN (SELECT pid FROM pg_stat_activity WHERE datname = current_database()) \
             FROM managers WHERE cluster = $1 ORDER BY present DESC NULLS FIRST, address LIMIT 1025";
        let list = query_as::<_, (String, Option<bool>)>(LIST)
            .bind(self.cluster())
            .bind(self.silence().as_secs_f64())
            .bind(lock::name(&self.database.cluster));
        let listed = self.fetch(list).await?;

        let mut managers: Vec<ManagerStatus> = Vec::new();
        for (address, present) in listed {
            let place = format!("{}, table managers", self.database.server.place);
            let address = Address::new(address).map_err(|error| Error::Corrupt { place, what: error.to_string() })?;
            if managers.first().is_none_or(|first| first.address != address) {
                let role = match present {
                    None => ManagerRole::Leader,
                    Some(true) => ManagerRole::Standby,
                    Some(false) => ManagerRole::Missing,
                };
                managers.push(ManagerStatus { address, role });
            }
        }
        Ok(managers)
    }

    async fn live_managers(&self) -> Result<Vec<Address>, Error> {
        let rows = self.fetch(ManagerProof::query(self.cluster())).await?;
        Ok(locked(&self.proof).accepted(&rows))
    }

    fn notes(&self) -> Option<Arc<dyn ManagerNotes>> {
        Some(Arc::new(NoteTable::new(Arc::clone(&self.database), self.link.clone())))
    }

    async fn list_join_tokens(&self, tokens: &JoinTokens) -> Result<(), Error> {
        self.tokens.renew(&self.link, tokens).await
    }

    async fn unlist_join_tokens(&self) -> Result<(), Error> {
        bounded(&self.link, self.tokens.remove(&self.link)).await
    }

    async fn join_tokens(&self) -> Result<Vec<JoinTokens>, Error> {
        self.tokens.read(&self.link).await
    }

    async fn members(&self) -> Vec<StoreMember> {
        let member = |Probe { endpoint, state, .. }| {
            let (name, state) = match state {
                State::Writable(Writable { is_blocked: true, .. }) => {
                    (Some("primary, waiting for a synchronous replica"), MemberState::Unavailable)
                }
                State::Writable(_) | State::InUse | State::Slow => (Some("primary"), MemberState::Healthy),
                State::ReadOnly => (Some("read-only"), MemberState::Healthy),
                State::Full => (Some("no free connection"), MemberState::Unavailable),
                State::Silent(_) | State::Failed(_) => (None, MemberState::Unavailable),
            };
            StoreMember { name: name.map(str::to_owned), endpoint: format!("postgres://{endpoint}"), state }
        };
        self.probes().await.into_iter().map(member).collect()
    }

    async fn outage(&self) -> Option<String> {
        let probes = self.probes().await;
        let mut reasons = Vec::new();
        for Probe { endpoint, state, .. } in &probes {
            let reason = match state {
                State::Writable(Writable { is_blocked: true, .. }) => {
                    format!("{endpoint} waits for a synchronous replica")
                }
                State::Writable(_) | State::InUse | State::Slow => return self.obstacle(&probes),
                State::ReadOnly => format!("{endpoint} is read-only"),
                State::Full => format!("{endpoint} has no free connection"),
                State::Silent(waited) => format!("{endpoint}: {}", Failed::Silent(*waited)),
                State::Failed(why) => format!("{endpoint}: {why}"),
            };
            reasons.push(reason);
        }

        let cause = cause_of_all(&Vec::from_iter(probes.iter().map(|it| it.cause)));
        let outage = if probes.iter().any(|it| matches!(it.state, State::Full)) {
            format!("PostgreSQL: {}. Only a manager that has its sessions can lead", reasons.join("; "))
        } else if self.database.server.primary.logins.were_refused() {
            format!("PostgreSQL: {PASSWORD_REFUSED}, so no manager can lead: {PASSWORD_ADVICE}")
        } else {
            let is_one_silent = probes.iter().any(|it| matches!(it.state, State::Silent(_)));
            let outlook = if is_one_silent {
                "A manager can lead only while it gets answers"
            } else {
                "No manager can lead until one does"
            };
            format!("PostgreSQL: {}. {outlook}", Failed::NoPrimary { reasons, cause, is_one_silent })
        };
        match cause {
            Some(cause) => Some(format!("{outage}; {cause}")),
            None => Some(outage),
        }
    }

    async fn findings(&self) -> Findings {
        let probes = self.probes().await;
        let is_refused = self.database.server.primary.logins.were_refused();

        let mut problems = Vec::from_iter(several_primaries(&probes));
        if is_refused {
            problems.push(format!("{PASSWORD_REFUSED} for the leader: {PASSWORD_ADVICE}"));
        }
        problems.extend(self.obstacle(&probes));

        let mut notes = Vec::new();
        for Probe { endpoint, state, cause } in &probes {
            if matches!(state, State::InUse) && !is_refused {
                let advice = cause.map_or_else(|| "check max_connections and its log".to_owned(), |it| it.to_string());
                notes.push(format!("PostgreSQL server {endpoint} serves open sessions but gave no new one: {advice}"));
            }
            if matches!(state, State::Slow) {
                notes.push(format!(
                    "PostgreSQL server {endpoint} serves open sessions, but is too slow to be examined within {DEADLINE:?}, \
                     so its locks and replicas are not checked"
                ));
            }
        }
        let lossy = probes.iter().filter_map(Probe::writable).find_map(|it| Some((it.loss.as_ref()?, it.timeline)));
        if let Some((loss, timeline)) = lossy {
            notes.extend(lost_commits(loss, timeline, self.database.has_demotion_time));
        }

        // Everything is still served, so this is no problem that would change the exit code or block restarts.
        let vacuum_blocker = probes.iter().find_map(|it| it.writable()?.vacuum_blocker.as_ref());
        notes.extend(vacuum_blocker.map(ToString::to_string));
        Findings { problems, notes }
    }
}
