//! `shard-manager objects list`. It reads only the database.

use super::NamespaceArgs;
use crate::cli::config::ConfigOptions;
use crate::cli::status::when;
use crate::cli::{Failure, number, show, table};
use crate::operator::list::{self, Listing};
use crate::operator::text::{count, quoted};
use crate::operator::usage;
use leasehold_objects_storage::limits;
use leasehold_persistence::objects::inspect::{Selection, Summary};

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

pub(super) async fn run(args: ListArgs, options: &ConfigOptions) -> Result<(), Failure> {
    let ListArgs { kind, prefix, after, limit, namespace } = args;
    if let Some(kind) = &kind {
        limits::check_name("kind", kind).map_err(usage)?;
    }

    let namespace = namespace.open(options).await?;
    let prefix = prefix.unwrap_or_default();
    let after = after.unwrap_or_default();
    let selection = Selection { prefix: &prefix, after: &after, limit };
    let json = namespace.ask.json;

    if let Some(kind) = kind {
        let Listing { rows, has_more, report } = list::keys(&namespace, &kind, selection).await?;
        show(&report, json, || page(["key", "shard", "version", "bytes", "alarm"], rows.iter().map(cells), has_more))
    } else {
        let Listing { rows, has_more, report } = list::kinds(&namespace, selection).await?;
        let rows = rows.iter().map(|it| [quoted(&it.kind), count(it.objects)]);
        show(&report, json, || page(["kind", "objects"], rows, has_more))
    }
}

fn page<const N: usize>(heads: [&str; N], rows: impl ExactSizeIterator<Item = [String; N]>, has_more: bool) -> String {
    if rows.len() == 0 {
        return "no objects".to_owned();
    }
    let mut shown = table(&heads);
    shown.add_rows(rows);
    shown.to_string() + if has_more { "\nthere are more; give the last of these to --after" } else { "" }
}

fn cells(Summary { key, shard, version, bytes, alarm }: &Summary) -> [String; 5] {
    [quoted(key), shard.to_string(), version.to_string(), bytes.to_string(), alarm.map_or_else(|| "-".to_owned(), when)]
}
