//! Problems that `status` shows for as long as a shard is held.

use futures::FutureExt;
use futures::future::RemoteHandle;
use leasehold_actors::extension::LeaseExt;
use leasehold_model::host_report::MAX_REASON;
use leasehold_model::problem::{ObjectName, Problem};
use leasehold_persistence::objects::ObjectId;
use leasehold_shards::Lease;

/// A problem is shown until this is dropped, or its lease is over.
pub type Shown = RemoteHandle<()>;

/// How a problem names its object.
#[must_use]
pub fn name(ObjectId { kind, key }: &ObjectId) -> ObjectName {
    ObjectName { kind: kind.to_string(), key: key.to_string() }
}

/// As much of `cause` as fits a problem. `status` adds the command that retries it.
#[must_use]
pub fn advice(cause: &str) -> String {
    const REMEDY: &str = ". Fix the cause";
    format!("{}{REMEDY}", &cause[..cause.floor_char_boundary(MAX_REASON - REMEDY.len())])
}

/// Shows a problem that cannot be retried.
pub fn show(lease: &Lease, problem: Problem) -> Shown {
    let (problem, lease) = (lease.report(problem), lease.clone());
    spawn(async move {
        lease.over().await;
        drop(problem);
    })
}

/// Runs `work`, which holds a problem.
pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Shown {
    let (work, shown) = work.remote_handle();
    tokio::spawn(work);
    shown
}
