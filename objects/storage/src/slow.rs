//! Names a slow callback in the log, and counts it in the metrics. It is never cancelled for being slow.

use super::Storage;
use leasehold_persistence::objects::ObjectId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

const SLOW_AFTER: Duration = Duration::from_secs(10);

/// Times a callback until it is dropped.
pub(super) struct Stopwatch {
    _running: oneshot::Sender<()>,
}

impl Stopwatch {
    pub fn start(storage: &Arc<Storage>, id: &ObjectId) -> Self {
        let storage = Arc::clone(storage);
        let id = id.clone();
        let began = Instant::now();
        let (running, mut ended) = oneshot::channel();
        tokio::spawn(async move {
            if timeout(SLOW_AFTER, &mut ended).await.is_err() {
                report(&storage, &id, began, ended).await;
            }
        });
        Self { _running: running }
    }
}

/// Logs and counts a slow callback until it has `ended`.
async fn report(storage: &Storage, id: &ObjectId, began: Instant, ended: oneshot::Receiver<()>) {
    let count = storage.metrics.alarms_slow.get_or_create(&[("kind", id.kind.clone())]).clone();
    let kind = &*id.kind;
    let key = &*id.key;
    tracing::warn!(kind, key, after = ?SLOW_AFTER, "the callback of an alarm is slow; it counts towards max_alarms until it ends");
    count.inc();

    // Nothing is ever sent. The stopwatch is dropped, which closes the channel.
    ended.await.ok();

    count.dec();
    tracing::info!(kind, key, took = ?began.elapsed(), "a slow callback of an alarm has ended");
}
