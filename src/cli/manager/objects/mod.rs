//! `shard-manager objects`: the arguments and the output of its commands. The work itself is in [`crate::operator`],
//! which the page uses too.

mod accept;
mod distribute;
mod drop;
mod list;
mod migrate;
mod retry;
mod rollout;
mod secret;
mod show;
mod table;
mod transfer;
mod walk;

use super::Ask;
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, number, say};
use crate::operator::change::{Change, Changed};
use crate::operator::namespace::{HttpsArgs, Namespace};
use crate::operator::object_id;
use leasehold_objects_calls::Operation;
use leasehold_objects_storage::ObjectId;
use leasehold_persistence::objects::postgres_script;
use std::io::{self, Write};

/// Where the objects are.
#[derive(Debug, clap::Args)]
struct NamespaceArgs {
    /// The namespace of the objects [default: --name, or the only one in the database, or the cluster's name]
    #[arg(long)]
    namespace: Option<String>,
    #[command(flatten)]
    ask: Ask,
}

impl NamespaceArgs {
    async fn open(self, options: &ConfigOptions) -> Result<Namespace, Failure> {
        Namespace::open(self.ask.find(options).await?, self.namespace).await
    }
}

/// One object, and where it is.
#[derive(Debug, clap::Args)]
pub(super) struct ObjectArgs {
    /// The object's kind
    kind: String,
    /// The object's key
    key: String,
    #[command(flatten)]
    https: HttpsArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

impl ObjectArgs {
    fn id(&self) -> Result<ObjectId, Failure> {
        object_id(&self.kind, &self.key)
    }
}

/// Carries out a change whose arguments have been checked, and prints its outcome.
async fn apply(change: &Change, namespace: &Namespace, https: HttpsArgs) -> Result<Exit, Failure> {
    let Changed { is_done, report, text } = change.apply(namespace, https).await?;
    crate::cli::show(&report, namespace.ask.json, || text)?;
    Ok(if is_done { Exit::Fine } else { Exit::Failed })
}

/// Shows progress. A closed standard error must not end the work.
fn tell(text: &str) {
    drop(writeln!(io::stderr(), "{text}"));
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum ObjectsCommand {
    /// List the objects of a kind; without one, the kinds with their counts; with --kept, the rejected messages
    List(list::ListArgs),
    /// Show an object's state, alarm, entries, timers, messages, tasks, owner and running turn; exit code 1 if there is nothing
    Show {
        #[command(flatten)]
        object: ObjectArgs,
        /// The most entries of each log and map, timers, messages and tasks
        #[arg(long, default_value = "10", value_parser = number(1_u32, 1000))]
        limit: u32,
    },
    /// Delete an object with its alarm, entries, timers, tasks, stored results and kept messages. Messages that it has sent still arrive
    Delete(ObjectArgs),
    /// Remove an object's alarm, a message or timer that it has sent or rejected, or tasks, without running them
    Drop(drop::DropArgs),
    /// Run stopped, held, failing or rejected work again now: that of one object, or all of a method or a task
    Retry(retry::RetryArgs),
    /// Store each object's state as the running code reads it, or run a method on each; exit code 1 if that fails for any
    Migrate(migrate::MigrateArgs),
    /// Write whole objects as JSON lines, each as it was at one moment
    Export(transfer::export::ExportArgs),
    /// Store the objects in a file of JSON lines, through their owners; exit code 1 if any is skipped or refused
    Import(transfer::import::ImportArgs),
    /// Take objects back to what they are in a copy of the database. It first shows what would change, and asks
    Restore(transfer::restore::RestoreArgs),
    /// Check one of your own tables against its objects, correct it, or wait until it is filled; exit code 1 if it differs
    Table(table::TableArgs),
    /// Let the cluster serve from a database that is empty, or has another cluster's objects. It copies no data
    AcceptDatabase(accept::AcceptArgs),
    /// Divide all objects of a database into partitions on Citus, while the service is stopped. It can be resumed, but not undone
    Distribute(distribute::DistributeArgs),
    /// Print the SQL that adds to PostgreSQL the tables and columns that are made at first use, for a service that may not create them
    Schema,
    /// Print the secret with which methods are called, for a worker's secret_file. It is made if there is none
    Secret(secret::SecretArgs),
}

pub(super) async fn run(command: ObjectsCommand, options: &ConfigOptions) -> Result<Exit, Failure> {
    match command {
        ObjectsCommand::List(list) => list::run(list, options).await?,
        ObjectsCommand::Show { object, limit } => return show::run(object, limit, options).await,
        ObjectsCommand::Delete(object) => {
            let change = Change::Operate(object.id()?, Operation::Delete);
            return apply(&change, &object.namespace.open(options).await?, object.https).await;
        }
        ObjectsCommand::Drop(args) => return drop::run(args, options).await,
        ObjectsCommand::Migrate(args) => return migrate::run(args, options).await,
        ObjectsCommand::Export(args) => return transfer::export::run(args, options).await,
        ObjectsCommand::Import(args) => return transfer::import::run(args, options).await,
        ObjectsCommand::Restore(args) => return transfer::restore::run(args, options).await,
        ObjectsCommand::Table(args) => return table::run(args, options).await,
        ObjectsCommand::Retry(retry) => return retry::run(retry, options).await,
        ObjectsCommand::AcceptDatabase(args) => accept::run(args, options).await?,
        ObjectsCommand::Distribute(args) => distribute::run(args).await?,
        ObjectsCommand::Schema => say(&postgres_script())?,
        ObjectsCommand::Secret(args) => secret::run(args).await?,
    }
    Ok(Exit::Fine)
}
