//! `shard-executor hold`: keeps the lease for an application in any language.

use super::{Exit, Failure, LogOptions, QUIET, Signals, init_logging};
use leasehold_config::{Log, LogLevel};
use leasehold_hold::{Error, Mode};
use std::path::PathBuf;
use std::pin::pin;
use tokio::sync::SetOnce;

/// Arguments of `hold`. The application gives the options of its membership over the socket.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct HoldArgs {
    /// The Unix socket to listen on; only this user can use it
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// The application has started this process: end with it, and log only warnings
    #[arg(long)]
    child: bool,
}

pub(super) async fn hold(HoldArgs { socket, child }: HoldArgs, log: &LogOptions) -> Result<Exit, Failure> {
    let mode = if child { Mode::Child } else { Mode::Sidecar };
    let level = if child { LogLevel::Warn } else { LogLevel::Info };
    init_logging(log, Log { level, ..QUIET })?;

    let mut signals = Signals::for_server()?;
    let stop = SetOnce::new();
    let mut holder = pin!(leasehold_hold::run(&socket, mode, async { *stop.wait().await }));
    let ended = tokio::select! {
        ended = &mut holder => ended,
        signal = signals.recv() => {
            tracing::info!(%signal, "draining; a later Ctrl-C stops at once");
            stop.set(()).ok();
            signals.unless_forced(holder).await?
        }
    };

    ended.map(|()| Exit::Fine).map_err(|error| {
        let exit = match &error {
            Error::InvalidOption(_) | Error::IdentityFile { .. } => Exit::BadConfiguration,
            Error::Unreachable(_) => Exit::NobodyAnswers,
            Error::Rejected(_) => Exit::NotPermitted,
            Error::Failed(_) | _ => Exit::Failed,
        };
        Failure::new(exit, error.to_string())
    })
}

pub(super) async fn testkit() -> Result<Exit, Failure> {
    let serve = || leasehold_hold::testkit::serve(std::io::stdin().lock(), std::io::stdout().lock());
    let served = tokio::task::spawn_blocking(serve).await.unwrap_or_else(|error| Err(error.into()));
    served.map(|()| Exit::Fine).map_err(|error| Failure::new(Exit::Failed, format!("testkit: {error}")))
}
