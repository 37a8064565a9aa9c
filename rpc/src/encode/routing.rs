//! Encodes the messages of `WatchRoutingTable`.

use super::membership::{gateway, millis, record, routing};
use super::{cluster, owner};
use crate::wire;
use leasehold_model::ExecutorId;
use leasehold_model::message::Route;
use leasehold_model::routing::{Difference, Failure, ShardRoute, Update};
use prost::Message;
use std::collections::BTreeMap;

/// Encodes an update. `members` says whether it includes the gateways, the tunnels and the parked shards.
pub(crate) fn update(update: &Update, members: bool) -> wire::WatchRoutingTableResponse {
    let mut message = wire::WatchRoutingTableResponse::default();
    match update {
        Update::Table(whole) => {
            let table = if members { routing(whole) } else { cluster::routing_table(&whole.table) };
            message.table = table.unwrap_or_default().encode_to_vec().into();
        }
        Update::Difference(changed) => message.difference = difference(changed, members).encode_to_vec().into(),
        Update::Failures(failures) => message.failures = failures.iter().map(failure).collect(),
    }
    message
}

fn failure(failure: &Failure) -> wire::ExecutorFailure {
    wire::ExecutorFailure { executor_id: failure.executor.as_bytes().to_vec(), revision: failure.revision.0 }
}

pub(crate) fn difference(difference: &Difference, members: bool) -> wire::RoutingDifference {
    // A route names its executor by an index into `holders`, which lists each id once.
    let mut holders = Vec::new();
    let mut indexes = BTreeMap::new();
    let mut index = |id: ExecutorId| {
        *indexes.entry(id).or_insert_with(|| {
            holders.push(id.as_bytes().to_vec());
            u32::try_from(holders.len() - 1).unwrap_or(u32::MAX)
        })
    };
    let indexed = difference.routes.values().map(|route| match *route {
        ShardRoute::Unassigned => Route::Unassigned,
        ShardRoute::Owned(id, epoch) => Route::Owned(index(id), epoch),
        ShardRoute::Releasing(id) => Route::Releasing(index(id)),
    });
    let (routes, epochs) = indexed.map(|route| cluster::route(&route)).unzip();

    let mut message = wire::RoutingDifference {
        base_revision: difference.base.0,
        revision: difference.revision.0,
        owners: difference.owners.values().flatten().map(owner).collect(),
        removed_owners: removed(&difference.owners).map(|id| id.as_bytes().to_vec()).collect(),
        shards: difference.routes.keys().map(|shard| shard.0).collect(),
        holders,
        routes,
        epochs,
        ..Default::default()
    };

    if members {
        message.parked = difference.parked.as_deref().map(super::placement::shards);
        message.members = Some(wire::Members {
            gateways: present(&difference.gateways).map(|(id, it)| gateway(id, it)).collect(),
            tunnels: present(&difference.tunnels).map(|(id, it)| record(id, it)).collect(),
            reconnect_grace_ms: millis(difference.reconnect_grace),
            sent_at_ms: difference.sent_at_ms,
        });
        message.removed_gateways = removed(&difference.gateways).map(|id| id.as_bytes().to_vec()).collect();
        message.removed_tunnels = removed(&difference.tunnels).map(|id| id.as_bytes().to_vec()).collect();
    }
    message
}

fn present<K, V>(changes: &BTreeMap<K, Option<V>>) -> impl Iterator<Item = (&K, &V)> {
    changes.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)))
}

fn removed<K, V>(changes: &BTreeMap<K, Option<V>>) -> impl Iterator<Item = &K> {
    changes.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key)
}
