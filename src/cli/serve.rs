//! `shard-executor serve`: runs an executor until it is told to stop, or ends by itself.

use super::config::ConfigOptions;
use super::{Exit, Failure, LogOptions, Signals, init_logging};
use crate::agents::{AgentTypes, shipped};
use crate::serve::certificate;
use crate::serve::executor::{ExecutorProcess, configured};
use leasehold_config::{BlobStorage, ExecutorConfig, Loaded, StorageUrl};
use leasehold_model::archive::ArchiveUrl;
use leasehold_model::holder;
use leasehold_rpc::security::Security;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::server::Access;
use std::path::Path;

/// Runs an executor with the shipped agent types.
///
/// # Errors
/// What ended it, with the exit code.
pub(super) async fn executor(options: &ConfigOptions, log: &LogOptions) -> Result<Exit, Failure> {
    let loaded = options.load::<ExecutorConfig>(Vec::new())?;
    init_logging(log, loaded.config.log)?;
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }

    let mut signals = Signals::for_server()?;
    let types = AgentTypes::new(shipped());
    // A signal must end the start too, because the stores may not answer for a while.
    let executor = tokio::select! {
        executor = ExecutorProcess::from_loaded(&loaded, types) => executor?,
        signal = signals.recv() => {
            tracing::info!(%signal, "stopped before it registered");
            return Ok(Exit::Fine);
        }
    };

    let signal = tokio::select! {
        signal = signals.recv() => signal,
        end = executor.ended() => {
            executor.close().await;
            return exit_of(&end);
        }
    };

    tracing::info!(%signal, "draining; a later Ctrl-C stops at once");
    let end = signals.unless_forced(executor.shut_down()).await?;
    exit_of(&end)
}

/// Runs the configuration checks of [`executor`], without starting an executor.
///
/// # Errors
/// Exit code 78, naming the key.
pub(super) async fn check(options: &ConfigOptions) -> Result<(), Failure> {
    let Loaded { config, security, .. } = options.load::<ExecutorConfig>(Vec::new())?;
    let security = Security::load(&security)?;
    certificate::check_executor(&security, &config)?;
    Access::for_listeners(Role::Executor, &security, config.listen.grpc, config.listen.http)?;
    configured(AgentTypes::new(shipped()).with_uses(&config.uses), &config).await?;
    if let StorageUrl::Sqlite(folder) = &config.oplog.url {
        check_can_be_folder("oplog.url", folder)?;
    }
    if let Some(BlobStorage { url: ArchiveUrl::Files(folder), .. }) = &config.oplog.archive.blobs {
        check_can_be_folder("oplog.archive.url", folder)?;
    }
    Ok(())
}

/// Refuses a `folder` whose path leads through a file. A real start would notice this when it creates the folder, but
/// `config check` must create nothing.
fn check_can_be_folder(key: &str, folder: &Path) -> Result<(), Failure> {
    let Some(file) = folder.ancestors().find(|path| path.exists() && !path.is_dir()) else { return Ok(()) };
    let why = format!("{key}: {} is not a folder; move it away, or correct the path", file.display());
    Err(Failure::new(Exit::BadConfiguration, why))
}

/// The exit code of an executor's end.
fn exit_of(end: &holder::Exit) -> Result<Exit, Failure> {
    let exit = match end.code {
        0 => return Ok(Exit::Fine),
        69 => Exit::NobodyAnswers,
        77 => Exit::NotPermitted,
        78 => Exit::BadConfiguration,
        _ => Exit::Failed,
    };
    Err(Failure::new(exit, end.why.clone()))
}
