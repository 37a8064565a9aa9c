//! `shard-manager dev`: runs a cluster for development, or sends a request to the one that runs in another terminal.
//!
//! The cluster itself is in [`crate::dev`]. This file has the options, the start and stop, and the banner.

use super::config::ConfigOptions;
use super::dev_tls::Transport;
use super::{Exit, Failure, LogOptions, QUIET, Signals, init_logging, key_source, number, say, show};
use crate::agents::QuotaUse;
use crate::dev::{Cluster, Control, Killed, Plan, Program, Reply, Request, Setup, ask, ddl, worker_options};
use crate::page::local::LocalPage;
use crate::unit::{Inherited, find_program, worker_variables};
use crate::up::database_url;
use clap::ArgGroup;
use leasehold_config::{ManagerConfig, Sources, load, typed};
use leasehold_model::forwarding::KeySource;
use leasehold_model::quota::{Definitions, QuotaChange};
use leasehold_model::{Address, ExecutorName};
use leasehold_rpc::manager::Manager;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Mutex;

/// The default log filter of `dev`. It shows warnings, and also the access log if `route.access_log` is on.
const DEFAULT_LOG: &str = "warn,leasehold::access=info";

/// What to run.
#[derive(Debug, Clone, clap::Args)]
#[command(args_conflicts_with_subcommands = true, group = ArgGroup::new("service").args(["bare", "command"]))]
pub struct DevOptions {
    /// How many processes of the application
    #[arg(long, default_value_t = 2, value_parser = number::<u8>(1, 16), requires = "command")]
    copies: u8,
    /// Where a request has its key, such as path:/rooms/{key} (may be repeated) [with an application: LEASEHOLD_KEY]
    #[arg(long, value_name = "SOURCE", value_delimiter = ',', value_parser = key_source, requires = "service")]
    key: Vec<String>,
    /// The gateway's HTTP port [default: PORT with an application, else 7491 if it is free]
    #[arg(long, value_parser = number::<u16>(0, u16::MAX))]
    port: Option<u16>,
    /// The database of the application's objects [default: SQLite in the data folder]
    #[arg(long, value_name = "URL", requires = "command")]
    store: Option<String>,
    /// Run this SQL on that database at every start, to make your own tables. Write CREATE TABLE IF NOT EXISTS
    #[arg(long, value_name = "FILE", requires = "command")]
    ddl: Option<PathBuf>,
    /// Without an application: how many agent executors
    #[arg(long, default_value_t = 3, value_parser = number::<u8>(1, 16), conflicts_with = "service")]
    executors: u8,
    /// Start no executors: you start your service yourself (docs/languages/rust.md, python.md, typescript.md)
    #[arg(long)]
    bare: bool,
    /// With --bare: send requests without a key to any executor of your service. The gateway's own routes get another port
    #[arg(long, requires = "bare")]
    keyless: bool,
    /// How many shards
    #[arg(long, default_value_t = 64, value_parser = number::<u32>(1, 65_536))]
    shards: u32,
    /// Define a quota by the keys of the configuration, such as api.rate=600/min (may be repeated)
    #[arg(long, value_name = "NAME.KEY=VALUE")]
    quota: Vec<String>,
    /// Keep the data here [default: a temporary folder, removed at the end]
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
    /// Use mutual TLS everywhere, with new certificates in the data folder
    #[arg(long, conflicts_with = "service")]
    tls: bool,
    /// Make a method reserve a quota, as agents.uses does; define the quota with `quota set` (may be repeated)
    #[arg(long, value_name = "TYPE.METHOD=QUOTA:AMOUNT", conflicts_with = "service")]
    uses: Vec<QuotaUse>,
    /// Your application, as for `up`
    #[arg(last = true)]
    command: Vec<OsString>,
    #[command(subcommand)]
    ask: Option<Ask>,
}

/// What to ask of the `dev` that runs in another terminal.
#[derive(Debug, Clone, clap::Subcommand)]
enum Ask {
    /// Kill an executor of the running dev, as a crash would, and watch its shards move
    Kill {
        /// `executor-2`
        executor: ExecutorName,
        /// Of the dev whose manager is there; needed when several of yours run
        #[arg(long, value_name = "HOST:PORT")]
        manager: Option<Address>,
        /// For programs
        #[arg(long)]
        json: bool,
    },
    /// Start a killed executor again
    Start {
        /// `executor-2`
        executor: ExecutorName,
        /// Of the dev whose manager is there; needed when several of yours run
        #[arg(long, value_name = "HOST:PORT")]
        manager: Option<Address>,
    },
    /// Run a worker of the running dev's application: dev run -- COMMAND
    Run {
        /// Of the dev whose manager is there; needed when several of yours run
        #[arg(long, value_name = "HOST:PORT")]
        manager: Option<Address>,
        /// The worker
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
}

/// Runs a development cluster. With a subcommand, it acts on the cluster of a `dev` that is already running.
///
/// # Errors
/// What could not start, or what the running `dev` refused.
pub(super) async fn run(options: DevOptions, config: &ConfigOptions, log: &LogOptions) -> Result<Exit, Failure> {
    let given = log.filter.as_deref().filter(|text| !text.is_empty());
    init_logging(&LogOptions { filter: Some(given.unwrap_or(DEFAULT_LOG).to_owned()), ..*log }, QUIET)?;

    match options.ask {
        None => serve(options, config).await,
        Some(_) if config.is_given() => Err(Failure::new(Exit::Usage, "--config and --set are for the dev that runs")),
        Some(Ask::Run { manager, command }) => {
            find_program(&command[0])?;
            let variables = worker_variables(&worker_options(manager.as_ref())?)?;
            Err(Inherited::by(command).exec(variables))
        }
        Some(Ask::Kill { executor, manager, json }) => {
            match ask(&Request::Kill(executor.clone()), manager.as_ref()).await? {
                Reply::Killed(killed) => {
                    show(&killed, json, || render(&executor, &killed))?;
                    Ok(Exit::Fine)
                }
                Reply::Started => Err(Failure::new(Exit::Failed, "dev answered something else")),
                Reply::Failed(code, why) => Err(refused(code, why)),
            }
        }
        Some(Ask::Start { executor, manager }) => match ask(&Request::Start(executor.clone()), manager.as_ref()).await?
        {
            Reply::Started => {
                say(&format!("{executor} is starting; `shard-manager status` shows it take its share"))?;
                Ok(Exit::Fine)
            }
            Reply::Killed(_) => Err(Failure::new(Exit::Failed, "dev answered something else")),
            Reply::Failed(code, why) => Err(refused(code, why)),
        },
    }
}

fn refused(code: u8, why: String) -> Failure {
    Failure::new(if code == Exit::Usage.code() { Exit::Usage } else { Exit::Failed }, why)
}

fn render(executor: &ExecutorName, killed: &Killed) -> String {
    let Killed { shards, served_again_ms, example } = killed;
    let seconds = format!("{}.{} s", served_again_ms / 1000, served_again_ms % 1000 / 100);
    let example = example.as_ref().map_or_else(String::new, |(shard, before, owner, after)| {
        format!("\nfor example shard {shard}: {executor} at epoch {before} -> {owner} at epoch {after}")
    });
    format!("{executor} killed; its {shards} shards were served elsewhere after {seconds} (the lease is 3 s){example}")
}

impl DevOptions {
    /// Turns the options into a [`Setup`].
    ///
    /// Settings in the environment, and `LEASEHOLD_CONFIG`, are meant for real processes and are ignored. The
    /// exceptions are `LEASEHOLD_KEY` and `PORT`: if `dev` runs an application, it reads them as `up` does.
    fn setup(self, config: &ConfigOptions, folder: &Path, transport: &Transport) -> Result<Setup, Failure> {
        let Self { copies, key, port, store, keyless, uses, command, .. } = self;

        let variable = |name| if command.is_empty() { None } else { typed::variable(name) };
        let key = if key.is_empty() { variable("LEASEHOLD_KEY") } else { Some(key.join(",")) };
        let overrides = config.set.iter().cloned().chain(key.map(|key| format!("route.key={key}"))).collect();

        let wrong_port = |why| Failure::new(Exit::Usage, format!("PORT: {why}"));
        let port = match port {
            Some(port) => Some(port),
            None => variable("PORT").map(|text| number(0, u16::MAX)(&text).map_err(wrong_port)).transpose()?,
        };

        if let Some(program) = command.first() {
            find_program(program)?;
        }
        let store = match store {
            Some(url) => database_url::translate_any(url)?,
            None => format!("sqlite:{}", folder.join("objects.db").display()),
        };

        Ok(Setup {
            security: transport.security.clone(),
            uses,
            sources: Sources { file: config.config.clone(), overrides, ..Sources::default() },
            keyless,
            port,
            program: (!command.is_empty()).then(|| Program { command, copies: copies.into(), store }),
        })
    }
}

/// Defines the `quotas`, and waits for the application. If the application has a `store` of objects, this also starts
/// the local page, and returns it.
async fn finish_start(
    cluster: &Cluster,
    quotas: Definitions,
    store: Option<String>,
) -> Result<Option<LocalPage>, Failure> {
    for (name, definition) in quotas {
        let set = cluster.manager.handle.change_quota(QuotaChange::Set(name, definition)).await;
        set.map_err(|error| Failure::from(error).about("--quota"))?;
    }

    cluster.application_ready().await?;
    let Some(store) = store else { return Ok(None) };
    LocalPage::of_dev(&cluster.manager, store).await.map(Some)
}

async fn serve(options: DevOptions, config: &ConfigOptions) -> Result<Exit, Failure> {
    let began = Instant::now();
    let overrides = options.quota.iter().map(|setting| format!("quota.{setting}")).collect();
    let quotas = load::<ManagerConfig>(&Sources { overrides, ..Sources::default() })?.quotas;

    let temporary = tempfile::Builder::new()
        .prefix("leasehold-dev-")
        .tempdir()
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot make a temporary folder: {error}")))?;
    let folder = options.keep.clone().unwrap_or_else(|| temporary.path().to_path_buf());
    let whole_path = std::fs::create_dir_all(&folder).and_then(|()| std::path::absolute(&folder));
    let whole_path =
        whole_path.map_err(|error| Failure::new(Exit::Failed, format!("--keep {}: {error}", folder.display())))?;

    let copies = if options.command.is_empty() { 0 } else { options.copies.into() };
    let executors = if options.bare || copies > 0 { 0 } else { options.executors.into() };
    let plan = Plan { executors, shards: options.shards, folder };
    let mut signals = Signals::listen()?;
    let transport = if options.tls { Transport::mutual_tls(&plan.folder)? } else { Transport::plain() };

    let interrupted = |signal| Failure::new(Exit::Failed, format!("{signal} while starting"));
    let ddl_file = options.ddl.clone();
    let setup = options.setup(config, &whole_path, &transport)?;
    let store = setup.program.as_ref().map(|program| program.store.clone());
    let launch = async {
        if let (Some(file), Some(store)) = (&ddl_file, &store) {
            ddl::run(file, store).await?;
        }
        Cluster::launch(&plan, setup).await
    };
    let cluster = tokio::select! {
        cluster = launch => cluster?,
        signal = signals.recv() => return Err(interrupted(signal)),
    };
    let started = tokio::select! {
        started = finish_start(&cluster, quotas, store.clone()) => started,
        signal = signals.recv() => Err(interrupted(signal)),
    };
    let page = match started {
        Ok(page) => page,
        Err(failure) => return signals.unless_forced(cluster.stop()).await.and(Err(failure)),
    };

    let mut links = format!("Open {}://{}/ to watch the cluster.\n", transport.scheme, cluster.manager.http);
    links.extend(page.iter().map(|page| format!("See its objects at {}\n", page.link)));
    let banner = links + &banner(&plan, copies, store.as_deref(), &cluster, &transport, began);

    let manager = cluster.manager.grpc;
    let cluster = Arc::new(Mutex::new(Some(cluster)));
    let control = Control::listen(Arc::clone(&cluster), manager, plan.executors + copies).await;
    // The control port may have failed, or the terminal be gone. The cluster still stops in order.
    let served = async {
        let control = control?;
        say(&banner)?;
        let signal = signals.recv().await;
        say(&format!("{signal}: stopping")).map(|()| control)
    };
    let served = served.await;

    let stopping = async {
        if let Some(cluster) = cluster.lock().await.take() {
            cluster.stop().await;
        }
    };
    signals.unless_forced(stopping).await?;
    served.map(|_| Exit::Fine)
}

fn banner(
    plan: &Plan,
    copies: usize,
    store: Option<&str>,
    cluster: &Cluster,
    transport: &Transport,
    began: Instant,
) -> String {
    let Transport { scheme, curl, config, .. } = transport;
    let manager = &cluster.manager;
    let gateway = &cluster.gateway;
    let Plan { executors, folder, .. } = plan;
    let shards = manager.handle.published().table().routes.len();
    let me = invoked_as();
    // Each suggested command names its cluster, because other clusters may run beside it.
    let at = format!("--manager {}", manager.grpc);
    let url = format!("{scheme}://{}", gateway.http);
    let api =
        if gateway.api == gateway.http { String::new() } else { format!(", own routes {scheme}://{}", gateway.api) };
    // A URL of PostgreSQL may have a password, and the user knows it anyway.
    let database = store.filter(|url| url.starts_with("sqlite:")).map(|url| format!("  database {url}\n"));
    let database = database.unwrap_or_default();

    let (running, to_try) = if copies > 0 {
        let kill = if copies > 1 { format!("\n  {me} dev kill executor-1 {at}") } else { String::new() };
        let processes = if copies > 1 { format!("{copies} processes") } else { "one process".to_owned() };
        let running = format!("a manager, a gateway and {processes} of your application serve {shards} shards");
        let to_try = format!("{}{kill}\n  {me} objects list {at}", example_request(&url, cluster.keys.first()));
        (running, to_try)
    } else if *executors == 0 {
        let key_header = KeySource::Header("Leasehold-Key".to_owned());
        let request = example_request(&url, Some(cluster.keys.first().unwrap_or(&key_header)));
        let running = format!("a manager and a gateway wait for your service to hold {shards} shards");
        // The `/v1/where` example goes to the manager. With `--key`, the gateway might forward that path to the
        // service.
        let to_try = format!(
            "# Start your service, and let it join {}. Then:\
             \n  {request}\n  curl {scheme}://{}/v1/where/alice",
            manager.grpc, manager.http
        );
        (running, to_try)
    } else {
        let running = format!("a manager, {executors} executors and a gateway serve {shards} shards");
        let to_try = format!(
            "{curl} -X POST {url}/v1/agents/counter/hello/increment\n  {me} explain counter/hello {at}{config}\
             \n  {me} dev kill executor-2 {at}"
        );
        (running, to_try)
    };

    format!(
        "\n{running} (ready in {:.1} s)\n\
         \n  manager  gRPC {}, HTTP {scheme}://{}\n  gateway  gRPC {}, HTTP {scheme}://{}{api}\n  data     {}\n{database}\
         \nTry, in another terminal:\n\
         \n  {to_try}\n  {me} status {at}{config}\n\
         \nCtrl-C ends everything.",
        began.elapsed().as_secs_f64(),
        manager.grpc,
        manager.http,
        gateway.grpc,
        gateway.http,
        folder.display(),
    )
}

/// A command that sends a request with the key `alice` in the place that `source` names.
fn example_request(url: &str, source: Option<&KeySource>) -> String {
    match source {
        Some(KeySource::Path(prefix) | KeySource::RestOfPath(prefix)) => {
            let segments = prefix.iter().map(|segment| if segment == "*" { "any" } else { segment });
            format!("curl {url}/{}", Vec::from_iter(segments.chain(["alice"])).join("/"))
        }
        Some(KeySource::Query(name)) => format!("curl '{url}/?{name}=alice'"),
        Some(KeySource::Cookie(name)) => format!("curl -b '{name}=alice' {url}/"),
        Some(KeySource::Header(name)) => format!("curl -H '{name}: alice' {url}/alice"),
        None => format!("curl {url}/alice"),
    }
}

/// The command that starts this binary: its name if it is on `PATH`, and otherwise its path.
fn invoked_as() -> String {
    let name = "shard-manager";
    let paths = std::env::var_os("PATH").unwrap_or_default();
    if std::env::split_paths(&paths).any(|folder| folder.join(name).is_file()) {
        return name.to_owned();
    }

    let exe = std::env::current_exe().unwrap_or_else(|_| name.into());
    let here = std::env::current_dir().unwrap_or_default();
    exe.strip_prefix(&here).unwrap_or(&exe).display().to_string()
}
