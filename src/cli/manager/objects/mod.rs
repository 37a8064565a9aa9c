//! `shard-manager objects`: its arguments and its output. The work that the page shares is in [`crate::operator`].

mod distribute;
mod drop;
mod list;
mod migrate;
mod retry;
mod rollout;
mod show;

use super::Ask;
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, number, say};
use crate::operator::change::{Change, Changed};
use crate::operator::namespace::{HttpsArgs, Namespace};
use crate::operator::object_id;
use crate::up::database_url;
use leasehold_objects_calls::{Operation, stored_secret};
use leasehold_objects_storage::{Error, ObjectId, Settings};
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

/// Makes a change that has been checked, and prints how it has ended.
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
    /// List the objects of a kind; without one, the kinds with their counts
    List(list::ListArgs),
    /// Show an object's state, alarm, entries, timers, messages, tasks, owner and running turn; exit code 1 if there is nothing
    Show {
        #[command(flatten)]
        object: ObjectArgs,
        /// The most entries of each log and map, timers, messages and tasks
        #[arg(long, default_value = "10", value_parser = number(1_u32, 1000))]
        limit: u32,
    },
    /// Delete an object with its alarm, entries, timers, tasks and stored results. Messages that it has sent still arrive
    Delete(ObjectArgs),
    /// Remove an object's alarm, a message or timer that it has sent, or tasks, without running them
    Drop(drop::DropArgs),
    /// Run stopped, held or failing work again now: that of one object, or all of a method or a task
    Retry(retry::RetryArgs),
    /// Store what the kind's `migrate` makes of each object's state; exit code 1 if that fails for any
    Migrate(migrate::MigrateArgs),
    /// Divide all objects of a database into partitions on Citus, while the service is stopped. It can be resumed, but not undone
    Distribute(distribute::DistributeArgs),
    /// Print the SQL that adds to PostgreSQL the tables and columns that are made at first use, for a service that may not create them
    Schema,
    /// Print the secret with which methods are called, for a worker's secret_file. It is made if there is none
    Secret {
        /// The database of the objects: postgres://USER@HOST/DATABASE or sqlite:FILE [default with a name: DATABASE_URL]
        #[arg(long, value_name = "URL", env = "LEASEHOLD_STORE", hide_env_values = true)]
        store: Option<String>,
        /// The namespace of the objects, which is the cluster's name unless the service sets another [default: --name]
        #[arg(long)]
        namespace: Option<String>,
        /// The name that `up` was given [default: leasehold]
        #[arg(long, env = "LEASEHOLD_NAME")]
        name: Option<String>,
        /// Make a new one. Executors stop accepting the old one within 10 seconds
        #[arg(long)]
        replace: bool,
    },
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
        ObjectsCommand::Retry(retry) => return retry::run(retry, options).await,
        ObjectsCommand::Distribute(args) => distribute::run(args).await?,
        ObjectsCommand::Schema => say(&postgres_script())?,
        ObjectsCommand::Secret { store, namespace, name, replace } => {
            let namespace = namespace.or(name);
            let store = Settings::new(database_url::required(store, namespace.is_some())?);
            let namespace = namespace.unwrap_or_else(|| "leasehold".to_owned());
            let secret = stored_secret(store, &namespace, replace).await.map_err(|error| {
                let exit =
                    if matches!(error, Error::StoreUnavailable(_)) { Exit::TryAgain } else { Exit::BadConfiguration };
                Failure::new(exit, error.to_string())
            });
            let (is_new, secret) = secret?;
            if is_new && !replace {
                drop(writeln!(
                    io::stderr(),
                    "the namespace {namespace:?} had no secret, so this one is new; if yours is another, give --namespace"
                ));
            }
            say(&secret)?;
        }
    }
    Ok(Exit::Fine)
}
