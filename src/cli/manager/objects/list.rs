//! `shard-manager objects list`. It reads only the database, unless it is asked for the live objects.

use super::{NamespaceArgs, tell};
use crate::cli::config::ConfigOptions;
use crate::cli::status::when;
use crate::cli::{Exit, Failure, number, show, table};
use crate::operator::list::{self, Listing};
use crate::operator::namespace::{HttpsArgs, Namespace};
use crate::operator::text::{count, line, quoted};
use crate::operator::{kept, usage};
use leasehold_objects_storage::{KeptMessage, limits, problems};
use leasehold_persistence::objects::inspect::{Selection, Summary};
use serde_json::json;
use std::collections::BTreeSet;

/// The most characters of the reason why an executor is left out.
const MAX_REASON: usize = 500;
/// The most characters of a rejection in a table.
const MAX_REJECTION: usize = 100;
const NONE_STORED: &str = "no stored objects; `objects list KIND --live` lists those in memory";

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct ListArgs {
    /// The kind
    kind: Option<String>,
    /// List the live objects that are in memory, with their connections, instead of the stored objects
    #[arg(long, requires = "kind")]
    live: bool,
    /// List the messages and timers that objects have rejected, the oldest first. With it, --after takes an id
    #[arg(long, conflicts_with_all = ["live", "prefix"])]
    kept: bool,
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
    https: HttpsArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

pub(super) async fn run(args: ListArgs, options: &ConfigOptions) -> Result<(), Failure> {
    let ListArgs { kind, live, kept, prefix, after, limit, https, namespace } = args;
    if let Some(kind) = &kind {
        limits::check_name("kind", kind).map_err(usage)?;
    }

    let namespace = namespace.open(options).await?;
    let prefix = prefix.unwrap_or_default();
    let after = after.unwrap_or_default();
    let selection = Selection { prefix: &prefix, after: &after, limit };
    let json = namespace.ask.json;

    if kept {
        return kept_messages(&namespace, kind.as_deref(), selection).await;
    }
    if let Some(kind) = kind {
        if live {
            return rooms(&namespace, https, &kind, selection).await;
        }
        let Listing { rows, has_more, report } = list::keys(&namespace, &kind, selection).await?;
        let heads = ["key", "shard", "version", "bytes", "alarm"];
        show(&report, json, || page(heads, rows.iter().map(cells), has_more, NONE_STORED))
    } else {
        let Listing { rows, has_more, report } = list::kinds(&namespace, selection).await?;
        let rows = rows.iter().map(|it| [quoted(&it.kind), count(it.objects)]);
        show(&report, json, || page(["kind", "objects"], rows, has_more, NONE_STORED))
    }
}

async fn rooms(namespace: &Namespace, https: HttpsArgs, kind: &str, selection: Selection<'_>) -> Result<(), Failure> {
    let (Listing { rows, has_more, report }, unknown) = list::rooms(namespace, https, kind, selection).await?;
    for why in unknown {
        tell(&format!("an executor is left out: {}", line(&why, MAX_REASON)));
    }

    let rows = rows.iter().map(|it| [quoted(&it.key), it.connections.to_string()]);
    show(&report, namespace.ask.json, || page(["key", "connections"], rows, has_more, "no objects are in memory"))
}

async fn kept_messages(namespace: &Namespace, kind: Option<&str>, selection: Selection<'_>) -> Result<(), Failure> {
    let (mut rows, is_cut) = kept::all(namespace).await?;
    if is_cut {
        tell(&format!("only {} kept messages were read; retry or drop some to see the others", rows.len()));
    }

    let if_empty = none_kept(&rows, kind);
    rows.retain(|it| kind.is_none_or(|kind| *it.receiver().kind == *kind));
    if !selection.after.is_empty() {
        let last = rows.iter().position(|it| it.id.to_string() == selection.after);
        rows.drain(..=last.ok_or_else(|| Failure::new(Exit::Usage, "--after: no kept message has this id"))?);
    }
    let next = list::cut(&mut rows, selection.limit, |it| it.id.to_string());

    let messages = Vec::from_iter(rows.iter().map(kept::json));
    let report = json!({ "namespace": namespace.name, "messages": messages, "next": next });
    let heads = ["id", "receiver", "method", "sender", "rejected", "reason"];
    show(&report, namespace.ask.json, || page(heads, rows.iter().map(kept_cells), next.is_some(), &if_empty))
}

/// The text for an empty list. It names the kinds of `all` kept messages, in case `kind` is misspelt.
fn none_kept(all: &[KeptMessage], kind: Option<&str>) -> String {
    match kind {
        Some(kind) if !all.is_empty() => {
            let kinds = BTreeSet::from_iter(all.iter().map(|it| quoted(&it.receiver().kind)));
            format!(
                "no message is kept for {}; kinds that have some: {}",
                quoted(kind),
                Vec::from_iter(kinds).join(", ")
            )
        }
        Some(_) | None => "no message is kept".to_owned(),
    }
}

fn kept_cells(kept: &KeptMessage) -> [String; 6] {
    [
        kept.id.to_string(),
        problems::name(&kept.receiver()).to_string(),
        quoted(&kept.method),
        problems::name(&kept.sender()).to_string(),
        when(kept.rejected_ms),
        line(&format!("{}: {}", kept.code, kept.reason), MAX_REJECTION),
    ]
}

fn page<const N: usize>(
    heads: [&str; N],
    rows: impl ExactSizeIterator<Item = [String; N]>,
    has_more: bool,
    if_empty: &str,
) -> String {
    if rows.len() == 0 {
        return if_empty.to_owned();
    }
    let mut shown = table(&heads);
    shown.add_rows(rows);
    shown.to_string() + if has_more { "\nthere are more; give the last of these to --after" } else { "" }
}

fn cells(Summary { key, shard, version, bytes, alarm }: &Summary) -> [String; 5] {
    [quoted(key), shard.to_string(), version.to_string(), bytes.to_string(), alarm.map_or_else(|| "-".to_owned(), when)]
}
