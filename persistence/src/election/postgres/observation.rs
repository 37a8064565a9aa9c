//! What one look at the database shows, and whether it lets a standby take over.
//!
//! A free lock is not always enough. After a failover of the database, the last leader may still hold the lock on the
//! former primary. A standby therefore also watches the leader's heartbeats. A *token* is the value that names a
//! leadership in the cluster's row, and in its heartbeats.

use super::database::Query;
use super::presence::LeaderSigns;
use crate::cause::Cause;
use leasehold_model::election::{CandidacyId, Leading};
use leasehold_model::{Address, ClusterName};
use sqlx::postgres::PgRow;
use sqlx::{FromRow, Row};
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

/// A new token for the candidacy `id`. It begins with the id, so that other managers can tell who leads.
pub(super) fn token(id: CandidacyId) -> [u8; 16] {
    let mut token = Uuid::new_v4().into_bytes();
    token[..8].copy_from_slice(&id.0.to_be_bytes());
    token
}

/// The candidacy that made `token`.
pub(super) fn candidacy(token: &[u8; 16]) -> CandidacyId {
    CandidacyId(i64::from_be_bytes(std::array::from_fn(|at| token[at])))
}

/// The leadership that `token` names. Its `since` is always 0: a candidacy wins only once, so its id alone identifies
/// the leadership.
pub(super) fn leading(token: &[u8; 16], address: Address) -> Leading {
    Leading { candidacy: candidacy(token), since: 0, address }
}

/// The lock, the last owner and the last heartbeat of a cluster.
#[derive(Debug, Clone)]
pub(super) struct Observation {
    read_only: bool,
    /// Whether some session holds the cluster's lock.
    locked: bool,
    /// Whether some session holds the lock that is named after the owner's token, as a unit's leader does.
    holds_token: bool,
    /// The leadership that the cluster's row names.
    owner: Option<Leading>,
    heartbeat: Option<LastHeartbeat>,
}

#[derive(Debug, Clone, Copy)]
struct LastHeartbeat {
    /// Its leader's token, and its number.
    id: ([u8; 16], i64),
    ttl: Duration,
    /// Whether it was committed on this server, and the server has not restarted since.
    on_this_server: bool,
}

impl Observation {
    /// The query for one look, which returns exactly one row.
    ///
    /// It tests a lock by trying to take it in shared mode. That reads one entry of the server's lock table, whereas
    /// `pg_locks` reads them all.
    pub fn query(cluster: &ClusterName) -> Query<'_, Self> {
        const OBSERVE: &str = "SELECT current_setting('transaction_read_only')::boolean AS read_only, \
             NOT pg_try_advisory_xact_lock_shared(hashtextextended($2, 0)) AS locked, head.owner, head.owner_address, \
             NOT pg_try_advisory_xact_lock_shared(hashtextextended('leasehold leader ' || encode(head.owner, 'hex'), 0)) \
             AS holds_token, \
             beat.owner AS beat_owner, beat.number, beat.ttl_ms, beat.server = pg_postmaster_start_time() AS on_this_server \
             FROM (SELECT) AS one LEFT JOIN head ON head.cluster = $1 LEFT JOIN heartbeats AS beat ON beat.cluster = head.id";
        sqlx::query_as(OBSERVE).bind(cluster.as_str()).bind(crate::cluster::postgres::lock::name(cluster))
    }

    /// The leader that the cluster's row names, if the lock is held. Right after a takeover, the row still names the
    /// previous leader for a moment.
    pub fn leader(&self) -> Option<Leading> {
        if self.locked { self.owner.clone() } else { None }
    }

    pub fn signs(&self) -> LeaderSigns {
        let heartbeat = self.heartbeat.map(|LastHeartbeat { id: (token, number), .. }| (candidacy(&token), number));
        LeaderSigns { leader: self.leader().map(|it| it.candidacy), holds_token: self.holds_token, heartbeat }
    }

    /// The leader, if it has committed no heartbeat. Such a leader either has just won, or runs without standbys.
    fn leader_without_heartbeat(&self) -> Option<Leading> {
        self.leader().filter(|leader| self.heartbeat.is_none_or(|beat| candidacy(&beat.id.0) != leader.candidacy))
    }
}

impl FromRow<'_, PgRow> for Observation {
    fn from_row(row: &PgRow) -> sqlx::Result<Self> {
        let address = row.try_get::<Option<String>, _>("owner_address")?.and_then(|text| Address::new(text).ok());
        let owner = row.try_get::<Option<[u8; 16]>, _>("owner")?;
        let heartbeat = |owner| -> sqlx::Result<_> {
            Ok(LastHeartbeat {
                id: (owner, row.try_get("number")?),
                ttl: Duration::from_millis(row.try_get::<i64, _>("ttl_ms")?.unsigned_abs()),
                on_this_server: row.try_get("on_this_server")?,
            })
        };
        Ok(Self {
            read_only: row.try_get("read_only")?,
            locked: row.try_get("locked")?,
            holds_token: row.try_get::<Option<bool>, _>("holds_token")? == Some(true),
            owner: owner.zip(address).map(|(token, address)| leading(&token, address)),
            heartbeat: row.try_get::<Option<[u8; 16]>, _>("beat_owner")?.map(heartbeat).transpose()?,
        })
    }
}

/// Whether a standby may take over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Vacancy {
    /// The lock is held. The value is the leader, or `None` if the leader is unknown or its last heartbeat is too old.
    Taken(Option<Leading>),
    /// The lock is free here, but the last leader may still be connected to another server, and granting leases.
    NotYet,
    /// No earlier leader can grant any more.
    Open,
}

/// Measures the age of the last heartbeat on this process's own clock.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The token and number of the last heartbeat, and when this process first saw it. The heartbeat began before then.
    seen: Option<(([u8; 16], i64), Instant)>,
    /// The token with which this process has led last, and when it began its last heartbeat.
    own: Option<([u8; 16], Instant)>,
}

impl Watch {
    /// Notes that this process begins a heartbeat. A leader makes no looks, so it would not see its own heartbeats.
    pub const fn note_own(&mut self, token: [u8; 16], now: Instant) {
        self.own = Some((token, now));
    }

    /// Whether a new heartbeat was seen during the last `within`.
    pub fn has_seen_heartbeat(&self, within: Duration, now: Instant) -> bool {
        self.seen.is_some_and(|(_, at)| now - at < within)
    }

    /// The time since this process first saw `heartbeat`. For a heartbeat of its own, it is the time since it began
    /// that heartbeat.
    fn age_of(&mut self, heartbeat: &LastHeartbeat, now: Instant) -> Duration {
        if let Some((id, first_seen)) = self.seen
            && id == heartbeat.id
        {
            return now.duration_since(first_seen);
        }

        let (token, _) = heartbeat.id;
        let begun_by = match self.own {
            Some((own_token, began)) if own_token == token => began,
            Some(_) | None => now,
        };
        self.seen = Some((heartbeat.id, begun_by));
        now.duration_since(begun_by)
    }

    /// Decides whether a standby may take over, so that two leaders never grant leases at once, even across a failover.
    ///
    /// If the last heartbeat was committed on this server, a free lock proves that the last leader cannot confirm its
    /// leadership any more. Otherwise that leader may be cut off together with a former primary, and still confirm its
    /// leadership there. It stops once the ttl of its last heartbeat has passed, so a standby waits for that long.
    ///
    /// # Errors
    /// Says why nobody can lead on this server.
    pub fn judge(&mut self, observation: Observation, now: Instant) -> Result<Vacancy, String> {
        if observation.read_only {
            return Err(Cause::ReadOnly.to_string());
        }

        // A manager without standbys holds the lock but makes no heartbeats, so the last heartbeat may be another's.
        let leader = observation.leader();
        let is_leaders_heartbeat = leader.is_some() && observation.leader_without_heartbeat().is_none();
        let Some(heartbeat) = observation.heartbeat else {
            return Ok(if observation.locked { Vacancy::Taken(leader) } else { Vacancy::Open });
        };

        let age = self.age_of(&heartbeat, now);
        if !observation.locked {
            return Ok(if heartbeat.on_this_server || age >= heartbeat.ttl { Vacancy::Open } else { Vacancy::NotYet });
        }

        // A leader sends its last statement at most one ttl after its last heartbeat, and the server ends a silent
        // session after one more ttl. So a frozen leader loses the lock within two ttls. If the lock is still held
        // after that, the leader is running, but its heartbeats fail to commit.
        if is_leaders_heartbeat && age > heartbeat.ttl * 2 {
            let advice = "check that a synchronous replica is connected";
            return Err(format!("the lock is held, but no heartbeat has committed for {age:.0?}; {advice}"));
        }
        if is_leaders_heartbeat && age > heartbeat.ttl {
            return Ok(Vacancy::Taken(None));
        }
        Ok(Vacancy::Taken(leader))
    }
}

/// Detects a leader that makes no heartbeats, because it runs without standbys.
///
/// The value is that leader and the time at which to report it. The time becomes `None` once the leader has been
/// reported.
#[derive(Debug, Default)]
pub(super) struct LoneLeader(Option<(CandidacyId, Option<Instant>)>);

impl LoneLeader {
    /// Returns the leader's address if it has made no heartbeat for `ttl`. Each leader is returned only once.
    pub fn newly_found(&mut self, observation: &Observation, ttl: Duration, now: Instant) -> Option<Address> {
        let leader = observation.leader_without_heartbeat()?;
        self.0.take_if(|(known, _)| *known != leader.candidacy);
        let (_, due) = self.0.get_or_insert((leader.candidacy, Some(now + ttl)));
        due.take_if(|due| *due <= now).map(|_| leader.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);
    const TOKEN: [u8; 16] = [7; 16];

    fn seen(locked: bool, number: i64, on_this_server: bool) -> Observation {
        let owner = Some(leading(&TOKEN, Address::new("a:1").unwrap()));
        let heartbeat = Some(LastHeartbeat { id: (TOKEN, number), ttl: TTL, on_this_server });
        Observation { read_only: false, locked, holds_token: false, owner, heartbeat }
    }

    #[test]
    fn a_free_lock_is_open_at_once_on_the_last_leaders_server() {
        assert_eq!(Watch::default().judge(seen(false, 1, true), Instant::now()), Ok(Vacancy::Open));
    }

    #[test]
    fn on_another_server_the_ttl_counts_from_the_first_sight_of_the_last_heartbeat() {
        let (mut watch, start) = (Watch::default(), Instant::now());
        assert!(matches!(watch.judge(seen(true, 1, true), start), Ok(Vacancy::Taken(Some(_)))));
        assert_eq!(watch.judge(seen(false, 1, false), start + TTL * 9 / 10), Ok(Vacancy::NotYet));
        assert_eq!(watch.judge(seen(false, 1, false), start + TTL), Ok(Vacancy::Open));
        // A heartbeat that was missed may be recent.
        assert_eq!(watch.judge(seen(false, 2, false), start + TTL * 5), Ok(Vacancy::NotYet));
        assert_eq!(watch.judge(seen(false, 2, false), start + TTL * 6), Ok(Vacancy::Open));
    }

    #[test]
    fn a_leader_without_heartbeats_is_reported_once_after_a_ttl() {
        let (mut lone, start) = (LoneLeader::default(), Instant::now());
        let alone = Observation { owner: Some(leading(&[8; 16], Address::new("b:1").unwrap())), ..seen(true, 1, true) };
        let mut found = |seen: &Observation| [0, 1, 2].map(|ttls| lone.newly_found(seen, TTL, start + TTL * ttls));
        assert_eq!(found(&seen(true, 1, true)), [None, None, None]);
        assert_eq!(found(&alone), [None, Address::new("b:1").ok(), None]);
    }

    #[test]
    fn a_lock_that_outlasts_its_heartbeats_is_reported_unless_its_holder_has_no_standbys() {
        let (mut watch, start) = (Watch::default(), Instant::now());
        watch.judge(seen(true, 1, true), start).unwrap();
        assert!(matches!(watch.judge(seen(true, 1, true), start + TTL), Ok(Vacancy::Taken(Some(_)))));
        assert_eq!(watch.judge(seen(true, 1, true), start + TTL * 2), Ok(Vacancy::Taken(None)));
        assert!(watch.judge(seen(true, 1, true), start + TTL * 3).unwrap_err().contains("synchronous replica"));
        let alone = leading(&[8; 16], Address::new("b:1").unwrap());
        let observation = Observation { owner: Some(alone.clone()), ..seen(true, 1, true) };
        assert_eq!(watch.judge(observation, start + TTL * 3), Ok(Vacancy::Taken(Some(alone))));
    }
}
