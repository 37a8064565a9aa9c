//! The command line of `shard-manager`.

mod ask;
mod cluster;
mod drain;
mod objects;
mod page;
mod placement;
mod quota;

pub(crate) use ask::{Ask, Asked};

use super::config::{self, ConfigCommand, ConfigOptions};
use super::credentials::{self, TlsCommand, TokenArgs};
use super::history;
use super::security_status::{self, Finding};
use super::status::{explain_silence, render_executors, render_status};
use super::{Exit, Failure, LogOptions, QUIET, Signal, Signals, init_logging, show, table};
use crate::page::MOVES_OF_A_SHARD;
use crate::serve::certificate;
use crate::serve::election_store::ElectionStore;
use crate::serve::manager::{self, ManagerProcess};
use crate::serve::replica::ReplicaProcess;
use crate::unit::Inherited;
use ask::Change;
use clap::{Parser, Subcommand};
use futures::{StreamExt, TryStreamExt, stream};
use leasehold_actors::manager::LeadershipEnd;
use leasehold_config::ManagerConfig;
use leasehold_model::error::CallError;
use leasehold_model::history::{Entry, Query};
use leasehold_model::message::{Route, RoutingTable, ShardExplanation};
use leasehold_model::routing::shard_of_key;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::{Address, AgentId, ExecutorName, InvalidValue, ShardCount, ShardId, StoreMark};
use leasehold_objects_storage::limits;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::security::Security;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::server::Access;
use serde::Serialize;

/// Decides which executor owns which shard.
#[derive(Debug, Parser)]
#[command(name = "shard-manager", version = crate::VERSION, about, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    log: LogOptions,
    #[command(flatten)]
    config: ConfigOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a manager until it is told to stop
    Serve,
    /// Run your application in production, with its manager and its gateway: up --name shop --store URL -- COMMAND
    ///
    /// A peer's port defaults to --cluster-port. With --worker, --copies runs that many workers. Once each copy has
    /// started, one working copy keeps the unit ready.
    ///
    /// Units may share --state-dir. If it is not on a local file system, as with NFS, SMB, FUSE or a share of Docker
    /// Desktop, TMPDIR is used instead. An application that sets the option identity_file or socket gets no quick
    /// restart.
    ///
    /// --hung-after takes 2s or more. If you set it, it also applies before the application listens, and when a key is
    /// to blame. Workers are not watched.
    ///
    /// With --once, the exit code is 128 + N after signal N, and 75 if the command never started. Among copies, the
    /// first failure counts. With --exit-on-refused-password, a password that is refused at the start gives 75 instead
    /// of 78.
    Up(super::up::UpArgs),
    /// Run a whole cluster in this terminal, with your application or with agents, and kill parts of it
    ///
    /// DATABASE_URL is ignored. Beside --port, dev uses the ports 7469 to 7471, 7490 and 7493, or free ones if those
    /// are taken. It restarts an executor that exits, but ends with 1 if that happens before all have settled.
    Dev(super::dev::DevOptions),
    /// The cluster at a glance; exit code 1 if something is wrong with it
    Status {
        /// Also ask this gateway (gRPC) what is unprotected there; may be given several times
        #[arg(long = "gateway", value_name = "HOST:PORT", value_delimiter = ',')]
        gateways: Vec<Address>,
        #[command(flatten)]
        ask: Ask,
    },
    /// Serve the operator's page with the cluster's objects on this machine, and print a link that logs in
    Page(page::PageArgs),
    /// Every shard with its owner and epoch
    Shards(Ask),
    /// Every executor with its shards and its lease
    Executors(Ask),
    /// Why a shard, or the shard of a key, is where it is, and its last moves
    Explain {
        /// A shard's number, an agent as `type/id`, or any other key
        what: String,
        #[command(flatten)]
        ask: Ask,
    },
    /// Past changes of ownership, each with its cause and the time not served
    History {
        #[command(flatten)]
        filter: history::Filter,
        #[command(flatten)]
        ask: Ask,
    },
    /// Print how the cluster is and each move as it happens, until Ctrl-C
    Watch(Ask),
    /// Ask an executor to leave: its shards are handed off, it is given no more
    Drain {
        #[command(flatten)]
        drain: drain::DrainArgs,
        #[command(flatten)]
        ask: Change,
    },
    /// Let a draining executor stay
    Undrain {
        /// Its name
        executor: ExecutorName,
        #[command(flatten)]
        ask: Change,
    },
    #[command(flatten)]
    Placement(placement::PlacementCommand),
    /// Stop reporting an executor that is gone on purpose
    Forget {
        /// Its name
        executor: ExecutorName,
        #[command(flatten)]
        ask: Change,
    },
    /// Move the cluster to another oplog store; copies nothing, and all executors must be stopped
    SetOplogStore {
        /// The new store's mark, as a refused executor prints it
        mark: StoreMark,
        #[command(flatten)]
        ask: Change,
    },
    /// Limits that all executors share
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// The objects of a service
    #[command(subcommand)]
    Objects(objects::ObjectsCommand),
    /// Make certificates for TLS
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Write a new random token to a file
    Token(TokenArgs),
    /// Print the secret and the tokens of a cluster that `up` runs, or replace them
    Tokens(cluster::TokensArgs),
    /// How `up` and `dev` start their application
    #[command(hide = true)]
    ExecChild(Inherited),
    /// The configuration
    #[command(subcommand)]
    Config(ConfigCommand),
}

/// Runs what the command line asks for.
///
/// # Errors
/// Why the command failed, with the exit code.
pub async fn run(cli: Cli) -> Result<Exit, Failure> {
    if !matches!(cli.command, Command::Serve | Command::Up(_) | Command::Dev(_) | Command::ExecChild(_)) {
        init_logging(&cli.log, QUIET)?;
    }

    match cli.command {
        Command::Serve => serve(&cli.config, &cli.log).await,
        Command::Up(args) => super::up::run(args, &cli.config, &cli.log).await,
        Command::Dev(options) => super::dev::run(options, &cli.config, &cli.log).await,
        Command::ExecChild(inherited) => Err(inherited.become_child()),
        Command::Status { gateways, ask } => status(&ask.find(&cli.config).await?, &gateways, &cli.config).await,
        Command::Page(args) => page::run(args, cli.config).await,
        Command::Shards(ask) => shards(&ask.find(&cli.config).await?).await,
        Command::Executors(ask) => executors(&ask.find(&cli.config).await?).await,
        Command::Explain { what, ask } => explain(&what, &ask.find(&cli.config).await?).await,
        Command::History { filter, ask } => {
            let ask = ask.find(&cli.config).await?;
            let entries = ask.answer(history::read(&ask.manager(), filter.into())).await?;
            show(&entries, ask.json, || history::render(&entries)).map(|()| Exit::Fine)
        }
        Command::Watch(ask) => {
            let ask = ask.find(&cli.config).await?;
            let manager = ask.manager();
            history::watch(&manager, ask.answer(manager.status(Detail::Full)).await?, ask.json).await
        }
        Command::Drain { drain, ask } => drain::start(drain, &ask.find(&cli.config).await?).await,
        Command::Undrain { executor, ask } => drain::end(&executor, &ask.find(&cli.config).await?).await,
        Command::Forget { executor, ask } => forget(executor, &ask.find(&cli.config).await?).await,
        Command::SetOplogStore { mark, ask } => set_oplog_store(mark, &ask.find(&cli.config).await?).await,
        Command::Placement(command) => placement::run(command, &cli.config).await,
        Command::Quota(command) => quota::run(command, &cli.config).await,
        Command::Objects(command) => objects::run(command, &cli.config).await,
        Command::Tls(command) => credentials::tls(command),
        Command::Token(args) => credentials::token(&args),
        Command::Tokens(args) => cluster::tokens(args).await,
        Command::Config(command) => {
            if let ConfigCommand::Check = command {
                check(&cli.config)?;
            }
            config::run::<ManagerConfig>(&cli.config, &command)
        }
    }
}

/// Runs the configuration checks of [`serve`], without starting a manager.
fn check(options: &ConfigOptions) -> Result<(), Failure> {
    let leasehold_config::Loaded { config, security, .. } = options.load::<ManagerConfig>(Vec::new())?;
    let security = Security::load(&security)?;
    certificate::check_manager(&security, config.leadership.as_ref(), config.listen.grpc)?;
    Access::for_listeners(Role::Manager, &security, config.listen.grpc, config.listen.http)?;
    match &config.leadership {
        None => manager::configured(&config).and_then(|()| manager::check_folder(&config)),
        Some(leadership) => ElectionStore::new(&config, leadership).map(drop),
    }
}

async fn serve(options: &ConfigOptions, log: &LogOptions) -> Result<Exit, Failure> {
    let loaded = options.load::<ManagerConfig>(Vec::new())?;
    init_logging(log, loaded.config.log)?;
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }

    let mut signals = Signals::for_server()?;
    match &loaded.config.leadership {
        None => serve_alone(&loaded, &mut signals).await,
        Some(_) => {
            // A signal must end the start too, because the store may not answer for a while.
            let replica = tokio::select! {
                replica = ReplicaProcess::from_loaded(&loaded) => replica?,
                signal = signals.recv() => {
                    tracing::info!(%signal, "stopped before it stood for leadership");
                    return Ok(Exit::Fine);
                }
            };

            let signal = tokio::select! {
                signal = signals.recv() => signal,
                end = replica.ended(&loaded.config) => {
                    replica.stop().await;
                    return end;
                }
            };
            stop_at(signal, replica.stop(), &mut signals).await
        }
    }
}

/// Runs a manager that has no standbys, and so no election.
async fn serve_alone(loaded: &leasehold_config::Loaded<ManagerConfig>, signals: &mut Signals) -> Result<Exit, Failure> {
    // A signal must end the start too, because the store may not answer for a while.
    let manager = tokio::select! {
        manager = ManagerProcess::from_loaded(loaded) => manager?,
        signal = signals.recv() => {
            tracing::info!(%signal, "stopped before it led");
            return Ok(Exit::Fine);
        }
    };

    let signal = tokio::select! {
        signal = signals.recv() => signal,
        end = manager.ended() => {
            manager.stop().await;
            return match end {
                LeadershipEnd::Stopped => Ok(Exit::Fine),
                LeadershipEnd::Lost(why) => Err(Failure::new(Exit::Failed, format!("the leadership is over: {why}"))),
            };
        }
    };
    stop_at(signal, manager.stop(), signals).await
}

/// Logs `signal`, and waits for the orderly stop. A later Ctrl-C cuts that short.
async fn stop_at(signal: Signal, stopped: impl Future<Output = ()>, signals: &mut Signals) -> Result<Exit, Failure> {
    tracing::info!(%signal, "stopping; a later Ctrl-C stops at once");
    signals.unless_forced(stopped).await?;
    Ok(Exit::Fine)
}

/// What `status --json` prints.
#[derive(Serialize)]
struct Status<'a> {
    #[serde(flatten)]
    report: &'a ClusterStatus,
    security: &'a [Finding],
}

async fn status(ask: &Asked, gateways: &[Address], options: &ConfigOptions) -> Result<Exit, Failure> {
    let manager = ask.manager();
    let report = match ask.answer(manager.status(Detail::Full)).await {
        Ok(report) => report,
        Err(failure) if ask.store().is_ok() => return Err(failure),
        Err(failure) => return Err(explain_silence(failure, options).await),
    };

    ask.check_cluster(&report)?;
    let security = security_status::gather(&ask.dialer, &manager.preferred(), &report, gateways).await;
    let text = || render_status(&report) + &security_status::render(&security);
    show(&Status { report: &report, security: &security }, ask.json, text)?;
    let well = report.troubles.is_empty() && report.totals.unassigned == 0;
    Ok(if well { Exit::Fine } else { Exit::Failed })
}

async fn forget(executor: ExecutorName, ask: &Asked) -> Result<Exit, Failure> {
    ask.answer(ask.manager().forget_executor(executor.clone())).await?;
    show(&serde_json::json!({ "executor": executor }), ask.json, || format!("{executor} is forgotten"))?;
    Ok(Exit::Fine)
}

async fn set_oplog_store(mark: StoreMark, ask: &Asked) -> Result<Exit, Failure> {
    ask.answer(ask.manager().set_oplog_store(mark)).await?;
    show(&serde_json::json!({ "mark": mark }), ask.json, || {
        format!("the cluster uses the oplog store with mark {mark}")
    })?;
    Ok(Exit::Fine)
}

/// One row of `shards`.
#[derive(Serialize)]
struct ShardRow {
    shard: u32,
    state: String,
    epoch: Option<u64>,
    owner: Option<String>,
    address: Option<String>,
}

fn shard_rows(table: &RoutingTable) -> Vec<ShardRow> {
    let row = |(shard, route): (u32, &Route)| {
        let (state, owner, epoch) = match route {
            Route::Unassigned => ("unassigned", None, None),
            Route::Owned(owner, epoch) => ("owned", table.owners.get(*owner as usize), Some(epoch.get())),
            Route::Releasing(owner) => ("releasing", table.owners.get(*owner as usize), None),
        };
        ShardRow {
            shard,
            state: state.to_owned(),
            epoch,
            owner: owner.map(|owner| owner.name.to_string()),
            address: owner.map(|owner| owner.address.to_string()),
        }
    };
    (0..).zip(&table.routes).map(row).collect()
}

/// How many releasing shards are asked about at a time.
const EXPLAINED_AT_ONCE: usize = 16;

/// Adds the epoch to the row of a releasing shard, for which the routing table has none. The whole row is read again,
/// because the shard may have moved on.
async fn with_epoch(row: ShardRow, manager: &Managers) -> Result<ShardRow, CallError> {
    if row.state != "releasing" {
        return Ok(row);
    }
    let ShardExplanation { epoch, state, owner, .. } = manager.explain(ShardId(row.shard)).await?;
    Ok(ShardRow {
        shard: row.shard,
        state,
        epoch: owner.is_some().then_some(epoch.get()),
        owner: owner.as_ref().map(|owner| owner.name.to_string()),
        address: owner.as_ref().map(|owner| owner.address.to_string()),
    })
}

async fn shards(ask: &Asked) -> Result<Exit, Failure> {
    let manager = ask.manager();
    let routing = ask.answer(manager.routing()).await?.table;
    let rows = stream::iter(shard_rows(&routing)).map(|row| with_epoch(row, &manager)).buffered(EXPLAINED_AT_ONCE);
    let rows: Vec<ShardRow> = ask.answer(rows.try_collect()).await?;

    show(&rows, ask.json, || {
        let mut shown = table(&["shard", "state", "epoch", "owner", "address"]);
        for row in &rows {
            let epoch = row.epoch.map(|epoch| epoch.to_string());
            let cells =
                [Some(row.shard.to_string()), Some(row.state.clone()), epoch, row.owner.clone(), row.address.clone()];
            shown.add_row(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
        }
        shown.to_string()
    })?;
    Ok(Exit::Fine)
}

async fn executors(ask: &Asked) -> Result<Exit, Failure> {
    let status = ask.answer(ask.manager().status(Detail::Brief)).await?;
    show(&status.executors, ask.json, || render_executors(&status.executors))?;
    Ok(Exit::Fine)
}

/// What `explain` answers.
#[derive(Serialize)]
struct Explained {
    agent: Option<AgentId>,
    key: Option<String>,
    /// If the key has the form `kind/key`: the shard of that object, which is placed by its key alone.
    object_shard: Option<ShardId>,
    #[serde(flatten)]
    explanation: ShardExplanation,
    /// Oldest first. `None` if the manager gave no history.
    moves: Option<Vec<Entry>>,
}

async fn explain(what: &str, ask: &Asked) -> Result<Exit, Failure> {
    let manager = ask.manager();
    let mut object_shard = None;
    let (key, shard) = if what.bytes().all(|byte| byte.is_ascii_digit()) {
        let number = what.parse().map_err(|_| InvalidValue::new("shard", what, "a shard's number, or a key"))?;
        if number >= ShardCount::MAX {
            // The manager would refuse this number with the range of the largest possible cluster. Check it against
            // this cluster's shard count instead, so that the error names the range that applies.
            ask.answer(manager.status(Detail::Brief)).await?.shard_count.shard(number)?;
        }
        (None, ShardId(number))
    } else {
        let count = ask.answer(manager.status(Detail::Brief)).await?.shard_count;
        if let Some((kind, key)) = what.split_once('/')
            && limits::check_name("kind", kind).is_ok()
            && !key.is_empty()
        {
            object_shard = Some(shard_of_key(key, count));
        }
        (Some(what.to_owned()), shard_of_key(what, count))
    };

    let explanation = ask.answer(manager.explain(shard)).await?;

    // If the history cannot be read, the rest of the answer is shown without it.
    let moves = history::read(&manager, Query { shard: Some(shard), ..Query::default() }).await;
    let moves = moves.map(|mut moves| moves.split_off(moves.len().saturating_sub(MOVES_OF_A_SHARD)));
    let listed = moves.as_deref().map_or_else(|error| format!("its moves are unknown: {error}"), history::render);

    let explained = Explained { agent: what.parse().ok(), key, object_shard, explanation, moves: moves.ok() };
    show(&explained, ask.json, || {
        let ShardExplanation { shard, epoch, state, owner, because, .. } = &explained.explanation;
        let key = explained.key.as_ref().map(|key| format!("{key} is on ")).unwrap_or_default();
        let owner = owner.as_ref().map(|owner| format!(" by {} ({})", owner.name, owner.address)).unwrap_or_default();
        let because: String = because.iter().map(|line| format!("\n  {line}")).collect();
        let hint = object_shard
            .map(|it| format!("\n\nan object is placed by its key alone, so the object {what} is on shard {it}"));
        let hint = hint.unwrap_or_default();
        format!("{key}shard {shard}: {state}{owner}, epoch {epoch}{because}{hint}\n\n{listed}")
    })?;
    Ok(Exit::Fine)
}
