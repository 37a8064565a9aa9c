//! `shard-manager objects list`. It reads only the database, unless it is asked for the live objects.

use super::{NamespaceArgs, tell};
use crate::cli::config::ConfigOptions;
use crate::cli::status::when;
use crate::cli::{Failure, number, show, table};
use crate::operator::list::{self, Listing};
use crate::operator::namespace::{HttpsArgs, Namespace};
use crate::operator::text::{count, line, quoted};
use crate::operator::usage;
use leasehold_objects_storage::limits;
use leasehold_persistence::objects::inspect::{Selection, Summary};

/// The most characters of the reason why an executor is left out.
const MAX_REASON: usize = 500;
const NONE_STORED: &str = "no stored objects; `objects list KIND --live` lists those in memory";

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct ListArgs {
    /// The kind
    kind: Option<String>,
    /// List the live objects that are in memory, with their connections, instead of the stored objects
    #[arg(long, requires = "kind")]
    live: bool,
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
    let ListArgs { kind, live, prefix, after, limit, https, namespace } = args;
    if let Some(kind) = &kind {
        limits::check_name("kind", kind).map_err(usage)?;
    }

    let namespace = namespace.open(options).await?;
    let prefix = prefix.unwrap_or_default();
    let after = after.unwrap_or_default();
    let selection = Selection { prefix: &prefix, after: &after, limit };
    let json = namespace.ask.json;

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
