//! The command line of `shard-executor`.

use super::agents::{AgentsArgs, DeleteArgs, agents, delete};
use super::config::{self, ConfigCommand, ConfigOptions};
use super::hold::{HoldArgs, hold, testkit};
use super::load::{Counting, LoadArgs, counts, load};
use super::oplog::{self, OplogArgs};
use super::target::{Interrupted, TargetArgs, until_signal};
use super::{Exit, Failure, LogOptions, QUIET, Signals, init_logging, patiently, show};
use crate::serve::certificate;
use crate::serve::gateway::{self, GatewayProcess, service_dialer};
use clap::{Parser, Subcommand};
use leasehold_config::{ExecutorConfig, GatewayConfig, typed};
use leasehold_gateway::router::{MayHaveRun, WITHIN_MOST};
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::{Address, AgentId, InvalidValue};
use leasehold_rpc::security::Security;
use serde::Serialize;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// Holds shards by lease and runs the agents on them; routes calls to whoever does.
#[derive(Debug, Parser)]
#[command(name = "shard-executor", version = crate::VERSION, max_term_width = 100)]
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
    /// Run an executor until it is told to stop
    Serve,
    /// Run a gateway: HTTP requests with a key, and calls of agents, are routed to the owner of their shard
    Route(RouteArgs),
    /// Keep the lease for an application in any language, which talks to it over a Unix socket
    Hold(HoldArgs),
    /// Serve the testkit of a Python or TypeScript package, on standard input and output
    #[command(hide = true)]
    Testkit,
    /// Call an agent once
    Invoke(InvokeArgs),
    /// Delete an agent with everything it remembers; one that is not there is as good as deleted
    Delete(DeleteArgs),
    /// List agents, of one shard or of all
    Agents(AgentsArgs),
    /// Count every word or line of a file through agents, and say how that went
    Load(LoadArgs),
    /// Read back what a load counted: one line per word, `COUNT WORD`
    Counts(Counting),
    /// Read a store of oplogs from outside: check what the fence promises, dump, count
    Oplog(OplogArgs),
    /// The configuration of `serve`, or of `route` with `--route`
    Config {
        /// Of the gateway
        #[arg(long)]
        route: bool,
        #[command(subcommand)]
        command: ConfigCommand,
    },
}

/// Arguments of `route`. Flags are stronger than `--set`, the environment and the file.
#[derive(Debug, Clone, clap::Args)]
struct RouteArgs {
    /// A manager to read the routing table from; may be given several times
    #[arg(long = "manager", value_name = "HOST:PORT", value_delimiter = ',')]
    managers: Vec<Address>,
    /// Where to serve gRPC
    #[arg(long, value_name = "IP:PORT")]
    grpc: Option<SocketAddr>,
    /// Where to serve HTTP
    #[arg(long, value_name = "IP:PORT")]
    http: Option<SocketAddr>,
}

/// Arguments of `invoke`.
#[derive(Debug, Clone, clap::Args)]
struct InvokeArgs {
    /// The agent, as `type/id`
    agent: AgentId,
    /// The method
    method: String,
    /// The argument as JSON [default: null]
    argument: Option<String>,
    /// How long to try, through every move of the agent's shard
    #[arg(long, default_value = "30s", value_parser = within)]
    timeout: Duration,
    /// Run the call at most once under this key, 1 to 128 bytes without control characters [default: a fresh one]
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
    /// For programs: the answer with shard, epoch, executor, and whether it was replayed
    #[arg(long)]
    json: bool,
}

/// Parses the `--timeout` of a call.
pub(super) fn within(text: &str) -> Result<Duration, String> {
    let within = Some(typed::short_duration(text)?).filter(|it| (Duration::from_millis(1)..=WITHIN_MOST).contains(it));
    within.ok_or_else(|| "expected a duration such as 5s or 250ms, 1ms to 1h".to_owned())
}

/// Runs the command.
///
/// # Errors
/// Why it failed, with the exit code.
pub async fn run(cli: Cli) -> Result<Exit, Failure> {
    let Cli { log, config: options, command } = cli;
    // The commands that run a server set up logging themselves.
    if let Command::Serve = command {
        return super::serve::executor(&options, &log).await;
    }
    if let Command::Route(args) = command {
        return route(args, &options, &log).await;
    }
    if let Command::Hold(args) = command {
        return hold(args, &log).await;
    }
    if let Command::Testkit = command {
        return testkit().await;
    }

    init_logging(&log, QUIET)?;
    match command {
        Command::Serve | Command::Route(_) | Command::Hold(_) | Command::Testkit => unreachable!("handled above"),
        Command::Invoke(args) => invoke(args, &options).await,
        Command::Delete(args) => delete(args, &options).await,
        Command::Agents(args) => agents(args, &options).await,
        Command::Load(args) => load(args, &options).await,
        Command::Counts(args) => counts(args, &options).await,
        Command::Oplog(args) => oplog::run(args, &options).await,
        Command::Config { route: true, command } => {
            if let ConfigCommand::Check = command {
                let loaded = options.load::<GatewayConfig>(Vec::new())?;
                let security = Security::load(&loaded.security)?;
                certificate::check_gateway(&security, loaded.config.tunnels.as_ref())?;
                gateway::access(&loaded.config, &security)?;
                service_dialer(&loaded, &security)?;
            }
            config::run::<GatewayConfig>(&options, &command)
        }
        Command::Config { route: false, command } => {
            if let ConfigCommand::Check = command {
                super::serve::check(&options).await?;
            }
            config::run::<ExecutorConfig>(&options, &command)
        }
    }
}

async fn route(args: RouteArgs, config: &ConfigOptions, log: &LogOptions) -> Result<Exit, Failure> {
    let managers: Vec<_> = args.managers.iter().map(Address::to_string).collect();
    let flags = [
        (!managers.is_empty()).then(|| format!("route.managers={}", managers.join(","))),
        args.grpc.map(|grpc| format!("listen.grpc={grpc}")),
        args.http.map(|http| format!("listen.http={http}")),
    ];
    let loaded = config.load::<GatewayConfig>(flags.into_iter().flatten().collect())?;

    init_logging(log, loaded.config.log)?;
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }

    let mut signals = Signals::for_server()?;
    let gateway = GatewayProcess::from_loaded(&loaded).await?;
    let api = (gateway.api != gateway.http).then(|| tracing::field::display(gateway.api));
    tracing::info!(grpc = %gateway.grpc, http = %gateway.http, api, "routing");

    let signal = tokio::select! {
        signal = signals.recv() => signal,
        failure = gateway.rejected() => {
            gateway.stop().await;
            return Err(failure);
        }
        why = gateway.ended() => {
            gateway.stop().await;
            return Err(Failure::new(Exit::Failed, why));
        }
    };

    tracing::info!(%signal, "stopping; a later Ctrl-C stops at once");
    signals.unless_forced(gateway.stop()).await?;
    Ok(Exit::Fine)
}

async fn invoke(args: InvokeArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let InvokeArgs { agent, method, argument, timeout, idempotency_key, target, json } = args;
    if let Some(argument) = &argument {
        serde_json::from_str::<serde::de::IgnoredAny>(argument)
            .map_err(|error| InvalidValue::new("argument", argument, format!("one JSON value ({error})")))?;
    }

    let payload = argument.map(String::into_bytes).unwrap_or_default();
    let invocation = Invocation { agent, method, payload, idempotency_key };
    let target = target.target(options)?;
    let mut signals = Signals::listen()?;

    let doubt = MayHaveRun::default();
    let call = patiently(target.call_in_doubt(invocation, timeout, &doubt), timeout);
    let messages =
        Interrupted { may_have_run: "the call may have run", has_not_run: "the call has not run: nobody took it" };
    let answer = until_signal(call, &mut signals, &doubt, messages).await?;
    show(&Answered::from(&answer), json, || String::from_utf8_lossy(&answer.payload).into_owned())?;
    Ok(Exit::Fine)
}

/// An answer for programs.
#[derive(Debug, Serialize)]
struct Answered {
    payload: Value,
    shard: u32,
    epoch: u64,
    executor: String,
    replayed: bool,
}

impl From<&InvocationAnswer> for Answered {
    fn from(answer: &InvocationAnswer) -> Self {
        // An agent's answer should be JSON. If it is not, its text is of more use than an error.
        let payload = serde_json::from_slice(&answer.payload)
            .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&answer.payload).into_owned()));
        Self {
            payload,
            shard: answer.shard.0,
            epoch: answer.epoch.get(),
            executor: answer.executor.to_string(),
            replayed: answer.replayed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn bad_arguments_are_refused_and_good_ones_are_not() {
        let rows = [
            ("invoke counter/a increment", true),
            ("invoke counter/a increment {} --timeout 5s --idempotency-key k --json --manager a:1 --manager b:2", true),
            ("invoke counter/a increment --gateway 127.0.0.1:7490", true),
            ("invoke counter increment", false),
            ("invoke counter/a increment --timeout 5", false),
            ("invoke counter/a increment --timeout 2h", false),
            ("invoke counter/a increment --manager nowhere", false),
            ("delete counter/a --timeout 5s --json --manager a:1 --manager b:2", true),
            ("delete counter/a --gateway 127.0.0.1:7490", true),
            ("delete counter", false),
            ("agents", true),
            ("agents --shard 3 --after counter/a --limit 10 --json --manager a:1", true),
            ("agents --after counter/a", false),
            ("agents --limit 0", false),
            ("route --manager a:1 --grpc 127.0.0.1:0 --http 127.0.0.1:0", true),
            ("route --grpc 7490", false),
            ("load file --per word --type tally --concurrency 8 --limit 10 --run-id r --progress p", true),
            ("load file --concurrency 0", false),
            ("load file --concurrency 4097", false),
            ("load file --repeat 0", false),
            ("load file --per letter", false),
            ("counts file --type tally --json", true),
        ];
        for (line, accepted) in rows {
            let parsed = Cli::try_parse_from(std::iter::once("shard-executor").chain(line.split(' ')));
            assert_eq!(parsed.is_ok(), accepted, "{line}: {:?}", parsed.err().map(|error| error.to_string()));
        }
    }
}
