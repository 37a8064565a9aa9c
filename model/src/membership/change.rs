//! The changes to the stored members.

use super::{Gateway, Members, Notice, SecretHash, TunnelRecord, TunnelState};
use crate::command::Outcome;
use crate::error::Refusal;
use crate::ids::{ExecutorId, GatewayId, Revision, TunnelNumber};
use crate::records::{DamagedRecord, Table};
use crate::refusal::Credential;
use crate::state::ClusterState;
use crate::time::Ttl;
use std::collections::BTreeMap;

/// The most gateways that are members at a time.
pub const MAX_GATEWAYS: usize = 1024;

/// One membership of one gateway: its id, and the revision at which it joined.
pub type MembershipId = (GatewayId, Revision);

/// A change to the stored members. Each is checked against the state that it is applied to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Change {
    /// Adds a gateway. The revision of the write replaces the row's `membership`.
    Join(GatewayId, Gateway),
    /// Stores the hash of a registered executor's tunnel secret, unless one is stored.
    AwaitTunnel {
        /// Whose.
        executor: ExecutorId,
        /// Hash of the lease key that it presented.
        key_hash: SecretHash,
        /// Hash of its tunnel secret.
        secret_hash: SecretHash,
    },
    /// Stores what a beat brought.
    Beat {
        /// Whose beat.
        from: MembershipId,
        /// Whether it is stopping.
        leaving: bool,
        /// The liveness that it is given.
        liveness: Ttl,
        /// Its openings and clean-ups.
        notices: Vec<Notice<SecretHash>>,
        /// The date of the departures, in Unix milliseconds.
        at_ms: i64,
    },
    /// Ends a membership. Its tunnels have departed at the given time, in Unix milliseconds.
    Remove(MembershipId, i64),
    /// Ends the tunnels of unregistered executors at the given time, in Unix milliseconds. The leader cannot wait for
    /// the gateways' clean-ups of these tunnels. If the store was restored from a backup, it may have lost clean-ups
    /// that the gateways will not send again.
    EndUnregistered(i64),
    /// Deletes the tunnel records of unregistered executors. A record stays if its tunnel is still held, or departed
    /// after the given time, in Unix milliseconds.
    Purge(i64),
}

impl ClusterState {
    /// The gateways and the tunnel records.
    #[must_use]
    pub const fn members(&self) -> &Members {
        &self.records.members
    }

    /// Whether `id` is reached through a tunnel, and no member holds one.
    #[must_use]
    pub fn lacks_tunnel(&self, id: ExecutorId) -> bool {
        self.members().tunnels.get(&id).is_some_and(|record| record.holder().is_none())
    }

    /// The tunnels that a gateway holds for an executor that is not registered. [`Change::EndUnregistered`] ends them.
    pub(crate) fn held_for_nobody(&self) -> impl Iterator<Item = (&ExecutorId, &TunnelRecord)> {
        self.members().tunnels.iter().filter(|(id, record)| record.holder().is_some() && self.executor(**id).is_none())
    }

    /// The records that [`Change::Purge`] deletes. A registered executor's record stays, because its next tunnel is
    /// checked against the record's secret hash and tunnel number.
    pub(crate) fn purgeable(&self, until_ms: i64) -> impl Iterator<Item = ExecutorId> {
        let is_old = move |record: &TunnelRecord| {
            record.holder().is_none() && record.departed_at_ms().is_none_or(|at| at <= until_ms)
        };
        self.members()
            .tunnels
            .iter()
            .filter(move |(id, record)| is_old(record) && self.executor(**id).is_none())
            .map(|(id, _)| *id)
    }

    /// Applies `change` as part of the write of `revision`.
    pub(crate) fn change_members(&mut self, change: &Change, revision: Revision) -> Result<Outcome, Refusal> {
        let members = &mut self.records.members;
        let changed = match change {
            Change::Join(id, row) => members.join(*id, Gateway { membership: revision, ..row.clone() })?,
            Change::AwaitTunnel { executor, key_hash, secret_hash } => {
                let row = self.executors.get(*executor).ok_or(Refusal::UnknownExecutor)?;
                check_key(row.key_hash, *key_hash)?;
                let record = TunnelRecord {
                    name: row.name.clone(),
                    secret_hash: *secret_hash,
                    number: TunnelNumber(0),
                    state: TunnelState::Awaited,
                    address: None,
                };
                if members.tunnels.contains_key(executor) { false } else { members.tunnels.insert(*executor, record) }
            }
            Change::Beat { from, leaving, liveness, notices, at_ms } => {
                let (gateway, _) = *from;
                let mut row = members.member(*from)?.clone();
                row.leaving |= leaving;
                row.liveness = row.liveness.max(*liveness);
                let mut changed = false;
                for notice in notices {
                    changed |= members.apply_notice(notice, gateway, &row, *at_ms);
                }
                changed |= members.gateways.insert(gateway, row);
                changed
            }
            Change::Remove(membership, since_ms) => members.remove(*membership, *since_ms),
            Change::EndUnregistered(at_ms) => {
                let ended: Vec<_> =
                    self.held_for_nobody().map(|(id, it)| (*id, it.cleared(it.number, *at_ms, true))).collect();
                let changed = !ended.is_empty();
                for (id, record) in ended {
                    self.records.members.tunnels.insert(id, record);
                }
                changed
            }
            Change::Purge(until_ms) => {
                let old: Vec<_> = self.purgeable(*until_ms).collect();
                for id in &old {
                    self.records.members.tunnels.remove(id);
                }
                !old.is_empty()
            }
        };
        Ok(if changed { Outcome::Changed } else { Outcome::Unchanged })
    }
}

pub(crate) fn check_key(stored: SecretHash, presented: SecretHash) -> Result<(), Refusal> {
    if stored == presented { Ok(()) } else { Err(Refusal::BadCredential(Credential::LeaseKey)) }
}

impl Members {
    /// Takes both tables out of the stored records.
    pub(crate) fn load(stored: &mut BTreeMap<String, String>) -> Result<Self, DamagedRecord> {
        let members = Self { gateways: Table::load(stored)?, tunnels: Table::load(stored)? };
        for (id, record) in members.tunnels.iter() {
            if let Some(gateway) = record.holder()
                && !members.gateways.contains_key(&gateway)
            {
                return Err(DamagedRecord::at::<TunnelRecord>(id, format!("its gateway {gateway} is not a member")));
            }
        }
        Ok(members)
    }

    /// The gateway's row, if `membership` is its current one.
    pub(crate) fn member(&self, membership: MembershipId) -> Result<&Gateway, Refusal> {
        let (id, joined) = membership;
        self.gateways.get(&id).filter(|row| row.membership == joined).ok_or(Refusal::UnknownExecutor)
    }

    /// The record that `notice` is about, if the notice has the right tunnel secret.
    pub(crate) fn record_for(&self, notice: &Notice<SecretHash>) -> Option<&TunnelRecord> {
        self.tunnels.get(&notice.executor).filter(|record| record.secret_hash == notice.secret)
    }

    fn join(&mut self, id: GatewayId, row: Gateway) -> Result<bool, Refusal> {
        if let Some(known) = self.gateways.get(&id) {
            check_key(known.key_hash, row.key_hash)?;
            return Ok(false);
        }
        if self.gateways.len() >= MAX_GATEWAYS {
            let limit = MAX_GATEWAYS as u64;
            return Err(Refusal::Overloaded { resource: "gateways".to_owned(), used: limit, limit });
        }
        Ok(self.gateways.insert(id, row))
    }

    /// Applies a notice from the gateway `id`, unless it is outdated or has the wrong secret. Returns whether a record
    /// changed.
    fn apply_notice(&mut self, notice: &Notice<SecretHash>, id: GatewayId, gateway: &Gateway, at_ms: i64) -> bool {
        let number = notice.number;
        let record = match self.record_for(notice) {
            Some(record) if notice.ended && record.accepts_clean_up(number) => record.cleared(number, at_ms, true),
            Some(record) if !notice.ended && record.accepts_opening(number) => TunnelRecord {
                number,
                state: TunnelState::Held(id),
                address: Some(gateway.address.clone()),
                ..record.clone()
            },
            Some(_) | None => return false,
        };
        self.tunnels.insert(notice.executor, record)
    }

    /// Removes a gateway, and marks its tunnels as departed in the same write.
    fn remove(&mut self, membership: MembershipId, since_ms: i64) -> bool {
        if self.member(membership).is_err() {
            return false;
        }

        let (gateway, _) = membership;
        self.gateways.remove(&gateway);
        for (id, record) in self.tunnels.clone().iter().filter(|(_, record)| record.holder() == Some(gateway)) {
            self.tunnels.insert(*id, record.cleared(record.number, since_ms, false));
        }
        true
    }
}
