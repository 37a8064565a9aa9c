//! Shares the deliveries of a process between methods (M15). Nothing here does I/O or awaits.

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

/// Deliveries under way. A method gets no more than stay free, so that the next one always finds room.
const MAX_RUNNING: usize = 1024;
/// A burst begins with so many deliveries, so that its requests and loads do not all stand before a caller's. One more is
/// allowed for each that ends, and for each [`WINDOW_STEP`].
const FIRST_WINDOW: usize = 32;
pub(super) const WINDOW_STEP: Duration = Duration::from_millis(20);
/// Due messages and timers of one method in memory. The others wait in the index of times.
const MAX_QUEUED: usize = 4096;
/// Tasks are slow, so this many are a backlog already.
const MANY_TASKS: usize = 64;

/// The work of one method.
struct Share {
    queue: Backlog<Waiting>,
    /// It takes turns with `queue`, so that no backlog hides what falls due now.
    bypass: Bypass,
    took_bypass: bool,
    running: usize,
    /// When its burst began, and how many deliveries it may have apart from the time since.
    window: (Instant, usize),
    /// Its own, so that its slow receivers do not count against the messages of other methods.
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
            window: (Instant::now(), FIRST_WINDOW),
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

    /// Tasks that wait for a slot do not count.
    fn has_waiting(&self, routine: &Routine, tasks: &Tasks) -> bool {
        !self.is_empty() && tasks.has_room_for(routine, self.running)
    }

    fn is_window_open(&self) -> bool {
        self.running < self.window.1 + self.window.0.elapsed().div_duration_f32(WINDOW_STEP) as usize
    }

    fn has_overflow(&self) -> bool {
        self.overflow.first() < i64::MAX
    }

    fn wants_refill(&self) -> bool {
        self.has_overflow() && self.queue.iter().len() < MAX_QUEUED / 8
    }
}

/// Only methods that have work.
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
        // A method that always has some deliveries must not save up a window.
        if share.queue.is_empty() && share.window.0.elapsed() > WINDOW_STEP * FIRST_WINDOW as u32 {
            share.window = (Instant::now(), share.running + FIRST_WINDOW);
        }
        share.queue.push(message.due, message);
    }

    /// Takes a row of the index of times. Returns one that must wait there instead.
    pub fn push_indexed(&mut self, row: Waiting, is_refill: bool) -> Option<Waiting> {
        let share = self.all.entry(row.routine()).or_default();
        let queued = share.queue.iter().len();
        // Free places belong to those that have overflowed, or they could wait for ever.
        let has_room = queued < MAX_QUEUED && (is_refill || !share.has_overflow());
        let may_bypass = !is_refill && (!has_room || (row.is_task() && queued >= MANY_TASKS));
        let row = if may_bypass { share.bypass.push(row)? } else { row };
        if !has_room {
            return Some(row);
        }
        self.push(row);
        None
    }

    /// The index of times has due work of `routine` in `shard`, from `time` on.
    pub fn note_overflow(&mut self, routine: Routine, shard: u32, time: i64) {
        self.all.entry(routine).or_default().overflow.note(shard, time);
    }

    /// Begins a delivery of the method that has the fewest.
    pub fn begin(&mut self, tasks: &Tasks) -> Option<(Waiting, Arc<Retrier>)> {
        let ready =
            self.all.iter_mut().filter(|(routine, share)| share.has_waiting(routine, tasks) && share.is_window_open());
        let (_, share) = ready.min_by_key(|(_, share)| share.running)?;
        let message = (share.running < MAX_RUNNING - self.running).then(|| share.pop())??;
        (share.running, self.running) = (share.running + 1, self.running + 1);
        Some((message, Arc::clone(&share.retrier)))
    }

    pub fn end(&mut self, message: &Waiting) {
        let share = self.all.get_mut(&message.routine()).expect("a method stays while it has deliveries");
        (share.running, share.window.1) = (share.running - 1, (share.window.1 + 1).min(MAX_RUNNING));
        self.running -= 1;
        self.forget_idle();
    }

    pub fn has_waiting(&self, tasks: &Tasks) -> bool {
        self.all.iter().any(|(routine, share)| share.has_waiting(routine, tasks))
    }

    pub fn wants_refill(&self) -> bool {
        self.all.values().any(Share::wants_refill)
    }

    /// The reads that fill short queues again. Each may first meet all that its method has in memory.
    pub fn take_refills(&mut self, now: i64) -> Vec<TimedRead> {
        let refill = |(routine, share): (&Routine, &mut Share)| {
            let (from, shard) = share.wants_refill().then(|| share.overflow.take_due(i64::MAX))??;
            Some(TimedRead {
                shard,
                times: from..=now.max(from),
                only: Some(routine.clone()),
                limit: MAX_QUEUED as u32 / 2,
            })
        };
        let reads = self.all.iter_mut().filter_map(refill).collect();
        self.forget_idle();
        reads
    }

    fn forget_idle(&mut self) {
        self.all.retain(|_, share| share.running > 0 || !share.is_empty() || share.has_overflow());
    }

    /// Of each method, the oldest that waits and has not failed.
    pub fn oldest(&self) -> impl Iterator<Item = &Waiting> {
        self.all.values().filter_map(|share| share.queue.iter().find(|it| it.failures == 0))
    }

    pub fn is_idle(&self, tasks: &Tasks) -> bool {
        self.running == 0 && !self.has_waiting(tasks) && !self.wants_refill()
    }
}
