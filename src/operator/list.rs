//! Lists kinds and objects by pages. The stored ones come from the database, and the live ones from their owners.

use super::namespace::{HttpsArgs, Namespace, unread};
use crate::cli::Failure;
use leasehold_objects_calls::{Room, RoomSelection};
use leasehold_objects_storage::Error as CallError;
use leasehold_persistence::objects::inspect::{KindCount, Selection, Summary};
use serde_json::{Value, json};

/// One page of a list.
pub struct Listing<T> {
    pub rows: Vec<T>,
    pub has_more: bool,
    /// The same page as JSON, for programs.
    pub report: Value,
}

pub async fn kinds(namespace: &Namespace, selection: Selection<'_>) -> Result<Listing<KindCount>, Failure> {
    let mut rows = namespace.inspector.kinds(&namespace.name, one_more(selection)).await.map_err(unread)?;
    let next = cut(&mut rows, selection.limit, |it| it.kind.clone());
    let listed = Vec::from_iter(rows.iter().map(|it| json!({ "kind": it.kind, "objects": it.objects })));
    let report = json!({ "namespace": namespace.name, "kinds": listed, "next": next });
    Ok(Listing { rows, has_more: next.is_some(), report })
}

pub async fn keys(namespace: &Namespace, kind: &str, selection: Selection<'_>) -> Result<Listing<Summary>, Failure> {
    let mut rows = namespace.inspector.keys(&namespace.name, kind, one_more(selection)).await.map_err(unread)?;
    let next = cut(&mut rows, selection.limit, |it| it.key.to_string());
    let listed = Vec::from_iter(rows.iter().map(|Summary { key, shard, version, bytes, alarm, changed }| {
        json!({ "key": key, "shard": shard, "version": version, "bytes": bytes, "alarm_ms": alarm, "changed_ms": changed })
    }));
    let report = json!({ "namespace": namespace.name, "kind": kind, "objects": listed, "next": next });
    Ok(Listing { rows, has_more: next.is_some(), report })
}

/// Lists the live objects of `kind` that are in memory, whether or not they have stored anything. Also returns the
/// reason for each executor that is left out.
pub async fn rooms(
    namespace: &Namespace,
    https: HttpsArgs,
    kind: &str,
    selection: Selection<'_>,
) -> Result<(Listing<Room>, Vec<String>), Failure> {
    let Selection { prefix, after, limit, .. } = one_more(selection);
    let wanted = RoomSelection { kind: kind.into(), prefix: prefix.into(), after: after.into(), limit };
    let (owners, table) = namespace.ask_all_owners(https).await?;

    let mut rows = Vec::new();
    let mut unknown = Vec::new();
    for answer in owners.rooms(&table, wanted, namespace.ask.timeout).await.into_values() {
        match answer {
            Ok(rooms) => rows.extend(rooms),
            Err(error) => unknown.push(why_left_out(&error)),
        }
    }

    // While a shard moves, two executors may have one key. The one with its connections is kept.
    rows.sort_by(|one, other| one.key.cmp(&other.key).then(other.connections.cmp(&one.connections)));
    rows.dedup_by(|later, first| later.key == first.key);

    let next = cut(&mut rows, selection.limit, |it| it.key.to_string());
    let listed = Vec::from_iter(rows.iter().map(|it| json!({ "key": it.key, "connections": it.connections })));
    let report =
        json!({ "namespace": namespace.name, "kind": kind, "objects": listed, "next": next, "unknown": unknown });
    Ok((Listing { rows, has_more: next.is_some(), report }, unknown))
}

/// Says why an executor is missing from what all executors were asked.
pub fn why_left_out(error: &CallError) -> String {
    if matches!(error, CallError::UnknownMethod(_)) {
        return "its release does not report them".to_owned();
    }
    error.to_string()
}

/// Asks for one row more than the page holds. That row shows whether there is a next page.
const fn one_more(selection: Selection<'_>) -> Selection<'_> {
    Selection { limit: selection.limit + 1, ..selection }
}

/// Cuts `rows` to `limit`. Returns the name of the last, if more follow.
pub fn cut<T>(rows: &mut Vec<T>, limit: u32, name: impl Fn(&T) -> String) -> Option<String> {
    let has_more = rows.len() > limit as usize;
    rows.truncate(limit as usize);
    if has_more { rows.last().map(name) } else { None }
}
