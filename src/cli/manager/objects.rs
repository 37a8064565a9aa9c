//! `shard-manager objects`.

use super::{Asked, Change};
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, say, show};
use leasehold_model::problem::ObjectName;
use leasehold_model::status::Detail;
use leasehold_objects_calls::stored_secret;
use leasehold_objects_storage::{Error, Settings};
use leasehold_persistence::objects::postgres_script;
use leasehold_rpc::manager::Manager;
use std::io::{self, Write};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(50);

#[derive(Debug, clap::Subcommand)]
pub(super) enum ObjectsCommand {
    /// Run an object's stopped alarm, or its failing messages and timers, again now
    Retry {
        /// The object's kind
        kind: String,
        /// The object's key
        key: String,
        #[command(flatten)]
        ask: Change,
    },
    /// Print the SQL that adds to PostgreSQL the tables that are made at first use, for a service that may not create them
    Schema,
    /// Print the secret with which methods are called, for a worker's secret_file. It is made if there is none
    Secret {
        /// The database of the objects: postgres://USER@HOST/DATABASE or sqlite:FILE
        #[arg(long, value_name = "URL")]
        store: String,
        /// The namespace of the objects, which is the cluster's name unless the service sets another
        #[arg(long, default_value = "leasehold")]
        namespace: String,
        /// Make a new one. Executors stop accepting the old one within 10 seconds
        #[arg(long)]
        replace: bool,
    },
}

pub(super) async fn run(command: ObjectsCommand, options: &ConfigOptions) -> Result<Exit, Failure> {
    match command {
        ObjectsCommand::Retry { kind, key, ask } => retry(&ObjectName { kind, key }, &ask.find(options).await?).await?,
        ObjectsCommand::Schema => say(&postgres_script())?,
        ObjectsCommand::Secret { store, namespace, replace } => {
            let secret = stored_secret(Settings::new(store), &namespace, replace).await.map_err(|error| {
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

/// The leader only passes the request on, so this waits until the owner has withdrawn the problem.
async fn retry(object: &ObjectName, ask: &Asked) -> Result<(), Failure> {
    let (manager, deadline) = (ask.manager(), Instant::now() + ask.timeout);
    let leader = ask.answer(manager.status(Detail::Brief)).await?.manager;
    ask.answer(manager.retry_object(object.clone())).await?;
    let why = loop {
        let status = ask.answer(manager.status(Detail::Brief)).await?;
        match status.problems.iter().find(|it| it.problem.can_retry && it.problem.object.as_ref() == Some(object)) {
            _ if status.manager != leader => break "the leader has changed".to_owned(),
            None => return show(object, ask.json, || format!("{object} is retried")),
            Some(it) if !it.retrying => break format!("{} reports it again", it.executor),
            Some(it) if Instant::now() >= deadline => break format!("{} has not confirmed it yet", it.executor),
            Some(_) => sleep(POLL).await,
        }
    };
    Err(Failure::new(Exit::TryAgain, format!("{object} may have been retried: {why}; see `shard-manager status`")))
}
