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
    ///
    /// With --json, times are Unix milliseconds. An incomplete list has the field `next`, which you pass to --after.
    List(list::ListArgs),
    /// Show an object's state, alarm, entries, timers, messages, tasks, owner and running turn; exit code 1 if there is nothing
    ///
    /// To ask the owner, it needs the secret of calls. With separate processes, `objects secret` may have to make that
    /// first. An alarm's crashes are shown from the third on. If a message crashes its sender's owner, that is shown
    /// only once the message is stopped.
    ///
    /// With --json, times are Unix milliseconds, and ids are strings. A value has its size in `bytes`, and is in
    /// `value`, or in `start` if it is cut, or in `hex` if it is no JSON. `more_bytes` means that a log or a map is
    /// larger than its `bytes`. Work has `failing`, and a message or timer also `stopped`. A failure's `evidence` has
    /// `at_ms`, `process`, `attempt`, `error`, `causes` and `traceback`.
    ///
    /// `live` has `in_memory`, `connections` and `last_end`. The owner knows of ends since `ends_known_since_ms`. If it
    /// could not be asked, `live_unknown` says why.
    Show {
        #[command(flatten)]
        object: ObjectArgs,
        /// The most entries of each log and map, timers, messages and tasks
        #[arg(long, default_value = "10", value_parser = number(1_u32, 1000))]
        limit: u32,
    },
    /// Delete an object with its alarm, entries, timers, tasks, stored results and kept messages. Messages that it has sent still arrive
    ///
    /// Like all commands that change objects, it needs the middleware in your service. The exit code is 69 if the owner
    /// or the database could not be reached, and nothing has changed. It is 75 if the outcome is unknown, so run the
    /// command again.
    Delete(ObjectArgs),
    /// Remove an object's alarm, a message or timer that it has sent or rejected, or tasks, without running them
    ///
    /// The exit code is 1 if there is nothing to drop, or the owner refuses. It is 69 if the owner or the database
    /// could not be reached, and nothing has changed. It is 75 if the outcome is unknown, so run the command again.
    Drop(drop::DropArgs),
    /// Run stopped, held, failing or rejected work again now: that of one object, or all of a method or a task
    ///
    /// --method takes held, stopped and failing messages. Held alarms run within 10 s. One more crash stops or holds
    /// the work again.
    ///
    /// The exit code is 64 if the object has nothing to retry, 69 if nothing could be reached, and 75 if the outcome is
    /// unknown.
    Retry(retry::RetryArgs),
    /// Store each object's state as the running code reads it, or run a method on each; exit code 1 if that fails for any
    ///
    /// An object fails if a codec, a validator or an alias would drop a field that its type does not know. With
    /// --method, an object that was deleted meanwhile stays deleted, unless the method has `creates`.
    ///
    /// After 16 objects in a row without an answer, the command stops with 75. Resume it with --after.
    Migrate(migrate::MigrateArgs),
    /// Write whole objects as JSON lines, each as it was at one moment
    Export(transfer::export::ExportArgs),
    /// Store the objects in a file of JSON lines, through their owners; exit code 1 if any is skipped or refused
    ///
    /// It keeps a copy of the lines in TMPDIR.
    Import(transfer::import::ImportArgs),
    /// Take objects back to what they are in a copy of the database. It first shows what would change, and asks
    ///
    /// It keeps the objects of the copy in TMPDIR.
    Restore(transfer::restore::RestoreArgs),
    /// Check one of your own tables against its objects, correct it, or wait until it is filled; exit code 1 if it differs
    ///
    /// A check exits with 1 if any object or orphan is left over, and with 75 during a rollout or while the table
    /// cannot be read. If it is stopped, it names the key to give as --after. --json has the first 1,000 keys of each
    /// sort.
    ///
    /// When the time of --wait is up, the exit code is 1 if objects are refused, and otherwise 75.
    Table(table::TableArgs),
    /// Let the cluster serve from a database that is empty, or has another cluster's objects. It copies no data
    ///
    /// It needs a running manager, and is refused while any executor has shards.
    AcceptDatabase(accept::AcceptArgs),
    /// Divide all objects of a database into partitions on Citus, while the service is stopped. It can be resumed, but not undone
    ///
    /// Grants, columns, checks and plain indexes are kept. First drop your views, triggers and foreign keys on these
    /// tables, and release your own tables with `objects table NAME --release`. To go back, drop the schemas
    /// leasehold_objects and leasehold_partitions, and restore a backup.
    ///
    /// If executors log that the tables lack their guards, run it again while the service runs. If a partition is down
    /// because its tables are on different Citus workers, move them to one with citus_move_shard_placement, and
    /// colocate them again.
    Distribute(distribute::DistributeArgs),
    /// Print the SQL that adds to PostgreSQL the tables and columns that are made at first use, for a service that may not create them
    ///
    /// The SQL grants the new tables to every role that may insert into `objects`. A service does not need it if its
    /// role has CREATE on the schema and TRIGGER on `objects`.
    Schema,
    /// Print the secret with which methods are called, for a worker's secret_file. It is made if there is none
    ///
    /// Without --name or --namespace, it takes the namespace leasehold if that exists, or if there is none. Otherwise
    /// it takes the only one, but not with --replace. If it cannot choose, it lists them and exits with 64.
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
