//! Tells which stored addresses of managers belong to processes that use this database now.
//!
//! A copy of a database has the original's rows, however recent, but none of its locks. So a unit's manager proves its
//! presence by holding an advisory lock that is named after its row. Managers that belong to no unit hold no such
//! lock. They count as present once their row is seen to change.

use super::database::Query;
use crate::cluster::postgres::lock::hex;
use leasehold_model::Address;
use leasehold_model::election::CandidacyId;
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, raw_sql};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Takes the advisory lock that is named after `token`. While `connection` lasts, it proves that this leader has a
/// session here.
pub(super) async fn hold_token(connection: &mut PgConnection, token: [u8; 16]) -> sqlx::Result<()> {
    let hold = format!("SELECT pg_advisory_lock(hashtextextended('leasehold leader {}', 0))", hex(token));
    raw_sql(AssertSqlSafe(hold)).execute(connection).await.map(drop)
}

/// What one look shows of the leader that the cluster's row names.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderSigns {
    /// `None` while the cluster's lock is free.
    pub leader: Option<CandidacyId>,
    /// Whether some session holds the lock of [`hold_token`] for that leader.
    pub holds_token: bool,
    /// Who made the last heartbeat, and its number.
    pub heartbeat: Option<(CandidacyId, i64)>,
}

/// Collects evidence that the leader uses this database.
///
/// The cluster's lock alone proves nothing: for a moment after it is taken, the row still names the previous leader.
#[derive(Debug, Default)]
pub(super) struct LeaderProof {
    /// The last leader that was proved.
    proven: Option<CandidacyId>,
    /// The number of the heartbeat at the previous look.
    last_number: Option<i64>,
    /// A leader that has made no heartbeat, and since when the row has named it. A leader that runs without standbys
    /// never makes one. It counts as proved once the row has named it for more than the ttl, because a takeover holds
    /// the lock for no longer than that.
    lone_since: Option<(CandidacyId, Instant)>,
}

impl LeaderProof {
    /// Whether the leader of `signs` has shown that it uses this database.
    pub fn accepts(&mut self, signs: LeaderSigns, ttl: Duration, now: Instant) -> bool {
        let before = self.last_number.replace(signs.heartbeat.map_or(0, |(_, number)| number));
        self.lone_since.take_if(|(lone, _)| Some(*lone) != signs.leader);
        let Some(leader) = signs.leader else { return false };

        let is_live = match signs.heartbeat {
            // A live leader raises the number by one. A restore changes it too, but is unlikely to raise it by exactly
            // one.
            Some((by, number)) if by == leader => before == Some(number - 1),
            Some(_) | None => {
                let (_, since) = *self.lone_since.get_or_insert((leader, now));
                now - since > ttl
            }
        };
        if is_live || signs.holds_token {
            self.proven = Some(leader);
        }
        self.proven == Some(leader)
    }
}

/// A manager's address, when it last renewed its row, and whether it holds that row's lock.
pub(super) type ManagerRow = (String, String, bool);

/// Collects evidence that managers use this database. For each address, it keeps the time of renewal that it saw first.
#[derive(Debug, Default)]
pub(super) struct ManagerProof(BTreeMap<String, String>);

impl ManagerProof {
    /// Selects the managers whose stored process id belongs to a current session of this database, the most recently
    /// renewed first. That alone is no proof, because in a copy the ids may match by chance.
    pub fn query(cluster: &str) -> Query<'_, ManagerRow> {
        const LIST: &str = "SELECT address, extract(epoch FROM seen)::text, \
             NOT pg_try_advisory_xact_lock_shared(hashtextextended('leasehold manager ' || cluster || ' ' || address, 0)) \
             FROM leasehold.managers WHERE cluster = $1 \
             AND pid IN (SELECT pid FROM pg_stat_activity WHERE datname = current_database()) ORDER BY seen DESC LIMIT 1024";
        sqlx::query_as(LIST).bind(cluster)
    }

    /// The managers of `rows` that have shown that they use this database.
    pub fn accepted(&mut self, rows: &[ManagerRow]) -> Vec<Address> {
        self.0.retain(|known, _| rows.iter().any(|(address, ..)| address == known));

        let mut live = Vec::new();
        for (address, seen, holds_lock) in rows {
            let first_seen = self.0.entry(address.clone()).or_insert_with(|| seen.clone());
            let was_renewed = *first_seen != *seen;
            // A row with an invalid address is skipped here. `status` reports it.
            if (was_renewed || *holds_lock)
                && let Ok(address) = Address::new(address)
            {
                live.push(address);
            }
        }
        live
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u10_a_leader_counts_by_its_lock_or_its_next_heartbeat() {
        let (a, b, ttl, start) = (CandidacyId(1), CandidacyId(2), Duration::from_secs(5), Instant::now());
        let look = |leader, by, number| LeaderSigns { leader, holds_token: false, heartbeat: Some((by, number)) };
        let (stored, next, lone) = (look(Some(a), a, 7), look(Some(b), b, 8), look(Some(b), a, 7));
        for (case, looks, expected) in [
            ("a copy during a takeover", [look(None, a, 7), stored, stored], [false, false, false]),
            ("a unit", [LeaderSigns { holds_token: true, ..stored }, stored, look(None, a, 7)], [true, true, false]),
            ("an older successor", [stored, next, next], [false, true, true]),
            ("a restore", [stored, next, look(Some(a), a, 900)], [false, true, false]),
            ("no standbys", [lone, lone, lone], [false, false, true]),
        ] {
            let mut proof = LeaderProof::default();
            assert_eq!(
                [0, 1, 2].map(|at| proof.accepts(looks[at as usize], ttl, start + ttl * at)),
                expected,
                "{case}"
            );
        }
    }

    #[test]
    fn u10_a_manager_counts_by_its_lock_or_once_its_row_has_advanced() {
        let mut proof = ManagerProof::default();
        let mut look = |seen| {
            let rows = [("unit:1", "1", true), ("older:1", seen, false), ("copied:1", "1", false)];
            let rows = rows.map(|(address, seen, holds_lock)| (address.to_owned(), seen.to_owned(), holds_lock));
            Vec::from_iter(proof.accepted(&rows).iter().map(Address::to_string)).join(" ")
        };
        assert_eq!(["1", "1", "2", "2"].map(&mut look), ["unit:1", "unit:1", "unit:1 older:1", "unit:1 older:1"]);
    }
}
