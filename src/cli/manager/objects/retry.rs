//! `shard-manager objects retry`.

use crate::cli::manager::Asked;
use crate::cli::{Exit, Failure, show};
use leasehold_model::problem::ObjectName;
use leasehold_model::status::Detail;
use leasehold_rpc::manager::Manager;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(50);

/// The leader only passes the request on, so this waits until the owner has withdrawn the problem.
pub(super) async fn run(object: &ObjectName, ask: &Asked) -> Result<(), Failure> {
    let (manager, deadline) = (ask.manager(), Instant::now() + ask.timeout);
    let leader = ask.answer(manager.status(Detail::Brief)).await?.manager;
    ask.answer(manager.retry_object(object.clone())).await.map_err(|mut failure| {
        if failure.exit == Exit::Usage {
            failure.message += "; for a message or a timer, give its sender";
        }
        failure
    })?;
    let why = loop {
        let status = ask.answer(manager.status(Detail::Brief)).await?;
        match status.problems.iter().find(|it| it.problem.can_retry && it.problem.object.as_ref() == Some(object)) {
            _ if status.manager != leader => break "the leader has changed".to_owned(),
            None => return show(object, ask.json, || format!("{object} is retried")),
            Some(it) if !it.retrying => break format!("{} reports it again", it.executor),
            Some(it) if Instant::now() >= deadline => break format!("{} has not confirmed it yet", it.executor),
            Some(_) => sleep(POLL).await,
        }
    };
    Err(Failure::new(Exit::TryAgain, format!("{object} may have been retried: {why}; see `shard-manager status`")))
}
