//! `shard-manager objects retry`: runs stopped, held or failing work again. Work is *held* while a circuit breaker
//! postpones it, because its code keeps crashing processes.

use super::apply;
use crate::cli::config::ConfigOptions;
use crate::cli::manager::ask;
use crate::cli::{Exit, Failure, number, show};
use crate::operator::change::Change;
use crate::operator::namespace::{HttpsArgs, Namespace};
use crate::operator::{kept, object_id, retry};
use leasehold_objects_calls::Operation;
use leasehold_objects_storage::problems;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("retried").required(true))]
pub(in crate::cli::manager) struct RetryArgs {
    /// The object's kind
    kind: String,
    /// The object's key
    #[arg(group = "retried")]
    key: Option<String>,
    /// With a key: interrupt its running tasks, and begin them again
    #[arg(long, conflicts_with_all = ["method", "task", "alarms"])]
    running: bool,
    /// With a key: only the failing or kept message, timer or task with this id
    #[arg(long, value_name = "ID", conflicts_with_all = ["running", "method", "task", "alarms"])]
    #[arg(value_parser = number(1_i64, i64::MAX))]
    message: Option<i64>,
    /// All messages and timers for this method of the kind
    #[arg(long, value_name = "NAME", group = "retried")]
    method: Option<String>,
    /// All held, failing and failed tasks of this definition
    #[arg(long, value_name = "NAME", group = "retried")]
    task: Option<String>,
    /// The held alarms of the kind
    #[arg(long, group = "retried")]
    alarms: bool,
    /// With --method: its kept messages instead, one by one. That creates the receivers that were deleted
    #[arg(long, requires = "method", conflicts_with_all = ["key", "task", "alarms"])]
    kept: bool,
    /// Without a key, or with --running or --message: the namespace of the objects [default: --name, or the only one in the database]
    #[arg(long)]
    namespace: Option<String>,
    #[command(flatten)]
    https: HttpsArgs,
    #[command(flatten)]
    ask: ask::Change,
}

pub(super) async fn run(args: RetryArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let RetryArgs { kind, key, running, message, method, task, alarms: _, kept, namespace, https, ask } = args;
    let operation = message.map(Operation::RetryMessage).or(running.then_some(Operation::RestartTasks));
    let change = match (key.map(|key| object_id(&kind, &key)).transpose()?, operation) {
        (None, _) if kept => Change::of_kept(kept::Verb::Retry, kind, method)?,
        (None, _) => Change::retry_all(kind, method, task)?,
        (Some(id), Some(operation)) => Change::Operate(id, operation),
        (Some(_), None) if namespace.is_some() => {
            return Err(Failure::new(Exit::Usage, "--namespace: with a key, it needs --running or --message"));
        }
        // Retrying a whole object goes through the leader, and needs no database.
        (Some(id), None) => {
            let name = problems::name(&id);
            let ask = ask.find(options).await?;
            let text = retry::object(&name, &ask).await?;
            return show(&name, ask.json, || text).map(|()| Exit::Fine);
        }
    };
    apply(&change, &Namespace::open(ask.find(options).await?, namespace).await?, https).await
}
