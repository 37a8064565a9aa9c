//! Names a slow callback in the log and the metrics. It is never cancelled for being slow.

use super::Storage;
use leasehold_actors::labels::shows_keys;
use leasehold_persistence::objects::ObjectId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

const SLOW_AFTER: Duration = Duration::from_secs(10);
const UPDATE_EVERY: Duration = Duration::from_secs(1);
/// The most slow callbacks that have a metric series of their own. Callers choose the keys, so this needs a bound.
pub(super) const MAX_NAMED: usize = 32;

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
async fn report(storage: &Storage, id: &ObjectId, began: Instant, mut ended: oneshot::Receiver<()>) {
    let metrics = &storage.metrics;
    let labels = [("kind", id.kind.clone()), ("key", id.key.clone())];
    let count = metrics.alarms_slow.get_or_create(&[("kind", id.kind.clone())]).clone();
    let kind = &*id.kind;
    let key = &*id.key;
    tracing::warn!(kind, key, after = ?SLOW_AFTER, "the callback of an alarm is slow; it counts towards max_alarms until it ends");
    count.inc();

    let mut series_permit = None;
    loop {
        if series_permit.is_none() {
            series_permit = storage.slow_names.try_acquire().ok();
        }
        if series_permit.is_some() && shows_keys() {
            metrics.alarm_running.get_or_create(&labels).set(began.elapsed().as_secs().cast_signed());
        }
        if timeout(UPDATE_EVERY, &mut ended).await.is_ok() {
            break;
        }
    }

    count.dec();
    metrics.alarm_running.remove(&labels);
    tracing::info!(kind, key, took = ?began.elapsed(), "a slow callback of an alarm has ended");
}
