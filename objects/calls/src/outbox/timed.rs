//! Finds the timers that are due, and the messages whose pause has ended.

use super::{Outbox, STORE_PAUSE};
use leasehold_persistence::objects::messages::{MessageId, Waiting};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// One read takes so many from each of so many shards.
const SHARE: usize = 32;
const SHARDS: usize = 128;
/// The least time between two reads, so that timers that are due together share one.
const READ_PAUSE: Duration = Duration::from_millis(5);
/// The wall clock may jump, so it is read at least this often.
const LONGEST_SLEEP_MS: i64 = 1000;

/// One shard in a read of the index.
struct Reading {
    shard: u32,
    /// What ran before the read. Such a row may be outdated when the answer comes.
    running: HashSet<MessageId>,
}

impl Reading {
    /// One more row says when to read the shard next.
    fn limit(&self) -> usize {
        self.running.len() + SHARE + 1
    }
}

impl Outbox {
    pub(super) async fn serve_timed(self: &Arc<Self>) {
        loop {
            let wait_ms = self.work().times.first().saturating_sub(self.storage.now_ms());
            if wait_ms > 0 {
                let wait = Duration::from_millis(wait_ms.min(LONGEST_SLEEP_MS).cast_unsigned());
                timeout(wait, self.times_changed.notified()).await.ok();
                continue;
            }
            let pause = self.read_times(self.take_due_shards()).await;
            self.work().is_reading_times = false;
            sleep(pause).await;
        }
    }

    /// A shard that is not served is looked at again when it is.
    fn take_due_shards(&self) -> Vec<Reading> {
        let (mut work, now, mut readings) = (self.work(), self.storage.now_ms(), Vec::new());
        work.is_reading_times = true;
        while readings.len() < SHARDS
            && let Some((_, shard)) = work.times.take_due(now)
        {
            let running = work.timed.get(&shard).cloned().unwrap_or_default();
            readings.extend(self.storage.served(shard).map(|_| Reading { shard, running }));
        }
        readings
    }

    /// Returns how long to pause.
    async fn read_times(self: &Arc<Self>, readings: Vec<Reading>) -> Duration {
        let (store, namespace) = self.storage.store();
        let limits =
            Vec::from_iter(readings.iter().map(|it| (it.shard, u32::try_from(it.limit()).unwrap_or(u32::MAX))));
        let rows = match store.timed(namespace, &limits).await {
            Ok(rows) => rows,
            Err(error) => {
                tracing::debug!(%error, "timers cannot be read; trying again");
                readings.iter().for_each(|it| self.note_time(it.shard, self.storage.now_ms()));
                return STORE_PAUSE;
            }
        };
        let mut rest = &rows[..];
        for reading in &readings {
            let own;
            (own, rest) = rest.split_at(rest.partition_point(|it| it.pair.shard == reading.shard));
            for (at, row) in own.iter().filter(|it| !reading.running.contains(&it.id)).enumerate() {
                let time = row.retry_at.unwrap_or(row.due);
                if at == SHARE || time > self.storage.now_ms() {
                    // Not before now, or a shard with a backlog would always come first.
                    self.note_time(reading.shard, time.max(self.storage.now_ms()));
                    break;
                }
                self.begin_timed(row.clone()).await;
            }
        }
        READ_PAUSE
    }

    async fn begin_timed(self: &Arc<Self>, row: Waiting) {
        let (slot, own) = (self.slot().await, Arc::clone(self));
        let (mut work, shard, id) = (self.work(), row.pair.shard, row.id);
        if !row.is_timer {
            if let Some(has_news) = work.serving.get_mut(&row.pair) {
                *has_news = true;
                return;
            }
            work.ready.remove(&row.pair);
            work.serving.insert(row.pair.clone(), true);
        }
        work.timed.entry(shard).or_default().insert(id);
        tokio::spawn(async move {
            let again = match row.is_timer {
                true => own.deliver(&row, slot).await,
                false => Arc::clone(&own).serve_pair(row.pair.clone(), Some(row), slot).await,
            };
            let mut work = own.work();
            if work.timed.get_mut(&shard).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                work.timed.remove(&shard);
            }
            // A read may have skipped it while it ran.
            if again.is_some_and(|at| work.times.note(shard, at)) {
                own.times_changed.notify_one();
            }
        });
    }
}
