//! Ends a starting manager if the cluster's leader is too old to run beside it.
//!
//! A leader refuses executors that are too old. But in a rollout, that would happen only once a new manager leads, and
//! would then stop the executors that still serve. This check stops the rollout at its first process instead.

use crate::cli::{Exit, Failure};
use leasehold_actors::manager::LeaderStatus;
use leasehold_model::program::Program;
use leasehold_model::status::Detail;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ManagerClient;
use leasehold_rpc::manager::Manager;
use tokio::sync::watch;

/// Asks the first leader that this manager learns of for its version.
///
/// # Errors
/// Exit code 78 if that leader is too old. A leader that does not answer is no reason to end.
pub(super) async fn check(
    own: Program,
    mut status: watch::Receiver<LeaderStatus>,
    dialer: Dialer,
) -> Result<(), Failure> {
    let leader = match status.wait_for(|it| it.leadership().is_some() || it.leader().is_some()).await {
        Ok(status) if status.leadership().is_none() => status.leader().cloned(),
        Ok(_) | Err(_) => None,
    };
    let Some(leader) = leader else { return Ok(()) };

    match ManagerClient::new(dialer.dial(&leader)).status(Detail::Full).await {
        Ok(status) => own
            .check_release(status.version.as_ref())
            .map_err(|why| Failure::new(Exit::BadConfiguration, format!("the leader at {leader} is too old: {why}"))),
        Err(error) => {
            tracing::debug!(%leader, %error, "the leader's version is not known");
            Ok(())
        }
    }
}
