//! `shard-executor delete` and `shard-executor agents`.

mod listing;

use super::config::ConfigOptions;
use super::executor::within;
use super::target::{Interrupted, ManagerArgs, TargetArgs, named, until_signal};
use super::{Exit, Failure, Signals, number, patiently, show, table};
use leasehold_config::{Configuration as _, ExecutorConfig};
use leasehold_gateway::router::MayHaveRun;
use leasehold_model::agents::ShardsQuery;
use leasehold_model::error::CallError;
use leasehold_model::message::RoutingTable;
use leasehold_model::refusal::Class;
use leasehold_model::{Address, AgentId, ShardId};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ExecutorClient;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use listing::{List, Listed};
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The pause between two attempts to list agents.
const PAUSE: Duration = Duration::from_millis(200);

/// Arguments of `delete`.
#[derive(Debug, Clone, clap::Args)]
pub struct DeleteArgs {
    /// The agent, as `type/id`
    agent: AgentId,
    /// How long to try, through every move of the agent's shard
    #[arg(long, default_value = "30s", value_parser = within)]
    timeout: Duration,
    #[command(flatten)]
    target: TargetArgs,
    /// For programs
    #[arg(long)]
    json: bool,
}

/// Arguments of `agents`.
#[derive(Debug, Clone, clap::Args)]
pub struct AgentsArgs {
    /// Only those of this shard
    #[arg(long, value_name = "NUMBER")]
    shard: Option<u32>,
    /// Only ids after this one, to go on where a list with --shard ended
    #[arg(long, value_name = "TYPE/ID", requires = "shard")]
    after: Option<AgentId>,
    /// At most so many
    #[arg(long, default_value_t = 1000, value_parser = number::<u32>(1, 1_000_000))]
    limit: u32,
    /// How long to try
    #[arg(long, default_value = "30s", value_parser = within)]
    timeout: Duration,
    #[command(flatten)]
    managers: ManagerArgs,
    /// For programs
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct Deleted {
    agent: String,
    shard: u32,
    epoch: u64,
    executor: String,
}

/// Deletes an agent.
///
/// # Errors
/// Why it could not, with the exit code.
pub(super) async fn delete(args: DeleteArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let DeleteArgs { agent, timeout, target, json } = args;
    let target = target.target(options)?;
    let mut signals = Signals::listen()?;

    let doubt = MayHaveRun::default();
    let call = patiently(target.delete(agent.clone(), timeout, &doubt), timeout);
    let messages = Interrupted {
        may_have_run: "it may have been deleted",
        has_not_run: "it has not been deleted: nobody took the call",
    };
    let answer = until_signal(call, &mut signals, &doubt, messages).await?;

    let deleted = Deleted {
        agent: agent.to_string(),
        shard: answer.shard.0,
        epoch: answer.epoch.get(),
        executor: answer.executor.to_string(),
    };
    show(&deleted, json, || format!("deleted {agent}"))?;
    Ok(Exit::Fine)
}

/// Lists agents.
///
/// # Errors
/// Why it could not, with the exit code.
pub(super) async fn agents(args: AgentsArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let json = args.json;
    let managers = args.managers.find(ExecutorConfig::BINARY, options)?;
    let within = args.timeout;
    let lister = Lister::new(args, options.dialer(ExecutorConfig::BINARY)?, &managers);
    let list = patiently(lister.list(), within).await?;

    show(&list, json, || {
        let mut table = table(&["agent", "shard", "executor", "standing"]);
        for Listed { agent, shard, executor, standing } in &list.agents {
            let executor = if executor.is_empty() { "(between owners)" } else { executor };
            table.add_row([agent.as_str(), &shard.to_string(), executor, standing]);
        }
        let more = if list.more { "\nthere are more: --limit, or --shard with --after" } else { "" };
        format!("{table}{more}")
    })?;
    Ok(Exit::Fine)
}

/// Lists agents by asking the owners of their shards, and tries again while shards move.
struct Lister {
    args: AgentsArgs,
    /// The managers, as error messages name them.
    asked: String,
    dialer: Dialer,
    managers: Managers,
    deadline: Instant,
}

impl Lister {
    fn new(args: AgentsArgs, dialer: Dialer, managers: &[Address]) -> Self {
        let asked = named(managers);
        let managers = Managers::dial(dialer.clone(), managers);
        let deadline = Instant::now() + args.timeout;
        Self { args, asked, dialer, managers, deadline }
    }

    async fn list(self) -> Result<List, Failure> {
        let mut routes = self.table().await?;
        let count = u32::try_from(routes.routes.len()).unwrap_or(u32::MAX);

        let shards = match self.args.shard {
            Some(shard) if shard >= count => {
                let message = format!("--shard {shard}: this cluster has shards 0 to {}", count.saturating_sub(1));
                return Err(Failure::new(Exit::Usage, message));
            }
            Some(shard) => shard..shard + 1,
            None => 0..count,
        };

        let query = ShardsQuery {
            shards: shards.map(ShardId).collect(),
            after: self.args.after.clone(),
            limit: self.args.limit,
        };

        loop {
            let ask = |address: &Address, executor| {
                let lister = &self;
                let client = ExecutorClient::new(self.dialer.dial(address)).of(executor);
                async move |query| lister.in_time(client.list_agents(query)).await
            };
            match listing::list(&routes, &query, ask).await {
                Ok(list) => return Ok(list),
                Err((_, error)) if self.pause_for_retry(&error).await => routes = self.table().await?,
                Err((whom, error)) => return Err(Failure::from(error).about(&whom)),
            }
        }
    }

    async fn table(&self) -> Result<Arc<RoutingTable>, Failure> {
        loop {
            match self.in_time(self.managers.routing()).await {
                Ok(routing) => return Ok(routing.table),
                Err(error) if self.pause_for_retry(&error).await => {}
                Err(error) => return Err(Failure::from(error).about(&self.asked)),
            }
        }
    }

    /// The answer to `call`, if it comes before the time is up.
    async fn in_time<T>(&self, call: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
        let late = |_| {
            let within = humantime::format_duration(self.args.timeout);
            Err(CallError::Unknown(format!("no answer within {within}")))
        };
        timeout_at(self.deadline, call).await.unwrap_or_else(late)
    }

    /// Returns whether another attempt may help and there is time for it. If so, it pauses first.
    async fn pause_for_retry(&self, error: &CallError) -> bool {
        let helps = match error {
            CallError::Refused(refusal) => refusal.class() == Class::Retry,
            CallError::Unreachable(_) | CallError::Unknown(_) => true,
        };
        let again = helps && Instant::now() + PAUSE < self.deadline;
        if again {
            sleep(PAUSE).await;
        }
        again
    }
}
