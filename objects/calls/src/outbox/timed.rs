//! Finds the timers and tasks that are due, and the messages whose pause has ended, by reading the index of times.
//!
//! Rows that do not fit their method's queue are noted as that method's overflow, and skipped. There are three sorts of
//! reads, and they take turns, so that none waits for a backlog that another is reading:
//!
//! - A read of the *present* continues from the time at which the shard's last one stopped. After a full page it jumps
//!   towards the current time.
//! - A [pass](super::passes) reads what those reads have jumped over.
//! - A *refill* reads the overflow of one method.

use super::{Outbox, STORE_PAUSE, Work};
use leasehold_persistence::objects::messages::{TimedRead, Waiting};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The rows of a shard's first read.
pub(super) const FIRST_PAGE: u32 = 32;
/// The most rows of one page. All pages that are read together also have about this many at most.
pub(super) const MAX_ROWS: u32 = 8192;
/// A jump divides the distance to the current time by this. It stops short of that time, so that the work which fell due
/// just before, as during a restart, need not wait for the pass either.
const JUMP_DIVISOR: i64 = 64;
/// While a shard has a pass, its reads of the present do not jump unless they are this far behind. Otherwise a steady
/// flow of many timers would keep adding new work to the end of that pass.
const MAX_LAG_MS: i64 = 1000;
/// The least time between two reads, so that timers that are due together share one.
const READ_PAUSE: Duration = Duration::from_millis(5);
/// The wall clock may jump, so it is read at least this often.
const LONGEST_SLEEP_MS: i64 = 1000;

/// The length of the page that follows a full one of `rows`.
pub(super) fn next_page(rows: u32) -> u32 {
    (4 * rows).min(MAX_ROWS)
}

/// Why the index of times is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Present,
    Pass,
    Refill,
}

impl Work {
    /// The reads of the present for the shards whose time has come.
    fn take_due_shards(&mut self, now: i64) -> Vec<TimedRead> {
        let mut reads = Vec::new();
        let mut rows = 0;
        while rows < MAX_ROWS
            && let Some((from, shard)) = self.times.take_due(now)
        {
            let limit = self.pages.remove(&shard).unwrap_or(FIRST_PAGE);
            reads.push(TimedRead { shard, times: from..=i64::MAX, only: None, limit });
            rows += limit;
        }
        reads
    }

    /// Schedules `read` again, after it has failed. A pass has kept its place, and needs nothing.
    fn read_again(&mut self, read: &TimedRead, purpose: Purpose) {
        let from = *read.times.start();
        if let Some(routine) = &read.only {
            self.shares.note_overflow(routine.clone(), read.shard, from);
        } else if purpose == Purpose::Present {
            self.times.note(read.shard, from);
        }
    }

    /// Queues the due `rows` that `read` has returned, and notes where to continue.
    fn take_page(&mut self, read: &TimedRead, purpose: Purpose, rows: &[Waiting], now: i64) {
        let (due, later) = rows.split_at(rows.partition_point(|row| row.time() <= now));
        for row in due {
            self.take_due(row, purpose == Purpose::Refill);
        }
        if let Some(next) = later.first() {
            self.times.note(read.shard, next.time());
        }

        // Only a page that is full of due rows can have more of them behind it.
        let Some(mut from) = due.get(read.limit as usize - 1).map(Waiting::time) else {
            if purpose == Purpose::Pass {
                self.passes.end_range(read.shard);
            }
            return;
        };

        if from == *read.times.start() && read.limit == MAX_ROWS {
            // Even the largest page is filled by rows with one and the same time. Reading on from that time would
            // return the same page again. So skip that time here, and note it as overflow of these rows' methods, whose
            // refills will read it.
            for row in due {
                self.shares.note_overflow(row.routine(), read.shard, from);
            }
            from += 1;
        }

        if let Some(routine) = &read.only {
            self.shares.note_overflow(routine.clone(), read.shard, from);
        } else if purpose == Purpose::Pass {
            self.passes.read_on(read.shard, from);
        } else {
            self.catch_up(read, from, now);
        }
    }

    /// Continues a `read` of the present whose page was full. The rows from the time `from` on are yet to be read.
    fn catch_up(&mut self, read: &TimedRead, from: i64, now: i64) {
        let lag_ms = (now - from).max(0);
        if lag_ms < MAX_LAG_MS && self.passes.contains(read.shard) {
            self.pages.insert(read.shard, next_page(read.limit));
            self.times.note(read.shard, from);
            return;
        }

        let last_skipped = now - lag_ms / JUMP_DIVISOR;
        self.passes.add(read.shard, from..=last_skipped);
        self.times.note(read.shard, last_skipped + 1);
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
    /// Reads the index of times whenever a shard's time has come, a pass is under way, or a queue wants a refill. It
    /// never returns.
    pub(super) async fn serve_timed(self: &Arc<Self>) {
        loop {
            let clock_moved = self.storage.clock_moved();
            let wait_ms = self.work().times.first().saturating_sub(self.storage.now_ms());
            let has_pass = !self.work().passes.is_empty();
            if wait_ms > 0 && !has_pass && !self.work().shares.wants_refill() {
                let wait = Duration::from_millis(wait_ms.min(LONGEST_SLEEP_MS).cast_unsigned());
                tokio::select! {
                    biased;
                    () = self.times_changed.notified() => {}
                    () = clock_moved => {}
                    () = sleep(wait) => {}
                }
                continue;
            }

            self.work().ended = Some(HashSet::new());
            let present = self.work().take_due_shards(self.storage.now_ms());
            let mut pause = self.read_times(present, Purpose::Present).await;

            self.work().passes.retain(|shard| self.storage.served(shard).is_some());
            let passes = self.work().passes.next_reads();
            pause = pause.max(self.read_times(passes, Purpose::Pass).await);

            let refills = self.work().shares.take_refills(self.storage.now_ms());
            for refill in refills {
                pause = pause.max(self.read_times(vec![refill], Purpose::Refill).await);
            }
            self.work().ended = None;

            sleep(pause).await;
        }
    }

    /// Carries out `reads`, which must be of different shards, and queues what is due. Returns how long to pause.
    async fn read_times(self: &Arc<Self>, mut reads: Vec<TimedRead>, purpose: Purpose) -> Duration {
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
                    self.work().read_again(read, purpose);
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
            work.take_page(read, purpose, own, self.storage.now_ms());
        }
        self.begin_deliveries(work);
        READ_PAUSE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_objects_storage::ObjectId;
    use leasehold_persistence::objects::messages::{MessageId, Pair};

    const NOW: i64 = 1_000_000_000;
    const HOUR_MS: i64 = 3_600_000;
    /// The rows of a backlog. A pass needs a dozen reads for them.
    const BACKLOG: i64 = 80_000;

    /// The index of times of shard 0, and what the outbox knows of it. Nothing is delivered.
    struct Shard {
        rows: Vec<Waiting>,
        work: Work,
    }

    impl Shard {
        /// A new shard, with a timer of the method `busy` at each of `times`.
        fn with_backlog(times: impl Iterator<Item = i64>) -> Self {
            let rows = (1..).zip(times).map(|(id, due)| timer(id, "busy", due)).collect();
            let mut work = Work::default();
            work.times.note(0, 0);
            Self { rows, work }
        }

        /// Stores a timer of the method `other`, and returns its id.
        fn add_other(&mut self, due: i64) -> MessageId {
            let id = MessageId::try_from(self.rows.len()).unwrap() + 1;
            let place = self.rows.partition_point(|row| row.due <= due);
            self.rows.insert(place, timer(id, "other", due));
            id
        }

        fn read(&mut self, reads: Vec<TimedRead>, purpose: Purpose) {
            for read in reads {
                let start = self.rows.partition_point(|row| row.due < *read.times.start());
                let end = self.rows.partition_point(|row| row.due <= *read.times.end());
                let page = &self.rows[start..end.min(start + read.limit as usize)];
                self.work.take_page(&read, purpose, page, NOW);
            }
        }

        fn take_turns(&mut self) {
            let present = self.work.take_due_shards(NOW);
            self.read(present, Purpose::Present);
            let passes = self.work.passes.next_reads();
            self.read(passes, Purpose::Pass);
        }

        fn has_queued(&self, id: MessageId) -> bool {
            self.work.timers.contains_key(&id)
        }
    }

    fn timer(id: MessageId, method: &str, due: i64) -> Waiting {
        let object = ObjectId { kind: "room".into(), key: "a".into() };
        Waiting {
            id,
            pair: Pair { shard: 0, from: object.clone(), to: object },
            method: method.into(),
            due,
            is_timer: true,
            is_cancelled: false,
            retry_at: None,
            failures: 0,
            error: None,
            backlog: 1,
        }
    }

    fn over_the_last_hour() -> impl Iterator<Item = i64> {
        (0..BACKLOG).map(|nth| NOW - HOUR_MS + nth * HOUR_MS / BACKLOG)
    }

    #[tokio::test]
    async fn m15_a_timer_that_falls_due_now_is_found_without_reading_the_backlog_before_it() {
        let spread = Shard::with_backlog(over_the_last_hour());
        let burst = Shard::with_backlog((0..BACKLOG).map(|nth| NOW - 900 + nth / 1000));
        for mut shard in [spread, burst] {
            let other = shard.add_other(NOW);

            (0..3).for_each(|_| shard.take_turns());

            assert!(shard.has_queued(other));
        }
    }

    #[tokio::test]
    async fn m15_every_timer_within_a_backlog_is_found_although_the_shard_keeps_being_read_anew() {
        let mut shard = Shard::with_backlog(over_the_last_hour());
        let others = Vec::from_iter((0..=22).map(|power| shard.add_other(NOW - (1 << power))));

        for turn in 0..60 {
            if turn % 5 == 0 {
                shard.work.times.note(0, 0);
            }
            shard.take_turns();
        }

        let missed = Vec::from_iter(others.into_iter().filter(|id| !shard.has_queued(*id)));
        assert_eq!(missed, [0; 0]);
    }

    #[tokio::test]
    async fn m15_the_reads_end_once_a_backlog_has_been_passed() {
        let mut shard = Shard::with_backlog(over_the_last_hour());

        (0..40).for_each(|_| shard.take_turns());

        assert!(shard.work.passes.is_empty());
        assert_eq!(shard.work.times.first(), i64::MAX);
    }
}
