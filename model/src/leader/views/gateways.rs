//! Gateways and presence in `status` and `explain`.

use super::{View, millis};
use crate::ids::{Address, ExecutorId, GatewayId};
use crate::leader::leases::GatewayLease;
use crate::membership::{GatewayStatus, Members, Presence, PresenceReport};
use crate::report::span;
use crate::status::ClusterStatus;
use std::cmp::Reverse;
use std::collections::BTreeMap;

impl View {
    /// Adds the gateways, the presence of each name, and a trouble for each silent gateway and shared address.
    pub(super) fn add_gateways(&self, status: &mut ClusterStatus) {
        let now = self.now;
        let members = self.state.members();
        let mut held = BTreeMap::<GatewayId, u32>::new();
        for gateway in members.tunnels.iter().filter_map(|(_, record)| record.holder()) {
            *held.entry(gateway).or_default() += 1;
        }

        for (id, row) in members.gateways.iter() {
            let left =
                self.gateway_leases.get((*id, row.membership)).map_or(0, |lease| millis(lease.deadline.since(now)));
            let address = row.address.clone();
            let tunnels = held.get(id).copied().unwrap_or(0);
            if left < millis(self.settings.membership.liveness / 2) {
                let left = span(left);
                status.add_trouble(format!(
                    "gateway {address} is silent and is removed in {left}: check that it runs and reaches the managers"
                ));
            }
            status.gateways.push(GatewayStatus {
                id: *id,
                address,
                tunnels,
                lease_remaining_ms: left,
                leaving: row.leaving,
            });
        }
        for address in self.shared_addresses(members) {
            status
                .add_trouble(format!("several gateways run with tunnels.address {address}: give each its own address"));
        }
        status.gateways.sort_by(|a, b| a.address.cmp(&b.address));

        // Of the lives of one name, report only the most relevant.
        let mut lives: Vec<_> = members.tunnels.iter().collect();
        lives.sort_by_key(|&(id, record)| (&record.name, Reverse((record.relevance(), id))));
        lives.dedup_by_key(|&mut (_, record)| &record.name);
        status.presence.extend(lives.into_iter().map(|(id, record)| PresenceReport {
            name: record.name.clone(),
            executor: Some(*id),
            presence: record.presence(self.gateways.unix_ms(now), self.settings.membership.reconnect_grace),
        }));
    }

    /// The addresses that several running gateways share. A restarted gateway also appears twice for a while. To rule
    /// that out, at least two gateways must have sent a beat after the newest one at that address joined.
    fn shared_addresses<'m>(&self, members: &'m Members) -> Vec<&'m Address> {
        let mut by_address = BTreeMap::<_, Vec<&GatewayLease>>::new();
        for (id, row) in members.gateways.iter().filter(|(_, row)| !row.leaving) {
            by_address.entry(&row.address).or_default().extend(self.gateway_leases.get((*id, row.membership)));
        }
        by_address.retain(|_, leases| {
            let newest = leases.iter().map(|lease| lease.since).max();
            leases.iter().filter(|lease| Some(lease.heard_at) > newest).count() > 1
        });
        by_address.into_keys().collect()
    }

    /// A sentence on the tunnel of a shard's `owner`, if it uses one.
    pub(super) fn explain_tunnel(&self, owner: ExecutorId) -> Option<String> {
        let record = self.state.members().tunnels.get(&owner)?;
        let presence = record.presence(self.gateways.unix_ms(self.now), self.settings.membership.reconnect_grace);
        if presence == Presence::Unknown {
            return None;
        }
        Some(format!("{} is reached through a tunnel: {presence}", record.name))
    }
}
