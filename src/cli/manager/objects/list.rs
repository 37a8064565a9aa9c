//! `shard-manager objects list`. It reads only the database, unless it is asked for the live objects.

use super::{NamespaceArgs, tell};
use crate::cli::config::ConfigOptions;
use crate::cli::status::when;
use crate::cli::{Exit, Failure, number, show, table};
use crate::operator::list::{self, Listing};
use crate::operator::namespace::{HttpsArgs, Namespace};
use crate::operator::text::{count, line, quoted};
use crate::operator::{kept, usage};
use chrono::{DateTime, Local, NaiveDateTime};
use leasehold_config::typed;
use leasehold_objects_storage::{KeptMessage, limits, problems};
use leasehold_persistence::objects::inspect::{Period, Selection, Summary};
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
    #[command(flatten)]
    changed: PeriodArgs,
    /// The most that are listed
    #[arg(long, default_value = "100", value_parser = number(1_u32, 10_000))]
    limit: u32,
    #[command(flatten)]
    https: HttpsArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

/// Selects objects by the time of their last change.
#[derive(Debug, clap::Args)]
pub(super) struct PeriodArgs {
    /// Only objects that last changed at this time or later, as in 2027-01-31T09:00:00Z. Without a zone it is local time
    #[arg(long, value_name = "TIME", value_parser = time)]
    changed_since: Option<i64>,
    /// Only objects that last changed before this time
    #[arg(long, value_name = "TIME", value_parser = time)]
    changed_before: Option<i64>,
}

impl PeriodArgs {
    pub fn check(self) -> Result<Period, Failure> {
        if self.changed_since.zip(self.changed_before).is_some_and(|(since, before)| since >= before) {
            return Err(Failure::new(Exit::Usage, "--changed-before: it must be later than --changed-since"));
        }
        Ok(Period { since: self.changed_since, before: self.changed_before })
    }
}

#[derive(Debug, thiserror::Error)]
enum BadTime {
    #[error("expected a time such as 2027-01-31T09:00:00Z, or \"2027-01-31 10:00:00\" in local time")]
    Malformed,
    #[error("the clocks changed at this time; add its zone")]
    Ambiguous,
}

/// Parses a time as RFC 3339 has it, or as `psql` or this command prints it. Returns Unix milliseconds.
fn time(text: &str) -> Result<i64, BadTime> {
    let text = typed::trimmed(text).replacen('T', " ", 1);
    if let Ok(time) = DateTime::parse_from_str(&text, "%F %T%.f%#z") {
        return Ok(time.timestamp_millis());
    }

    let local = NaiveDateTime::parse_from_str(&text, "%F %T%.f").map_err(|_| BadTime::Malformed)?;
    let time = local.and_local_timezone(Local).single().ok_or(BadTime::Ambiguous)?;
    Ok(time.timestamp_millis())
}

pub(super) async fn run(args: ListArgs, options: &ConfigOptions) -> Result<(), Failure> {
    let ListArgs { kind, live, kept, prefix, after, changed, limit, https, namespace } = args;
    let changed = changed.check()?;
    if !changed.is_open() && (kind.is_none() || live || kept) {
        let why = "--changed-since and --changed-before select among the stored objects of one kind";
        return Err(Failure::new(Exit::Usage, why));
    }
    if let Some(kind) = &kind {
        limits::check_name("kind", kind).map_err(usage)?;
    }

    let namespace = namespace.open(options).await?;
    let prefix = prefix.unwrap_or_default();
    let after = after.unwrap_or_default();
    let selection = Selection { prefix: &prefix, after: &after, changed, limit };
    let json = namespace.ask.json;

    if kept {
        return kept_messages(&namespace, kind.as_deref(), selection).await;
    }
    if let Some(kind) = kind {
        if live {
            return rooms(&namespace, https, &kind, selection).await;
        }
        let Listing { rows, has_more, report } = list::keys(&namespace, &kind, selection).await?;
        let heads = ["key", "shard", "version", "bytes", "alarm", "changed"];
        let if_empty = if changed.is_open() { NONE_STORED } else { "no object has last changed in that time" };
        show(&report, json, || page(heads, rows.iter().map(cells), has_more, if_empty))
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

fn cells(Summary { key, shard, version, bytes, alarm, changed }: &Summary) -> [String; 6] {
    let time = |at: &Option<i64>| at.map_or_else(|| "-".to_owned(), when);
    [quoted(key), shard.to_string(), version.to_string(), bytes.to_string(), time(alarm), time(changed)]
}
