//! `shard-manager objects table`: checks one of the user's own tables, corrects it, waits for it, or releases it.
//!
//! The command has no code of the service. It learns the table's kind and columns from the *notes* that the owners of
//! shards store, and leaves the computing of rows to them.

mod check;
mod notes;
mod wait;

use super::NamespaceArgs;
use super::walk::WalkArgs;
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, show};
use crate::operator::namespace::{HttpsArgs, Namespace, unread};
use crate::operator::text::quoted;
use leasehold_config::typed;
use leasehold_persistence::objects::tables::TableName;
use leasehold_persistence::objects::{ObjectStore, open};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct TableArgs {
    /// The table, such as public.members
    #[arg(value_name = "TABLE")]
    table: String,
    /// Correct the rows of each object that differs
    #[arg(long)]
    fill: bool,
    /// Remove the rows that have no object
    #[arg(long)]
    remove_orphans: bool,
    /// Only wait until the owners have filled it, for at most this long [default: 30m]; exit code 75 after that
    #[arg(long, value_name = "DURATION", value_parser = typed::duration)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "30m")]
    #[arg(conflicts_with_all = ["fill", "remove_orphans", "after", "concurrency"])]
    wait: Option<Duration>,
    /// Only forget that a namespace uses it, once no release declares it. Its rows stay
    #[arg(long, conflicts_with_all = ["fill", "remove_orphans", "after", "concurrency", "wait"])]
    release: bool,
    #[command(flatten)]
    walk: WalkArgs,
    #[command(flatten)]
    https: HttpsArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

/// A table that the namespace has claimed.
struct Claimed {
    name: TableName,
    namespace: Namespace,
    store: Arc<dyn ObjectStore>,
}

pub(super) async fn run(args: TableArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let TableArgs { table, fill, remove_orphans, wait, release, walk, https, namespace } = args;
    let name = TableName::from(table);
    let namespace = namespace.open(options).await?;
    let store = open(namespace.ask.store()?).await.map_err(unread)?;
    let claimant = claimant(&*store, &name).await?;

    // Any namespace may release a table, since the one that has claimed it may be gone.
    if release {
        store.release_table(&name).await.map_err(unread)?;
        let text = || format!("{name} is released. A release that still writes it will claim it again");
        show(&json!({ "table": name, "namespace": claimant, "released": true }), namespace.ask.json, text)?;
        return Ok(Exit::Fine);
    }

    if claimant != namespace.name {
        let why = format!(
            "{name} serves the namespace {}, and not {}; check --name and --namespace",
            quoted(&claimant),
            quoted(&namespace.name)
        );
        return Err(Failure::new(Exit::BadConfiguration, why));
    }
    namespace.cluster().await?;

    let table = Claimed { name, namespace, store };
    match wait {
        Some(within) => wait::run(&table, within).await,
        None => check::run(&table, check::Repairs { fill, remove_orphans }, walk, https).await,
    }
}

/// The namespace that has claimed the table `name`.
async fn claimant(store: &dyn ObjectStore, name: &TableName) -> Result<String, Failure> {
    let claims = store.claimed_tables().await.map_err(unread)?;
    if let Some((_, namespace)) = claims.iter().find(|(table, _)| table == name) {
        return Ok(namespace.clone());
    }

    let known = Vec::from_iter(claims.iter().map(|(table, _)| quoted(&table.to_string()))).join(", ");
    let known = if known.is_empty() { "none is in use".to_owned() } else { format!("the tables in use are {known}") };
    let why = format!(
        "no service uses the table {}; {known}. `shard-manager status` names a declared table that cannot be used",
        quoted(&name.to_string())
    );
    Err(Failure::new(Exit::Usage, why))
}
