//! Lists kinds and objects by pages. It reads only the database.

use super::namespace::{Namespace, unread};
use crate::cli::Failure;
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
    let next = cut(&mut rows, selection.limit, |it| &it.kind);
    let listed = Vec::from_iter(rows.iter().map(|it| json!({ "kind": it.kind, "objects": it.objects })));
    let report = json!({ "namespace": namespace.name, "kinds": listed, "next": next });
    Ok(Listing { rows, has_more: next.is_some(), report })
}

pub async fn keys(namespace: &Namespace, kind: &str, selection: Selection<'_>) -> Result<Listing<Summary>, Failure> {
    let mut rows = namespace.inspector.keys(&namespace.name, kind, one_more(selection)).await.map_err(unread)?;
    let next = cut(&mut rows, selection.limit, |it| &it.key);
    let listed = Vec::from_iter(rows.iter().map(|Summary { key, shard, version, bytes, alarm }| {
        json!({ "key": key, "shard": shard, "version": version, "bytes": bytes, "alarm_ms": alarm })
    }));
    let report = json!({ "namespace": namespace.name, "kind": kind, "objects": listed, "next": next });
    Ok(Listing { rows, has_more: next.is_some(), report })
}

/// Asks for one row more than the page holds. That row shows whether there is a next page.
const fn one_more(selection: Selection<'_>) -> Selection<'_> {
    Selection { limit: selection.limit + 1, ..selection }
}

/// Cuts `rows` to `limit`. Returns the name of the last, if more follow.
fn cut<T>(rows: &mut Vec<T>, limit: u32, name: impl Fn(&T) -> &String) -> Option<String> {
    let has_more = rows.len() > limit as usize;
    rows.truncate(limit as usize);
    if has_more { rows.last().map(name).cloned() } else { None }
}
