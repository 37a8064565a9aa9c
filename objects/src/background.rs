//! Paces background work: messages, timers and alarms. Even if that work blocks its threads, half of the runtime's time
//! stays free for callers.
//!
//! A *routine* is the messages of one method, or the alarms of one kind. Its *cost* is how long its recent runs have
//! blocked a thread. The *room* is a semaphore with [`PARTS`] permits for each thread of the runtime.
//!
//! Work takes permits before it joins its key's queue. The higher its cost, the more permits it takes. Slow work keeps
//! its permits while it blocks, and then *rests*: it keeps them for the same time again. During the rest, the thread is
//! free for callers.

use crate::lock;
use leasehold_objects_storage::{Backlog, Routine};
use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

/// The number of permits for each thread. Work takes one permit for each [`PART`] of its cost, but never more than this
/// number.
const PARTS: u32 = 32;
const PART: Duration = Duration::from_micros(250);
/// Work with a lower cost needs no rest, because the runtime gets to callers soon enough.
const SLOW: Duration = Duration::from_millis(2);
const MAX_COST: Duration = Duration::from_secs(1);
/// Only the first polls of a run are measured. On a busy machine, one of many polls would always look slow.
const MEASURED_STEPS: u32 = 8;
/// Work that still waits for its key's turn after this long gives its permits back.
const KEY_PATIENCE: Duration = Duration::from_millis(50);

pub(crate) struct Background {
    room: Arc<Semaphore>,
    threads: u32,
    routines: Mutex<HashMap<Routine, Arc<Mutex<Lane>>>>,
}

/// The waiting work of one routine. A single task asks for its permits, so the routines take turns.
#[derive(Default)]
struct Lane {
    waiting: Backlog<Box<dyn FnOnce(Pass) + Send>>,
    has_task: bool,
    /// For how long a recent run has blocked its thread.
    cost: Duration,
}

/// The permission for one piece of work to begin.
pub(crate) struct Pass {
    lane: Arc<Mutex<Lane>>,
    /// Dropped once the work has begun.
    unbegun: oneshot::Sender<()>,
}

impl Background {
    pub fn new() -> Arc<Self> {
        let threads = u32::try_from(Handle::current().metrics().num_workers()).unwrap_or(1);
        Arc::new(Self {
            room: Arc::new(Semaphore::new((threads * PARTS) as usize)),
            threads,
            routines: Mutex::default(),
        })
    }

    /// Queues work that fell due at `due`. When it may begin, another task calls `begin`.
    pub fn queue(self: &Arc<Self>, routine: Routine, due: i64, begin: impl FnOnce(Pass) + Send + 'static) {
        let shared = Arc::clone(lock(&self.routines).entry(routine).or_default());
        let mut lane = lock(&shared);
        lane.waiting.push(due, Box::new(begin));
        if !lane.has_task {
            lane.has_task = true;
            tokio::spawn(Arc::clone(self).serve(Arc::clone(&shared)));
        }
    }

    /// The task of one lane. It lets the waiting work begin, and ends when none is left.
    async fn serve(self: Arc<Self>, lane: Arc<Mutex<Lane>>) {
        loop {
            let parts = (lock(&lane).cost.div_duration_f32(PART) as u32).clamp(1, PARTS);
            let room = Arc::clone(&self.room).acquire_many_owned(parts).await.expect("it is never closed");
            let (begin, is_last) = {
                let mut lane = lock(&lane);
                let begin = lane.waiting.pop().expect("a lane has a task only while work waits");
                lane.has_task = !lane.waiting.is_empty();
                (begin, !lane.has_task)
            };

            let (unbegun, begun) = oneshot::channel();
            tokio::spawn(give_back(room, Arc::clone(&lane), self.threads, begun));
            begin(Pass { lane: Arc::clone(&lane), unbegun });
            if is_last {
                return;
            }
        }
    }
}

/// Gives the permits of one piece of work back once it has begun and, if it is slow, has rested.
async fn give_back(room: OwnedSemaphorePermit, lane: Arc<Mutex<Lane>>, threads: u32, begun: oneshot::Receiver<()>) {
    let began = Instant::now();
    // The higher the cost, the longer the work keeps its permits while it waits for its key. If all admitted work is
    // for one key, it runs one piece at a time. With a fixed wait, new work would then be admitted faster than it runs,
    // and the key's queue would keep growing.
    let patience = KEY_PATIENCE + 2 * threads * lock(&lane).cost;
    timeout(patience, begun).await.ok();

    let cost = lock(&lane).cost;
    if cost >= SLOW {
        // Rest for `cost`. If less than `cost` has passed, the work may not have blocked yet, because it may block only
        // after an await. So also wait for the remainder of that time.
        sleep(cost + cost.saturating_sub(began.elapsed())).await;
    }
    drop(room);
}

impl Pass {
    /// Runs `work`, and measures how long its polls block.
    ///
    /// A slow poll raises the routine's cost at once. Each new run lowers it by a quarter.
    pub fn run<T>(self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        let mut work = Box::pin(work);
        let mut unbegun = Some(self.unbegun);
        let mut steps = 0..MEASURED_STEPS;
        poll_fn(move |context| {
            let began = Instant::now();
            let polled = work.as_mut().poll(context);
            if let Some(step) = steps.next() {
                let mut lane = lock(&self.lane);
                let earlier = if step == 0 { lane.cost * 3 / 4 } else { lane.cost };
                lane.cost = began.elapsed().min(MAX_COST).max(earlier);
                drop(unbegun.take());
            }
            polled
        })
    }
}
