//! The leases of the gateways that accept tunnels.
//!
//! Such a gateway renews its lease with each heartbeat, or *beat*. If it is silent for the *liveness* time, its lease
//! ends, and the leader removes it.

use crate::leader::standstill::Pause;
use crate::membership::{Members, MembershipId};
use crate::time::Tick;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::time::Duration;

#[derive(Debug, Clone, Copy, Hash)]
pub(in crate::leader) struct GatewayLease {
    /// When the gateway joined, or when this leader took over if that was later.
    pub since: Tick,
    /// When its last beat came. Until the first, this is `since`.
    pub heard_at: Tick,
    pub deadline: Tick,
}

#[derive(Debug, Clone)]
pub(in crate::leader) struct GatewayLeases {
    liveness: Duration,
    leases: BTreeMap<MembershipId, GatewayLease>,
    /// When the leader last resumed from a pause for which it extended these leases.
    woke: Tick,
}

/// `woke` is not hashed, so that pauses do not multiply the model checker's states in a cluster without gateways.
impl Hash for GatewayLeases {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.leases.hash(state);
    }
}

impl GatewayLeases {
    pub(super) const fn new(liveness: Duration) -> Self {
        Self { liveness, leases: BTreeMap::new(), woke: Tick::ZERO }
    }

    pub fn get(&self, membership: MembershipId) -> Option<&GatewayLease> {
        self.leases.get(&membership)
    }

    /// Starts and drops leases so that they match the gateways of a committed state. A new gateway's lease runs in full
    /// from now.
    pub fn observe(&mut self, now: Tick, members: &Members) {
        self.leases.retain(|membership, _| members.member(*membership).is_ok());
        for (id, row) in members.gateways.iter() {
            let deadline = now.plus(row.liveness.as_duration().max(self.liveness));
            self.leases.entry((*id, row.membership)).or_insert(GatewayLease { since: now, heard_at: now, deadline });
        }
    }

    pub fn renew(&mut self, now: Tick, membership: MembershipId) {
        if let Some(lease) = self.leases.get_mut(&membership) {
            lease.heard_at = now;
            lease.deadline = lease.deadline.max(now.plus(self.liveness));
        }
    }

    /// Extends all leases after a pause of the leader that is longer than a sixth of the liveness time.
    ///
    /// Gateways have their own threshold, because their leases may be shorter than those of executors.
    pub fn excuse(&mut self, pause: Pause) {
        if pause.late <= self.liveness / 6 {
            return;
        }
        for lease in self.leases.values_mut() {
            lease.deadline = pause.extend(lease.deadline, lease.heard_at >= self.woke, self.liveness);
        }
        self.woke = pause.end;
    }

    /// The leases that have ended.
    pub fn ended(&self, now: Tick) -> impl Iterator<Item = (&MembershipId, &GatewayLease)> {
        self.leases.iter().filter(move |(_, lease)| lease.deadline <= now)
    }

    /// The earliest deadline after `now`.
    pub fn next_end(&self, now: Tick) -> Tick {
        self.leases.values().map(|lease| lease.deadline).filter(|deadline| *deadline > now).fold(Tick::NEVER, Tick::min)
    }
}
