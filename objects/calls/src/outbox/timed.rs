//! Finds the timers and tasks that are due, and the messages whose pause has ended, by reading the index of times.
//!
//! Each read of a shard continues from the time at which the last one stopped. Rows that do not fit their method's
//! queue are noted as that method's overflow, and skipped. So the reads pass a backlog only once, and then reach the
//! work behind it.

use super::{Outbox, STORE_PAUSE, Work};
use leasehold_persistence::objects::messages::{TimedRead, Waiting};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The rows of a shard's first read. Each full page makes the next four times as long.
const FIRST_PAGE: u32 = 32;
/// The most rows of one page. All pages that are read together also have about this many at most.
const MAX_ROWS: u32 = 8192;
/// The least time between two reads, so that timers that are due together share one.
const READ_PAUSE: Duration = Duration::from_millis(5);
/// The wall clock may jump, so it is read at least this often.
const LONGEST_SLEEP_MS: i64 = 1000;

impl Work {
    /// Schedules a read that continues `read`, starting at `time`.
    fn read_on(&mut self, read: &TimedRead, time: i64) {
        match &read.only {
            Some(routine) => self.shares.note_overflow(routine.clone(), read.shard, time),
            None => _ = self.times.note(read.shard, time),
        }
    }

    /// Queues the due `rows` that `read` has returned, and notes where to continue.
    fn take_page(&mut self, read: &TimedRead, rows: &[Waiting], now: i64) {
        let is_refill = read.only.is_some();
        let (due, later) = rows.split_at(rows.partition_point(|row| row.time() <= now));
        for row in due {
            self.take_due(row, is_refill);
        }

        if let Some(next) = later.first() {
            self.times.note(read.shard, next.time());
            return;
        }

        // Only a full page can have more rows behind it.
        let Some(last) = due.get(read.limit as usize - 1).map(Waiting::time) else { return };
        if last == *read.times.start() && read.limit == MAX_ROWS {
            // Even the largest page is filled by rows with one and the same time. Reading on from that time would
            // return the same page again. So skip that time here, and note it as overflow of these rows' methods, whose
            // refills will read it.
            for row in due {
                self.shares.note_overflow(row.routine(), read.shard, last);
            }
            self.read_on(read, last + 1);
            return;
        }

        if !is_refill {
            self.pages.insert(read.shard, (4 * read.limit).min(MAX_ROWS));
        }
        self.read_on(read, last);
    }

    /// Queues a due row of the index of times, unless it is in memory already.
    pub(super) fn take_due(&mut self, row: &Waiting, is_refill: bool) {
        if self.timers.contains_key(&row.id) || self.ended.as_ref().is_some_and(|ended| ended.contains(&row.id)) {
            return;
        }

        if row.is_timer {
            self.timers.insert(row.id, None);
        } else if let Some(look_again) = self.serving.get_mut(&row.pair) {
            *look_again = true;
            return;
        } else {
            self.ready.remove(&row.pair);
            self.serving.insert(row.pair.clone(), true);
        }

        // A row that finds no room is forgotten again, and left to a refill.
        let Some(left) = self.shares.push_indexed(row.clone(), is_refill) else { return };
        if let Some(Some(next)) = self.timers.remove(&left.id) {
            self.times.note(left.pair.shard, next);
        }
        if !left.is_timer {
            self.serving.remove(&left.pair);
        }
        self.shares.note_overflow(left.routine(), left.pair.shard, left.time());
    }
}

impl Outbox {
    /// Reads the index of times whenever a shard's time has come, or a queue wants a refill. It never returns.
    pub(super) async fn serve_timed(self: &Arc<Self>) {
        loop {
            let wait_ms = self.work().times.first().saturating_sub(self.storage.now_ms());
            if wait_ms > 0 && !self.work().shares.wants_refill() {
                let wait = Duration::from_millis(wait_ms.min(LONGEST_SLEEP_MS).cast_unsigned());
                timeout(wait, self.times_changed.notified()).await.ok();
                continue;
            }

            self.work().ended = Some(HashSet::new());
            let mut pause = self.read_times(self.take_due_shards()).await;
            let refills = self.work().shares.take_refills(self.storage.now_ms());
            for refill in refills {
                pause = pause.max(self.read_times(vec![refill]).await);
            }
            self.work().ended = None;

            sleep(pause).await;
        }
    }

    fn take_due_shards(&self) -> Vec<TimedRead> {
        let mut work = self.work();
        let now = self.storage.now_ms();

        let mut reads = Vec::new();
        let mut rows = 0;
        while rows < MAX_ROWS
            && let Some((from, shard)) = work.times.take_due(now)
        {
            let limit = work.pages.remove(&shard).unwrap_or(FIRST_PAGE);
            reads.push(TimedRead { shard, times: from..=i64::MAX, only: None, limit });
            rows += limit;
        }
        reads
    }

    /// Carries out `reads`, which must be of different shards, and queues what is due. Returns how long to pause.
    async fn read_times(self: &Arc<Self>, mut reads: Vec<TimedRead>) -> Duration {
        // Skip the shards that are not served now. Each is read again once it is served.
        reads.retain(|read| self.storage.served(read.shard).is_some());
        if reads.is_empty() {
            return READ_PAUSE;
        }

        reads.sort_by_key(|read| self.storage.partition_of(read.shard));
        let read = self.storage.read_partitions(&reads, |it| it.shard, |store, name, it| store.timed(name, it));
        let rows = match read.await {
            Ok(rows) => rows,
            Err(error) => {
                tracing::debug!(%error, "timers cannot be read; trying again");
                for read in &reads {
                    self.work().read_on(read, *read.times.start());
                }
                return STORE_PAUSE;
            }
        };

        // The rows are grouped by shard, in the order of `reads`.
        let mut work = self.work();
        let mut rest = &rows[..];
        for read in &reads {
            let (own, later) = rest.split_at(rest.partition_point(|it| it.pair.shard == read.shard));
            rest = later;
            work.take_page(read, own, self.storage.now_ms());
        }
        self.begin_deliveries(work);
        READ_PAUSE
    }
}
