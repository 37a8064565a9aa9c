//! `shard-manager objects drop`: removes an alarm, a message, a timer or tasks without running them.

use super::{NamespaceArgs, apply};
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, number};
use crate::operator::change::Change;
use crate::operator::namespace::HttpsArgs;
use crate::operator::{kept, object_id};
use leasehold_objects_calls::Operation;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("dropped").required(true))]
pub(in crate::cli::manager) struct DropArgs {
    /// The object's kind
    kind: String,
    /// The object's key
    #[arg(required_unless_present_any = ["task", "kept"])]
    key: Option<String>,
    /// The message, timer or task with this id, as `status` and `objects show` give it
    #[arg(long, value_name = "ID", group = "dropped", value_parser = number(1_i64, i64::MAX))]
    message: Option<i64>,
    /// The alarm
    #[arg(long, group = "dropped")]
    alarm: bool,
    /// The object's tasks of this definition. Without a key, those of the whole kind that have no try left
    #[arg(long, value_name = "NAME", group = "dropped")]
    task: Option<String>,
    /// With --task and no key: also those that wait or run
    #[arg(long, conflicts_with_all = ["key", "message", "alarm"])]
    all: bool,
    /// Without a key: all kept messages that objects of the kind have rejected
    #[arg(long, group = "dropped", conflicts_with_all = ["key", "all"])]
    kept: bool,
    /// With --kept: only those for this method
    #[arg(long, value_name = "NAME", requires = "kept", conflicts_with_all = ["message", "alarm", "task"])]
    method: Option<String>,
    #[command(flatten)]
    https: HttpsArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

pub(super) async fn run(args: DropArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let DropArgs { kind, key, message, alarm: _, task, all, kept, method, https, namespace } = args;
    let operation = message.map_or(Operation::DropAlarm, Operation::DropMessage);
    let change = match task {
        Some(task) => Change::drop_tasks(kind, task, key, all)?,
        None if kept => Change::of_kept(kept::Verb::Drop, kind, method)?,
        None => Change::Operate(object_id(&kind, &key.unwrap_or_default())?, operation),
    };
    apply(&change, &namespace.open(options).await?, https).await
}
