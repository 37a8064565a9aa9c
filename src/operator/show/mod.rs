//! Gathers all that is known about one object.
//!
//! Most of it is in the database, so an object can be shown even while the managers and its owner do not answer.

pub mod json;
mod task;

pub use task::Task;

use super::kept::{self, Detailed};
use super::namespace::{HttpsArgs, Namespace, unread};
use crate::cli::Failure;
use leasehold_model::message::ShardExplanation;
use leasehold_model::problem::ProblemStatus;
use leasehold_objects_calls::{Client, InstanceEnd, LiveStatus, RunningTurn};
use leasehold_objects_storage::{Error as CallError, ObjectId, problems};
use leasehold_persistence::objects::inspect::{Details, Extent};
use leasehold_rpc::manager::Manager;
use std::time::Duration;

/// What is known about one object.
pub struct Shown<'a> {
    pub namespace: &'a str,
    pub id: &'a ObjectId,
    pub shard: u32,
    pub stored: Details,
    /// How many kept messages it has sent or rejected, and the oldest of them.
    pub kept: (u64, Vec<Detailed>),
    /// What the cluster knows, or why no manager has answered.
    pub live: Result<Live, String>,
}

/// What the cluster knows.
pub struct Live {
    pub shard: ShardExplanation,
    pub problems: Vec<ProblemStatus>,
    /// The object's running *turn* (one method call or other exclusive access), if it has one. The error says why the
    /// owner has not answered.
    pub turn: Result<Option<RunningTurn>, String>,
    /// The object's live instance. `None` if its kind is not known to have any. The error is as for `turn`.
    pub instance: Result<Option<LiveStatus>, String>,
}

impl<'a> Shown<'a> {
    /// Reads the object from the database. If `https` is `Some`, it also asks the managers and the owner, and uses
    /// those settings to reach the owner.
    pub async fn read(
        namespace: &'a Namespace,
        id: &'a ObjectId,
        extent: Extent,
        https: Option<HttpsArgs>,
    ) -> Result<Self, Failure> {
        let shard = namespace.shard_of(&id.key).0;
        let stored = namespace.inspector.details(&namespace.name, id, shard, extent).await.map_err(unread)?;
        let kept = match extent.sent {
            Some(limit) => kept::of_object(namespace, id, limit).await?,
            None => (0, Vec::new()),
        };
        let live = match https {
            Some(https) => ask_cluster(namespace, id, https).await.map_err(|failure| failure.message),
            None => Err("the cluster was not asked".to_owned()),
        };
        Ok(Self { namespace: &namespace.name, id, shard, stored, kept, live })
    }

    /// Whether anything is stored, or a turn runs.
    pub fn is_there(&self) -> bool {
        let (kept, _) = self.kept;
        self.stored != Details::default()
            || kept > 0
            || self.live.as_ref().is_ok_and(|it| matches!(it.turn, Ok(Some(_))))
    }
}

async fn ask_cluster(namespace: &Namespace, id: &ObjectId, https: HttpsArgs) -> Result<Live, Failure> {
    let (ask, status) = namespace.cluster().await?;
    let shard = ask.answer(ask.manager().explain(namespace.shard_of(&id.key))).await?;

    let (turn, instance) = if shard.owner.is_none() {
        (Ok(None), Ok(None))
    } else {
        match namespace.ask_owners(&status, https).await {
            Ok(owners) => tokio::join!(ask_turn(&owners, id, ask.timeout), ask_instance(&owners, id, ask.timeout)),
            Err(failure) => (Err(failure.message.clone()), Err(failure.message)),
        }
    };

    let name = problems::name(id);
    let problems = status.problems.into_iter().filter(|it| it.problem.object.as_ref() == Some(&name)).collect();
    Ok(Live { shard, problems, turn, instance })
}

async fn ask_turn(owners: &Client, id: &ObjectId, timeout: Duration) -> Result<Option<RunningTurn>, String> {
    owners.running_turn(id.clone(), timeout).await.map_err(|error| error.to_string())
}

async fn ask_instance(owners: &Client, id: &ObjectId, timeout: Duration) -> Result<Option<LiveStatus>, String> {
    match owners.live_status(id.clone(), timeout).await {
        Ok(status) if status == LiveStatus::default() => Ok(None),
        Ok(status) => Ok(Some(status)),
        Err(CallError::UnknownMethod(_)) => Err("its owner does not report live objects".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Says why an instance has ended, as in "it was unused".
pub fn explain(end: &InstanceEnd) -> String {
    let why = match (end.cause.as_str(), &end.step) {
        ("failed", Some(step)) => return format!("its {step} failed"),
        ("idle", _) => "it was unused",
        ("moved", _) => "its shard left the process",
        ("deleted", _) => "the object was deleted",
        ("stale", _) => "the stored object changed without it",
        ("refused", _) => "its load was refused",
        // A newer package may know more causes.
        (other, _) => other,
    };
    why.to_owned()
}
