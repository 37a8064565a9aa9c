//! What a leader remembers of its gateways: their last beats and their deadlines. None of it is stored.
//!
//! The tracker turns calls and the passing of time into [`Change`]s, which the leader commits.

use super::change::check_key;
use super::{
    Beat, BeatAnswer, Change, Gateway, Join, Joined, Member, Members, MembershipId, Secret, SecretHash, Settings,
};
use super::{Notice, Presence};
use crate::ids::{ExecutorId, GatewayId};
use crate::leader::millis;
use crate::refusal::{Mismatch, Refusal};
use crate::state::ClusterState;
use crate::time::{Tick, Ttl};
use std::collections::{BTreeMap, BTreeSet};

/// Dates steady instants by one reading of the wall clock, so that stepping that clock changes no departure's age.
#[derive(Debug, Clone, Copy)]
pub struct Calendar {
    /// When the wall clock was read.
    pub origin: Tick,
    /// What it showed, in Unix milliseconds.
    pub origin_ms: i64,
}

impl Calendar {
    /// `at` in Unix milliseconds.
    #[must_use]
    pub fn unix_ms(self, at: Tick) -> i64 {
        self.origin_ms.saturating_add_unsigned(millis(at.since(self.origin)))
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    /// Its join or the take-over.
    pub since: Tick,
    /// Its last beat; before the first, its join or the take-over.
    pub heard_at: Tick,
    pub deadline: Tick,
    /// Whether it was heard since the leader last stood still.
    fresh: bool,
}

/// See the module.
#[derive(Debug, Clone)]
pub struct Tracker {
    pub(super) settings: Settings,
    pub(super) calendar: Calendar,
    pub(super) leases: BTreeMap<MembershipId, Lease>,
    hash: fn(&Secret) -> SecretHash,
    next_sweep: Option<Tick>,
}

impl Tracker {
    /// A tracker that knows nobody yet. `hash` is SHA-256, which this crate does not have.
    #[must_use]
    pub const fn new(settings: Settings, calendar: Calendar, hash: fn(&Secret) -> SecretHash) -> Self {
        Self { settings, calendar, leases: BTreeMap::new(), hash, next_sweep: None }
    }

    /// When [`Tracker::sweep`] is due. `None` in a cluster without tunnels.
    #[must_use]
    pub const fn next_sweep(&self) -> Option<Tick> {
        self.next_sweep
    }

    /// Takes in the members of each committed state, that of the take-over first. A new one's lease runs in full from now.
    pub fn observe(&mut self, now: Tick, members: &Members) {
        self.leases.retain(|membership, _| members.member(*membership).is_ok());
        for (id, row) in members.gateways.iter() {
            let deadline = now.plus(row.liveness.as_duration().max(self.settings.liveness));
            self.leases.entry((*id, row.membership)).or_insert(Lease {
                since: now,
                heard_at: now,
                deadline,
                fresh: true,
            });
        }
        if self.next_sweep.is_none() {
            self.schedule(now, members);
        }
    }

    fn schedule(&mut self, now: Tick, members: &Members) {
        let deadlines = self.leases.values().map(|lease| lease.deadline).filter(|deadline| *deadline > now);
        self.next_sweep =
            (!members.is_empty()).then(|| deadlines.fold(now.plus(self.settings.liveness / 6), Tick::min));
    }

    fn liveness(&self) -> Ttl {
        Ttl::from_ms(millis(self.settings.liveness).clamp(1, Ttl::MAX_MS)).expect("clamped to the range")
    }

    /// G1: what to commit for `join`.
    ///
    /// # Errors
    /// If it is meant for another cluster.
    pub fn join(&self, state: &ClusterState, join: Join) -> Result<Change, Refusal> {
        let Join { cluster, gateway, address, key, peer_hash } = join;
        if let Some(other) = cluster.filter(|cluster| *cluster != state.cluster) {
            let (expected, actual) = (state.cluster.to_string(), other.to_string());
            return Err(Refusal::Mismatch { what: Mismatch::Cluster, expected, actual });
        }
        let (membership, key_hash, liveness) = (state.revision, (self.hash)(&key), self.liveness());
        Ok(Change::Join(gateway, Gateway { address, membership, key_hash, peer_hash, liveness, leaving: false }))
    }

    /// The answer to a join that is committed.
    ///
    /// # Errors
    /// `UNKNOWN_EXECUTOR` if the same write ended the membership.
    pub fn joined(&mut self, now: Tick, members: &Members, gateway: GatewayId) -> Result<Joined, Refusal> {
        let membership = members.gateways.get(&gateway).ok_or(Refusal::UnknownExecutor)?.membership;
        self.renew(now, (gateway, membership));
        Ok(Joined { membership, heartbeat: self.settings.heartbeat })
    }

    fn renew(&mut self, now: Tick, membership: MembershipId) {
        if let Some(lease) = self.leases.get_mut(&membership) {
            let deadline = lease.deadline.max(now.plus(self.settings.liveness));
            *lease = Lease { heard_at: now, deadline, fresh: true, ..*lease };
        }
    }

    /// Renews a lease at once, so that a slow store reaps nobody. Returns what to commit, if anything, and the answer to give
    /// after that, with the revision of that time.
    ///
    /// # Errors
    /// `UNKNOWN_EXECUTOR` if the membership has ended, `BAD_LEASE_KEY` for another key.
    pub fn beat(
        &mut self,
        now: Tick,
        state: &ClusterState,
        beat: &Beat,
    ) -> Result<(Option<Change>, BeatAnswer), Refusal> {
        let from = (beat.member.gateway, beat.member.membership);
        let row = state.members().member(from)?;
        check_key(row.key_hash, (self.hash)(&beat.member.key))?;
        self.renew(now, from);
        let hashed = beat.notices.iter().map(|it| Notice {
            executor: it.executor,
            number: it.number,
            secret: (self.hash)(&it.secret),
            ended: it.ended,
        });
        let (notices, unknown): (Vec<_>, Vec<_>) = hashed.partition(|it| state.members().record_for(it).is_some());
        let unknown = unknown.iter().map(|notice| notice.executor).collect();
        let (leaving, liveness, at_ms) = (beat.leaving, self.liveness(), self.calendar.unix_ms(now));
        let has_news = !notices.is_empty() || (leaving && !row.leaving) || liveness > row.liveness;
        let change = has_news.then_some(Change::Beat { from, leaving, liveness, notices, at_ms });
        Ok((change, BeatAnswer { unknown, revision: state.revision, heartbeat: self.settings.heartbeat }))
    }

    /// What to commit when `member` leaves; nothing if its membership has ended already.
    ///
    /// # Errors
    /// `BAD_LEASE_KEY` for another key.
    pub fn leave(&self, now: Tick, members: &Members, member: &Member) -> Result<Option<Change>, Refusal> {
        let membership = (member.gateway, member.membership);
        let Ok(row) = members.member(membership) else { return Ok(None) };
        check_key(row.key_hash, (self.hash)(&member.key))?;
        Ok(Some(Change::Remove(membership, self.calendar.unix_ms(now))))
    }

    /// G3, G7: the gateways to reap and the records to purge. What is not committed is found again by the next sweep.
    pub fn sweep(&mut self, now: Tick, state: &ClusterState) -> Vec<Change> {
        self.excuse_standstill(now);
        self.schedule(now, state.members());
        let lapsed = self.leases.iter().filter(|(_, lease)| lease.deadline <= now);
        let reaped =
            lapsed.map(|(membership, lease)| Change::Remove(*membership, self.calendar.unix_ms(lease.heard_at)));
        let until_ms = self.calendar.unix_ms(now).saturating_sub_unsigned(millis(self.settings.retention()));
        let ended = state.held_for_nobody().next().map(|_| Change::EndUnregistered(self.calendar.unix_ms(now)));
        reaped.chain(ended).chain(state.purgeable(until_ms).next().map(|_| Change::Purge(until_ms))).collect()
    }

    /// The registered executors that have had no tunnel for the reconnect grace.
    #[must_use]
    pub fn gone(&self, now: Tick, state: &ClusterState) -> BTreeSet<ExecutorId> {
        let (now_ms, grace) = (self.calendar.unix_ms(now), self.settings.reconnect_grace);
        let departed = state.members().tunnels.iter().filter(|(_, record)| record.holder().is_none());
        let gone = departed.filter(|(_, record)| matches!(record.presence(now_ms, grace), Presence::Gone { .. }));
        gone.map(|(id, _)| *id).filter(|id| state.executor(*id).is_some()).collect()
    }

    /// A sweep that is very late shows that the leader was paused. Gateways heard since its last pause get a full lease.
    /// The others get only the lost time, so that repeated pauses keep no dead gateway for ever.
    fn excuse_standstill(&mut self, now: Tick) {
        let late = now.since(self.next_sweep.unwrap_or(now));
        if late <= self.settings.liveness / 6 {
            return;
        }
        let in_full = now.plus(self.settings.liveness);
        for lease in self.leases.values_mut() {
            let fresh = std::mem::take(&mut lease.fresh);
            lease.deadline = if fresh { lease.deadline.max(in_full) } else { lease.deadline.plus(late) };
        }
    }
}
