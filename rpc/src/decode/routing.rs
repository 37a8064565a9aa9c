//! The messages of `WatchRoutingTable`.

use super::membership::{gateway, gateway_id, record, routing};
use super::status::list;
use super::{Decoded, Path, any_shard, at_most, cluster, executor_id, owner};
use crate::bounds::MAX_LIST;
use crate::wire;
use leasehold_model::message::Route;
use leasehold_model::routing::{Difference, Failure, ShardRoute, Update};
use leasehold_model::{ExecutorId, InvalidValue, Revision, ShardId};
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;

/// A table, a difference or failures.
pub(crate) fn update(wire: wire::WatchRoutingTableResponse) -> Decoded<Update> {
    match (wire.table.is_empty(), wire.difference.is_empty()) {
        (false, true) => routing(Some(embedded("table", &wire.table)?)).map(Update::Table),
        (true, false) => {
            difference(embedded("difference", &wire.difference)?).within("difference").map(Update::Difference)
        }
        (true, true) if !wire.failures.is_empty() => list("failures", wire.failures, failure).map(Update::Failures),
        (true, true) => Err(InvalidValue::new("table", "absent", "a table or a difference")),
        (false, false) => Err(InvalidValue::new("difference", "present", "none beside a table")),
    }
}

fn failure(wire: wire::ExecutorFailure) -> Decoded<Failure> {
    Ok(Failure { executor: executor_id(&wire.executor_id)?, revision: Revision::new(wire.revision)? })
}

fn embedded<M: Message + Default>(field: &str, bytes: &[u8]) -> Decoded<M> {
    M::decode(bytes).map_err(|error| InvalidValue::new(field, error, "a protobuf message"))
}

pub(crate) fn difference(mut wire: wire::RoutingDifference) -> Decoded<Difference> {
    let (base, revision) = (Revision::new(wire.base_revision).called("base_revision")?, Revision::new(wire.revision)?);
    if revision <= base {
        return Err(InvalidValue::new("revision", revision.0, format!("more than base_revision, {}", base.0)));
    }
    let holders = list("holders", std::mem::take(&mut wire.holders), |id| executor_id(&id))?;
    let routes = routes(&wire, &holders)?;
    let members = wire.members.unwrap_or_default();
    let keyed_owner = |wire| owner(wire).map(|owner| (owner.executor, owner));
    Ok(Difference {
        base,
        revision,
        owners: changes(("owners", wire.owners, keyed_owner), ("removed_owners", &wire.removed_owners, executor_id))?,
        routes,
        parked: wire.parked.map(|it| super::placement::shards("parked", it.shards)).transpose()?.map(Into::into),
        gateways: changes(
            ("members.gateways", members.gateways, gateway),
            ("removed_gateways", &wire.removed_gateways, gateway_id),
        )?,
        tunnels: changes(
            ("members.tunnels", members.tunnels, record),
            ("removed_tunnels", &wire.removed_tunnels, executor_id),
        )?,
        reconnect_grace: Duration::from_millis(members.reconnect_grace_ms),
        sent_at_ms: members.sent_at_ms,
    })
}

fn routes(wire: &wire::RoutingDifference, holders: &[ExecutorId]) -> Decoded<BTreeMap<ShardId, ShardRoute>> {
    let count = wire.shards.len();
    at_most("shards", count, MAX_LIST)?;
    for (field, found) in [("routes", wire.routes.len()), ("epochs", wire.epochs.len())] {
        if found != count {
            return Err(InvalidValue::new(field, format!("{found} entries"), format!("{count}, one per shard")));
        }
    }
    let entry = |at: usize| {
        // `cluster::route` checks the index.
        let route = match cluster::route(wire.routes[at], wire.epochs[at], holders.len())? {
            Route::Unassigned => ShardRoute::Unassigned,
            Route::Owned(holder, epoch) => ShardRoute::Owned(holders[holder as usize], epoch),
            Route::Releasing(holder) => ShardRoute::Releasing(holders[holder as usize]),
        };
        Decoded::Ok((any_shard(wire.shards[at])?, route))
    };
    (0..count).map(|at| entry(at).map_err(|invalid| invalid.within(&format!("routes[{at}]")))).collect()
}

/// Joins the entries that are put and the keys that are removed. Each comes with its field's name and its decoder. The size
/// of the message bounds both.
fn changes<W, K: Ord, V>(
    (put_field, put, entry): (&str, Vec<W>, impl Fn(W) -> Decoded<(K, V)>),
    (removed_field, removed, key): (&str, &[Vec<u8>], impl Fn(&[u8]) -> Decoded<K>),
) -> Decoded<BTreeMap<K, Option<V>>> {
    let mut changes = BTreeMap::new();
    for (at, wire) in removed.iter().enumerate() {
        changes.insert(key(wire).map_err(|invalid| invalid.within(&format!("{removed_field}[{at}]")))?, None);
    }
    for (at, wire) in put.into_iter().enumerate() {
        let (key, value) = entry(wire).map_err(|invalid| invalid.within(&format!("{put_field}[{at}]")))?;
        changes.insert(key, Some(value));
    }
    Ok(changes)
}
