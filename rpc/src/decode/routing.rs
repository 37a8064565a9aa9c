//! Decodes the messages of `WatchRoutingTable`.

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

/// One item of the stream: a whole table, a difference from the last one, or a list of failed executors.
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

/// Decodes a message that is nested as bytes.
fn embedded<M: Message + Default>(field: &str, bytes: &[u8]) -> Decoded<M> {
    M::decode(bytes).map_err(|error| InvalidValue::new(field, error, "a protobuf message"))
}

pub(crate) fn difference(mut wire: wire::RoutingDifference) -> Decoded<Difference> {
    let base = Revision::new(wire.base_revision).called("base_revision")?;
    let revision = Revision::new(wire.revision)?;
    if revision <= base {
        return Err(InvalidValue::new("revision", revision.0, format!("more than base_revision, {}", base.0)));
    }

    // A route names its executor by an index into `holders`.
    let holders = list("holders", std::mem::take(&mut wire.holders), |id| executor_id(&id))?;
    let routes = routes(&wire, &holders)?;
    let members = wire.members.unwrap_or_default();

    let keyed_owner = |wire| owner(wire).map(|owner| (owner.executor, owner));
    let mut owners = removals("removed_owners", &wire.removed_owners, executor_id)?;
    add_entries(&mut owners, "owners", wire.owners, keyed_owner)?;

    let parked = wire.parked.map(|it| super::placement::shards("parked", it.shards)).transpose()?;

    let mut gateways = removals("removed_gateways", &wire.removed_gateways, gateway_id)?;
    add_entries(&mut gateways, "members.gateways", members.gateways, gateway)?;

    let mut tunnels = removals("removed_tunnels", &wire.removed_tunnels, executor_id)?;
    add_entries(&mut tunnels, "members.tunnels", members.tunnels, record)?;

    Ok(Difference {
        base,
        revision,
        owners,
        routes,
        parked: parked.map(Into::into),
        gateways,
        tunnels,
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
        // `cluster::route` checks that the index is within `holders`.
        let route = match cluster::route(wire.routes[at], wire.epochs[at], holders.len())? {
            Route::Unassigned => ShardRoute::Unassigned,
            Route::Owned(holder, epoch) => ShardRoute::Owned(holders[holder as usize], epoch),
            Route::Releasing(holder) => ShardRoute::Releasing(holders[holder as usize]),
        };
        Decoded::Ok((any_shard(wire.shards[at])?, route))
    };
    (0..count).map(|at| entry(at).map_err(|invalid| invalid.within(&format!("routes[{at}]")))).collect()
}

/// Decodes the keys that a difference removes from a map, each as a change to `None`. The message's
/// size bounds their number.
fn removals<K: Ord, V>(
    field: &str,
    keys: &[Vec<u8>],
    decode: impl Fn(&[u8]) -> Decoded<K>,
) -> Decoded<BTreeMap<K, Option<V>>> {
    let mut changes = BTreeMap::new();
    for (at, wire) in keys.iter().enumerate() {
        let key = decode(wire).map_err(|invalid| invalid.within(&format!("{field}[{at}]")))?;
        changes.insert(key, None);
    }
    Ok(changes)
}

/// Decodes the entries that a difference adds or replaces, and puts them into `changes`.
fn add_entries<W, K: Ord, V>(
    changes: &mut BTreeMap<K, Option<V>>,
    field: &str,
    entries: Vec<W>,
    decode: impl Fn(W) -> Decoded<(K, V)>,
) -> Decoded<()> {
    for (at, wire) in entries.into_iter().enumerate() {
        let (key, value) = decode(wire).map_err(|invalid| invalid.within(&format!("{field}[{at}]")))?;
        changes.insert(key, Some(value));
    }
    Ok(())
}
