//! `shard-manager objects accept-database`: gives a database the cluster's mark, so that executors serve from it.

use crate::cli::config::ConfigOptions;
use crate::cli::manager::Ask;
use crate::cli::{Exit, Failure, show};
use crate::operator::namespace::unread;
use crate::operator::text::quoted;
use leasehold_model::status::Detail;
use leasehold_persistence::objects::database_mark::IfMarked;
use leasehold_persistence::objects::open;
use leasehold_rpc::manager::Manager;
use serde_json::json;

#[derive(Debug, clap::Args)]
pub(in crate::cli::manager) struct AcceptArgs {
    /// The namespace of the objects, if the service sets one [default: the cluster's name]
    #[arg(long)]
    namespace: Option<String>,
    #[command(flatten)]
    ask: Ask,
}

pub(super) async fn run(args: AcceptArgs, options: &ConfigOptions) -> Result<(), Failure> {
    let ask = args.ask.find(options).await?;
    let url = ask.store()?;
    let status = ask.answer(ask.manager().status(Detail::Brief)).await?;
    ask.check_cluster(&status)?;

    let cluster = &status.cluster;
    let namespace = args.namespace.unwrap_or_else(|| cluster.to_string());
    let report = |is_changed: bool, text: String| {
        show(&json!({ "namespace": namespace, "changed": is_changed }), ask.json, || text)
    };
    let Some(mark) = ask.answer(ask.manager().agree_on_database(None)).await? else {
        return report(false, format!("{cluster} remembers no database of objects, so it takes the first one"));
    };

    let store = open(url).await.map_err(unread)?;
    let serves = format!("{cluster} serves the namespace {} from this database", quoted(&namespace));
    if store.database_mark(&namespace).await.map_err(unread)? == Some(mark) {
        return report(false, format!("{serves} already"));
    }

    if let Some(owner) = status.executors.iter().find(|executor| executor.owned > 0) {
        let why = format!(
            "{} still has shards, so it serves from the database that {cluster} knows. Accepting another one would split \
             the objects between the two; to change the database, stop such executors first. If the objects were \
             just lost, try again in a few seconds",
            owner.name
        );
        return Err(Failure::new(Exit::Failed, why));
    }

    // Running executors have registered the namespace only at their start, and the other commands need that.
    store.register(&namespace, status.shard_count.get()).await.map_err(unread)?;
    store.store_database_mark(&namespace, mark, IfMarked::Replace).await.map_err(unread)?;
    report(true, format!("{serves} from now on"))
}
