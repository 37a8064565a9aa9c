//! `shard-executor oplog`: commands that open a store of oplogs directly, without an executor and without fencing.
//!
//! Executors may keep working meanwhile. Each page of an oplog is still consistent, because it is read at one moment
//! (see `leasehold_persistence::oplog::audit`).

mod check;
mod clear;
mod dump;
mod shown;
mod stats;

use super::config::ConfigOptions;
use super::{Exit, Failure};
use crate::serve::archive::open_blobs;
use crate::serve::store_url;
use clap::Subcommand;
use leasehold_config::{Configuration as _, ExecutorConfig};
use leasehold_persistence::oplog::Error;
use leasehold_persistence::oplog::audit::{self, Layers, OplogAudit};
use leasehold_persistence::oplog::layers::blobs::Blobs;
use leasehold_persistence::oplog::layers::objects::Begin;
use std::sync::Arc;

/// Arguments of `oplog`.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct OplogArgs {
    /// The store [default: `oplog.url` of the configuration]
    #[arg(long, value_name = "URL", global = true)]
    url: Option<String>,
    #[command(subcommand)]
    command: OplogCommand,
}

#[derive(Debug, Clone, Subcommand)]
enum OplogCommand {
    /// Prove or refute what the fence promises: no gap, no stale entry, one writer per epoch; exit code 1 if refuted
    Check(check::CheckArgs),
    /// Print an agent's entries, one JSON object per line
    Dump(dump::DumpArgs),
    /// How much the store holds, by agent type and by shard
    Stats(stats::StatsArgs),
    /// The last resort: lower every record's epoch, so that a manager that counts from 1 again is let in; touches no entry
    ClearEpochs(clear::ClearArgs),
}

/// An opened store of oplogs.
struct Opened {
    store: Box<dyn OplogAudit>,
    /// Blob storage of the archive, if one is configured.
    blobs: Option<Arc<dyn Blobs>>,
    /// The store, as error messages name it.
    named: String,
    config: ExecutorConfig,
}

impl Opened {
    /// The store with its archive.
    fn layers(&self) -> Layers<'_> {
        Layers { store: &*self.store, blobs: self.blobs.as_deref() }
    }

    /// Turns an error of the store into a message and an exit code.
    fn failed(&self, error: &Error) -> Failure {
        failed(&self.named, error)
    }
}

fn failed(named: &str, error: &Error) -> Failure {
    let exit = match error {
        Error::Corrupt { .. } => Exit::Failed,
        Error::Invalid(_) => Exit::BadConfiguration,
        Error::Fenced { .. } | Error::IndexConflict { .. } | Error::Unavailable(_) | Error::Unknown(_) => {
            Exit::TryAgain
        }
    };
    Failure::new(exit, format!("{named}: {error}"))
}

/// Runs `oplog …`.
///
/// # Errors
/// Exit code 75 if the store cannot be read, 78 if it is not the one that was meant, and 1 if it is corrupt.
pub(super) async fn run(args: OplogArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let OplogArgs { url, command } = args;
    let overrides = url.map(|url| format!("oplog.url={url}")).into_iter().collect();
    let config = options.load::<ExecutorConfig>(overrides)?.config;

    let named = format!("oplog.url = {}", config.oplog.url);
    let store = audit::open(&store_url(&config.oplog.url, config.oplog.ca_file.as_deref()), &config.cluster).await;
    let store = store.map_err(|error| failed(&named, &error))?;
    let blobs = match &config.oplog.archive.blobs {
        Some(storage) => Some(Arc::new(open_blobs(&config.cluster, storage, Begin::Never).await?) as Arc<dyn Blobs>),
        None => None,
    };

    let opened = Opened { store, blobs, named, config };
    match command {
        OplogCommand::Check(args) => check::run(args, &opened).await,
        OplogCommand::Dump(args) => dump::run(args, &opened).await,
        OplogCommand::Stats(args) => stats::run(args, &opened).await,
        OplogCommand::ClearEpochs(args) => clear::run(args, &opened, &options.dialer(ExecutorConfig::BINARY)?).await,
    }
}
