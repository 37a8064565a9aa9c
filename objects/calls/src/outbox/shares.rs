//! Divides the deliveries of a process fairly between methods, so that one method's backlog does not hold up the
//! others.
//!
//! Each method that has due work has a *share*: its queue, and its count of running deliveries. The next delivery goes
//! to the method with the fewest running. A share's *window* limits how many of its deliveries may run at once, and
//! widens as a burst of work goes on.
//!
//! Work that does not fit the queue is *overflow*. It stays in the database until a *refill* reads it from the index of
//! times.
//!
//! Nothing here does I/O or awaits.

use super::bypass::Bypass;
use crate::tasks::Tasks;
use leasehold_gateway::retry::Retrier;
use leasehold_gateway::router::RouterSettings;
use leasehold_objects_storage::{Backlog, Routine, Timetable};
use leasehold_persistence::objects::messages::{TimedRead, Waiting};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The most deliveries that run at once, for all methods together. A method may begin a delivery only while it has
/// fewer running than there are free places. So one method takes half of the places at most, and leaves room for the
/// others.
const MAX_RUNNING: usize = 1024;
/// The window at the start of a burst. It is small, so that a call does not have to wait behind all of the burst's
/// requests and database reads. It widens by one whenever a delivery ends, and by one after each [`WINDOW_STEP`].
const FIRST_WINDOW: usize = 32;
pub(super) const WINDOW_STEP: Duration = Duration::from_millis(20);
/// The most due messages and timers of one method in memory. The others wait in the index of times.
const MAX_QUEUED: usize = 4096;
/// Once this many tasks are queued, new tasks may use the bypass. Tasks are slow, so even a short queue means a long
/// wait.
const MANY_TASKS: usize = 64;

/// The work of one method.
struct Share {
    queue: Backlog<Waiting>,
    /// Takes turns with `queue`, so that work that falls due now does not wait for the whole backlog.
    bypass: Bypass,
    took_bypass: bool,
    running: usize,
    burst_began: Instant,
    /// The part of the window that does not depend on time. The full window is larger by one for each `WINDOW_STEP`
    /// since `burst_began`.
    base_window: usize,
    /// Each method has its own retrier, so that its slow receivers do not count against the messages of other methods.
    retrier: Arc<Retrier>,
    /// For each shard, the earliest time of what did not fit the queue.
    overflow: Timetable,
}

impl Default for Share {
    fn default() -> Self {
        let retrier = Arc::new(Retrier::new("deliveries", &RouterSettings::with_calls(MAX_RUNNING / 2)));
        Self {
            queue: Backlog::default(),
            bypass: Bypass::default(),
            took_bypass: false,
            running: 0,
            burst_began: Instant::now(),
            base_window: FIRST_WINDOW,
            retrier,
            overflow: Timetable::default(),
        }
    }
}

impl Share {
    fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.bypass.is_empty()
    }

    fn pop(&mut self) -> Option<Waiting> {
        self.took_bypass = self.queue.is_empty() || (!self.took_bypass && !self.bypass.is_empty());
        if self.took_bypass { self.bypass.pop() } else { self.queue.pop() }
    }

    /// Whether queued work could begin. Queued tasks do not count while their definition's `limit` is reached.
    fn has_waiting(&self, routine: &Routine, tasks: &Tasks) -> bool {
        !self.is_empty() && tasks.has_room_for(routine, self.running)
    }

    fn is_window_open(&self) -> bool {
        self.running < self.base_window + self.burst_began.elapsed().div_duration_f32(WINDOW_STEP) as usize
    }

    fn has_overflow(&self) -> bool {
        self.overflow.first() < i64::MAX
    }

    fn wants_refill(&self) -> bool {
        self.has_overflow() && self.queue.iter().len() < MAX_QUEUED / 8
    }
}

/// The shares of the methods that have work.
#[derive(Default)]
pub(super) struct Shares {
    all: BTreeMap<Routine, Share>,
    running: usize,
}

impl Shares {
    pub fn has_room_for(&self, message: &Waiting) -> bool {
        self.all.get(&message.routine()).is_none_or(|share| share.queue.iter().len() < MAX_QUEUED)
    }

    pub fn push(&mut self, message: Waiting) {
        let share = self.all.entry(message.routine()).or_default();
        // Treat this message as the start of a new burst, and reset the window. Without the reset, the window of a
        // method that always has some deliveries running would grow without end.
        if share.queue.is_empty() && share.burst_began.elapsed() > WINDOW_STEP * FIRST_WINDOW as u32 {
            share.burst_began = Instant::now();
            share.base_window = share.running + FIRST_WINDOW;
        }
        share.queue.push(message.due, message);
    }

    /// Queues a row that was read from the index of times. If there is no room, it returns a row that must stay in the
    /// index. That is either `row`, or an older row that `row` has pushed out of the bypass.
    pub fn push_indexed(&mut self, row: Waiting, is_refill: bool) -> Option<Waiting> {
        let share = self.all.entry(row.routine()).or_default();
        let queued = share.queue.iter().len();

        // While there is overflow, only a refill may use the queue's free places. Otherwise the overflow could wait for
        // ever.
        let has_room = queued < MAX_QUEUED && (is_refill || !share.has_overflow());
        let may_bypass = !is_refill && (!has_room || (row.is_task() && queued >= MANY_TASKS));

        let row = if may_bypass { share.bypass.push(row)? } else { row };
        if !has_room {
            return Some(row);
        }
        self.push(row);
        None
    }

    /// Notes that the index of times of `shard` has due work of `routine`, from `time` on.
    pub fn note_overflow(&mut self, routine: Routine, shard: u32, time: i64) {
        self.all.entry(routine).or_default().overflow.note(shard, time);
    }

    /// Begins a delivery of the method that has the fewest.
    pub fn begin(&mut self, tasks: &Tasks) -> Option<(Waiting, Arc<Retrier>)> {
        let ready =
            self.all.iter_mut().filter(|(routine, share)| share.has_waiting(routine, tasks) && share.is_window_open());
        let (_, share) = ready.min_by_key(|(_, share)| share.running)?;
        let free = MAX_RUNNING - self.running;
        if share.running >= free {
            return None;
        }

        let message = share.pop()?;
        share.running += 1;
        self.running += 1;
        Some((message, Arc::clone(&share.retrier)))
    }

    pub fn end(&mut self, message: &Waiting) {
        let share = self.all.get_mut(&message.routine()).expect("a method stays while it has deliveries");
        share.running -= 1;
        share.base_window = (share.base_window + 1).min(MAX_RUNNING);
        self.running -= 1;
        self.forget_idle();
    }

    pub fn has_waiting(&self, tasks: &Tasks) -> bool {
        self.all.iter().any(|(routine, share)| share.has_waiting(routine, tasks))
    }

    pub fn wants_refill(&self) -> bool {
        self.all.values().any(Share::wants_refill)
    }

    /// The reads that refill short queues from their overflow. Each read asks for many rows, because its first rows may
    /// all be in memory already.
    pub fn take_refills(&mut self, now: i64) -> Vec<TimedRead> {
        let mut reads = Vec::new();
        for (routine, share) in &mut self.all {
            if share.wants_refill()
                && let Some((from, shard)) = share.overflow.take_due(i64::MAX)
            {
                let limit = MAX_QUEUED as u32 / 2;
                reads.push(TimedRead { shard, times: from..=now.max(from), only: Some(routine.clone()), limit });
            }
        }

        self.forget_idle();
        reads
    }

    fn forget_idle(&mut self) {
        self.all.retain(|_, share| share.running > 0 || !share.is_empty() || share.has_overflow());
    }

    /// The oldest queued message of each method, not counting messages that have failed.
    pub fn oldest(&self) -> impl Iterator<Item = &Waiting> {
        self.all.values().filter_map(|share| share.queue.iter().find(|it| it.failures == 0))
    }

    pub fn is_idle(&self, tasks: &Tasks) -> bool {
        self.running == 0 && !self.has_waiting(tasks) && !self.wants_refill()
    }
}
