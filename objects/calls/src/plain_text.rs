//! Tells a worker or a command whether it may send its tokens in plain text (A10).
//!
//! Such a process first tries the TLS that units (`shard-manager up`) derive from their tokens. If a manager lacks that,
//! the database decides: plain text is allowed if no units run the cluster, or if their rows call for the waiver. A
//! process without the database cannot know, and connects as it would to separate managers.

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use leasehold_model::ClusterName;
use leasehold_model::contact::calls_for_waiver;
use leasehold_objects_storage::lock;
use leasehold_persistence::election::look_up_unit_notes;
use leasehold_rpc::security::PlainTextCheck;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// For how long an answer of the database is used.
const FRESH: Duration = Duration::from_secs(2);

/// What the database says.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Finding {
    /// No units run the cluster. That does not change while a process runs.
    NoUnits,
    Waived,
    /// The rows call for no waiver, or cannot be read.
    Protected,
}

/// A look-up that all connections share. It goes on if they give up waiting, so that a later one gets its answer.
type LookUp = Shared<BoxFuture<'static, (Finding, Instant)>>;

/// The check for a process that knows the URL of its cluster's database and the cluster's name, or does not.
#[must_use]
pub fn plain_text_check(database: Option<(String, ClusterName)>) -> PlainTextCheck {
    let latest = Mutex::new(None::<LookUp>);
    PlainTextCheck(Arc::new(move || {
        let Some((url, cluster)) = &database else { return std::future::ready(true).boxed() };

        let mut latest = lock(&latest);
        let is_stale = |(finding, at): (Finding, Instant)| finding != Finding::NoUnits && at.elapsed() >= FRESH;
        latest.take_if(|last| last.clone().now_or_never().is_some_and(is_stale));
        let look_up = latest.get_or_insert_with(|| begin(url.clone(), cluster.clone()));
        look_up.clone().map(|(finding, _)| finding != Finding::Protected).boxed()
    }))
}

fn begin(url: String, cluster: ClusterName) -> LookUp {
    let task = tokio::spawn(async move { (find(&url, &cluster).await, Instant::now()) });
    task.map(|ended| ended.unwrap_or_else(|_| (Finding::Protected, Instant::now()))).boxed().shared()
}

async fn find(url: &str, cluster: &ClusterName) -> Finding {
    match look_up_unit_notes(url, cluster).await {
        Ok(None) => Finding::NoUnits,
        Ok(Some(notes)) if calls_for_waiver(&notes) => Finding::Waived,
        Ok(Some(_)) => Finding::Protected,
        Err(error) => {
            tracing::warn!(%error, "a manager has no TLS, and the database does not say whether that is right");
            Finding::Protected
        }
    }
}
