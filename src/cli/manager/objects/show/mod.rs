//! `shard-manager objects show`. The database has most of it, so it needs neither a manager nor the owner.

mod json;
mod render;
mod task;

use super::ObjectArgs;
use super::namespace::{HttpsArgs, Namespace, owners, unread};
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, show};
use leasehold_model::message::ShardExplanation;
use leasehold_model::problem::ProblemStatus;
use leasehold_objects_calls::{RunningTurn, SecretSource};
use leasehold_objects_storage::{ObjectId, problems};
use leasehold_persistence::objects::inspect::Details;
use leasehold_rpc::manager::Manager;

const NO_SECRET: &str =
    "the owner cannot be asked until the namespace has a secret; `shard-manager objects secret` makes one";

/// All that is known of one object.
struct Shown<'a> {
    namespace: &'a str,
    id: &'a ObjectId,
    shard: u32,
    stored: Details,
    /// Or why no manager has said it.
    live: Result<Live, String>,
}

/// What the cluster knows.
struct Live {
    shard: ShardExplanation,
    problems: Vec<ProblemStatus>,
    /// Or why the owner has not said it.
    turn: Result<Option<RunningTurn>, String>,
}

pub(super) async fn run(object: ObjectArgs, limit: u32, options: &ConfigOptions) -> Result<Exit, Failure> {
    let (id, https) = (object.id()?, object.https);
    let namespace = object.namespace.open(options).await?;
    let shard = namespace.shard_of(&id.key).0;
    let stored = namespace.inspector.details(&namespace.name, &id, shard, limit).await.map_err(unread)?;
    let live = ask_cluster(&namespace, &id, https).await.map_err(|failure| failure.message);
    let is_there = stored != Details::default() || live.as_ref().is_ok_and(|it| matches!(it.turn, Ok(Some(_))));
    let shown = Shown { namespace: &namespace.name, id: &id, shard, stored, live };
    show(&json::of(&shown), namespace.ask.json, || render::text(&shown))?;
    Ok(if is_there { Exit::Fine } else { Exit::Failed })
}

async fn ask_cluster(namespace: &Namespace, id: &ObjectId, https: HttpsArgs) -> Result<Live, Failure> {
    let (ask, status) = namespace.cluster().await?;
    let shard = ask.answer(ask.manager().explain(namespace.shard_of(&id.key))).await?;
    let turn = async {
        if shard.owner.is_none() {
            return Ok(None);
        }
        // Making a secret would make tables, and this command only looks.
        let secret =
            namespace.inspector.secret(&namespace.name).await.map_err(|it| it.to_string())?.ok_or(NO_SECRET)?;
        let owners = owners(ask, &status, SecretSource::Given(secret), https).await.map_err(|it| it.message)?;
        owners.running_turn(id.clone(), ask.timeout).await.map_err(|error| error.to_string())
    };
    let (turn, name) = (turn.await, problems::name(id));
    let problems = status.problems.into_iter().filter(|it| it.problem.object.as_ref() == Some(&name)).collect();
    Ok(Live { shard, problems, turn })
}
