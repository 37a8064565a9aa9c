//! Finds the timers that are due, and the messages whose pause has ended.
//!
//! A shard is read on from the time up to which it is known. So a backlog is passed once, and hides nothing behind it.

use super::{Outbox, STORE_PAUSE, Work};
use leasehold_persistence::objects::messages::{TimedRead, Waiting};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The rows of a shard's first read. Each full page makes the next four times as long.
const FIRST_PAGE: u32 = 32;
/// Of one page, and about of all pages that are read together.
const MAX_ROWS: u32 = 8192;
/// The least time between two reads, so that timers that are due together share one.
const READ_PAUSE: Duration = Duration::from_millis(5);
/// The wall clock may jump, so it is read at least this often.
const LONGEST_SLEEP_MS: i64 = 1000;

impl Work {
    /// Has `read` go on from `time`.
    fn read_on(&mut self, read: &TimedRead, time: i64) {
        match &read.only {
            Some(routine) => self.shares.note_overflow(routine.clone(), read.shard, time),
            None => _ = self.times.note(read.shard, time),
        }
    }

    fn take_page(&mut self, read: &TimedRead, rows: &[Waiting], now: i64) {
        let (due, later) = rows.split_at(rows.partition_point(|row| row.time() <= now));
        due.iter().for_each(|row| self.take_due(row, read.only.is_some()));
        match (later.first(), due.get(read.limit as usize - 1).map(Waiting::time)) {
            (Some(next), _) => _ = self.times.note(read.shard, next.time()),
            // More have one time than a page holds. Each method reads its own.
            (None, Some(last)) if last == *read.times.start() && read.limit == MAX_ROWS => {
                due.iter().for_each(|row| self.shares.note_overflow(row.routine(), read.shard, last));
                self.read_on(read, last + 1);
            }
            (None, Some(last)) => {
                self.pages.extend(read.only.is_none().then_some((read.shard, (4 * read.limit).min(MAX_ROWS))));
                self.read_on(read, last);
            }
            (None, None) => {}
        }
    }

    /// Takes a row of the index of times.
    pub(super) fn take_due(&mut self, row: &Waiting, is_refill: bool) {
        if self.timers.contains_key(&row.id) || self.ended.as_ref().is_some_and(|ended| ended.contains(&row.id)) {
            return;
        }
        match self.serving.get_mut(&row.pair).filter(|_| !row.is_timer) {
            Some(has_news) => return *has_news = true,
            None if row.is_timer => _ = self.timers.insert(row.id, None),
            None => {
                self.ready.remove(&row.pair);
                self.serving.insert(row.pair.clone(), true);
            }
        }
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
        let (mut work, now, mut reads, mut rows) = (self.work(), self.storage.now_ms(), Vec::new(), 0);
        while rows < MAX_ROWS
            && let Some((from, shard)) = work.times.take_due(now)
        {
            let limit = work.pages.remove(&shard).unwrap_or(FIRST_PAGE);
            reads.push(TimedRead { shard, times: from..=i64::MAX, only: None, limit });
            rows += limit;
        }
        reads
    }

    /// Reads different shards. Returns how long to pause.
    async fn read_times(self: &Arc<Self>, mut reads: Vec<TimedRead>) -> Duration {
        // A shard that is not served is looked at again when it is.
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
                reads.iter().for_each(|read| self.work().read_on(read, *read.times.start()));
                return STORE_PAUSE;
            }
        };
        let (mut rest, mut work) = (&rows[..], self.work());
        for read in &reads {
            let own;
            (own, rest) = rest.split_at(rest.partition_point(|it| it.pair.shard == read.shard));
            work.take_page(read, own, self.storage.now_ms());
        }
        self.begin_deliveries(work);
        READ_PAUSE
    }
}
