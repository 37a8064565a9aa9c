//! `shard-manager drain --wait`: waits until others own the shards of a drained executor.

use super::{Exit, Failure};
use leasehold_model::ExecutorName;
use leasehold_model::message::{ClusterStatus, NOBODY_TAKES};
use leasehold_rpc::api::ManagerApi;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause between two questions to the manager.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// Waits until `executor` holds no shard and no shard is unassigned. Managers may restart or fail over meanwhile.
///
/// # Errors
/// 75 when `within` has passed; 1 when waiting cannot help.
pub(super) async fn until_drained(
    manager: &dyn ManagerApi,
    executor: &ExecutorName,
    within: Duration,
) -> Result<(), Failure> {
    let mut obstacle = "the manager has not answered".to_owned();
    let drained = async {
        loop {
            obstacle = match manager.status().await.map_err(Failure::from) {
                Ok(status) => match remaining(&status, executor)? {
                    Some(remaining) => remaining,
                    None => return Ok(()),
                },
                Err(Failure { exit: Exit::NobodyAnswers | Exit::TryAgain, message }) => message,
                Err(failure) => return Err(failure),
            };
            sleep(POLL_PAUSE).await;
        }
    };
    let ended = timeout(within, drained).await;
    ended.unwrap_or_else(|_| {
        let within = humantime::format_duration(within);
        let why =
            format!("{executor} is not drained after {within}: {obstacle}; the drain goes on, run this again to wait");
        Err(Failure::new(Exit::TryAgain, why))
    })
}

/// What is still to be waited for.
fn remaining(status: &ClusterStatus, executor: &ExecutorName) -> Result<Option<String>, Failure> {
    let lives = || status.executors.iter().filter(|life| life.name == *executor);
    if lives().any(|life| !life.draining && !life.superseded) {
        return Err(Failure::new(Exit::Failed, format!("{executor} is not draining any more; drain it again")));
    }
    match (lives().map(|life| life.owned + life.releasing).sum::<u32>(), status.totals.unassigned) {
        (0, 0) => Ok(None),
        _ if status.nobody_takes() => {
            Err(Failure::new(Exit::Failed, format!("{executor} cannot hand off: {NOBODY_TAKES}")))
        }
        (0, unassigned) => Ok(Some(format!("{unassigned} shards have no owner yet"))),
        (held, _) => Ok(Some(format!("it holds {held} shards"))),
    }
}
