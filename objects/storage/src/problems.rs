//! Helpers for the problems that `status` shows. A problem lasts no longer than the lease of its shard.

use crate::Evidence;
use futures::FutureExt;
use futures::future::RemoteHandle;
use leasehold_actors::extension::LeaseExt;
use leasehold_model::host_report::MAX_REASON;
use leasehold_model::problem::{ObjectName, Problem};
use leasehold_persistence::objects::ObjectId;
use leasehold_shards::Lease;

const REMEDY: &str = ". Fix the cause";

/// A problem is shown until this is dropped, or its lease is over.
pub type Shown = RemoteHandle<()>;

/// How a problem names its object.
#[must_use]
pub fn name(ObjectId { kind, key }: &ObjectId) -> ObjectName {
    ObjectName { kind: kind.to_string(), key: key.to_string() }
}

/// The advice of a problem: as much of `cause` as fits, and "Fix the cause". `status` adds the command for a retry.
#[must_use]
pub fn advice(cause: &str) -> String {
    format!("{}{REMEDY}", &cause[..cause.floor_char_boundary(MAX_REASON - REMEDY.len())])
}

/// The [`advice`] for a failure of `subject`.
///
/// `status` names the `reporter`, so the text says if the failure happened in another process.
#[must_use]
pub fn failure_advice(subject: &str, Evidence { process, report, .. }: &Evidence, reporter: &str) -> String {
    let start = match process.as_deref().filter(|it| *it != reporter) {
        Some(other) => format!("it ran on {other}, not here; {subject}: "),
        None => format!("{subject}: "),
    };
    let summary = report.summary_within(MAX_REASON.saturating_sub(start.len() + REMEDY.len()));
    advice(&(start + &summary))
}

/// Shows a problem that cannot be retried.
pub fn show(lease: &Lease, problem: Problem) -> Shown {
    let problem = lease.report(problem);
    let lease = lease.clone();
    spawn(async move {
        lease.over().await;
        drop(problem);
    })
}

/// Spawns `work`, which keeps a problem shown. Dropping the result cancels it, and so ends the problem.
pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Shown {
    let (work, shown) = work.remote_handle();
    tokio::spawn(work);
    shown
}
