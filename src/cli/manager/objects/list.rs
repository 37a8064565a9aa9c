//! `shard-manager objects list`. It reads only the database.

use super::namespace::{Namespace, NamespaceArgs, unread};
use super::text::{count, quoted};
use super::usage;
use crate::cli::config::ConfigOptions;
use crate::cli::status::when;
use crate::cli::{Failure, number, show, table};
use leasehold_objects_storage::limits;
use leasehold_persistence::objects::inspect::{KindCount, Selection, Summary};
use serde_json::json;

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct ListArgs {
    /// The kind
    kind: Option<String>,
    /// Only keys, or kinds, that begin with this
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Go on after this key, or kind
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    after: Option<String>,
    /// The most that are listed
    #[arg(long, default_value = "100", value_parser = number(1_u32, 10_000))]
    limit: u32,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

pub(super) async fn run(
    ListArgs { kind, prefix, after, limit, namespace }: ListArgs,
    options: &ConfigOptions,
) -> Result<(), Failure> {
    kind.as_deref().map_or(Ok(()), |kind| limits::check_name("kind", kind)).map_err(usage)?;
    let (namespace, prefix, after) =
        (namespace.open(options).await?, prefix.unwrap_or_default(), after.unwrap_or_default());
    // One more says whether there is a next page.
    let selection = Selection { prefix: &prefix, after: &after, limit: limit + 1 };
    let Namespace { name, inspector, .. } = &namespace;
    match kind {
        Some(kind) => {
            show_keys(&namespace, &kind, inspector.keys(name, &kind, selection).await.map_err(unread)?, limit)
        }
        None => show_kinds(&namespace, inspector.kinds(name, selection).await.map_err(unread)?, limit),
    }
}

/// Cuts `rows` to `limit`. Returns the name of the last, if more follow.
fn cut<T>(rows: &mut Vec<T>, limit: u32, name: impl Fn(&T) -> &String) -> Option<String> {
    let has_more = rows.len() > limit as usize;
    rows.truncate(limit as usize);
    rows.last().filter(|_| has_more).map(name).cloned()
}

fn page<const N: usize>(heads: [&str; N], rows: impl ExactSizeIterator<Item = [String; N]>, has_more: bool) -> String {
    if rows.len() == 0 {
        return "no objects".to_owned();
    }
    let mut shown = table(&heads);
    shown.add_rows(rows);
    shown.to_string() + if has_more { "\nthere are more; give the last of these to --after" } else { "" }
}

fn show_kinds(namespace: &Namespace, mut kinds: Vec<KindCount>, limit: u32) -> Result<(), Failure> {
    let next = cut(&mut kinds, limit, |it| &it.kind);
    let listed = Vec::from_iter(kinds.iter().map(|it| json!({ "kind": it.kind, "objects": it.objects })));
    show(&json!({ "namespace": namespace.name, "kinds": listed, "next": next }), namespace.ask.json, || {
        page(["kind", "objects"], kinds.iter().map(|it| [quoted(&it.kind), count(it.objects)]), next.is_some())
    })
}

fn show_keys(namespace: &Namespace, kind: &str, mut objects: Vec<Summary>, limit: u32) -> Result<(), Failure> {
    let next = cut(&mut objects, limit, |it| &it.key);
    let listed = Vec::from_iter(objects.iter().map(|Summary { key, shard, version, bytes, alarm }| {
        json!({ "key": key, "shard": shard, "version": version, "bytes": bytes, "alarm_ms": alarm })
    }));
    let cells = |Summary { key, shard, version, bytes, alarm }: &Summary| {
        [
            quoted(key),
            shard.to_string(),
            version.to_string(),
            bytes.to_string(),
            alarm.map_or_else(|| "-".to_owned(), when),
        ]
    };
    show(
        &json!({ "namespace": namespace.name, "kind": kind, "objects": listed, "next": next }),
        namespace.ask.json,
        || page(["key", "shard", "version", "bytes", "alarm"], objects.iter().map(cells), next.is_some()),
    )
}
