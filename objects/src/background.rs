//! Lets messages, timers and alarms begin in turns, so that those which block leave half of the runtime to callers (M15).
//!
//! Work takes a part of the *room* before it joins its key's queue. The longer its routine blocks, the larger the part. It keeps
//! that until it has begun, and for as long again as it blocks.

use crate::lock;
use leasehold_objects_storage::{Backlog, Routine};
use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

/// The room of one thread. Work takes one part for each [`PART`] that it blocks.
const PARTS: u32 = 32;
const PART: Duration = Duration::from_micros(250);
/// Work that blocks for less needs no rest: the runtime gets to callers soon enough.
const SLOW: Duration = Duration::from_millis(2);
const MAX_COST: Duration = Duration::from_secs(1);
/// Later steps of a run are not measured. Among many, a busy machine would always make one look slow.
const MEASURED_STEPS: u32 = 8;
/// Work whose key is busy gives its part back after this long.
const KEY_PATIENCE: Duration = Duration::from_millis(50);

pub(crate) struct Background {
    room: Arc<Semaphore>,
    threads: u32,
    routines: Mutex<HashMap<Routine, Arc<Mutex<Lane>>>>,
}

/// The work of one routine. One task asks for room on behalf of all, so routines take turns.
#[derive(Default)]
struct Lane {
    waiting: Backlog<Box<dyn FnOnce(Pass) + Send>>,
    has_task: bool,
    /// For how long a recent run has blocked its thread.
    cost: Duration,
}

/// The right to begin.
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

    /// Calls `begin` from another task, when it is the turn of work that fell due at `due`.
    pub fn queue(self: &Arc<Self>, routine: Routine, due: i64, begin: impl FnOnce(Pass) + Send + 'static) {
        let shared = Arc::clone(lock(&self.routines).entry(routine).or_default());
        let mut lane = lock(&shared);
        lane.waiting.push(due, Box::new(begin));
        if !std::mem::replace(&mut lane.has_task, true) {
            tokio::spawn(Arc::clone(self).serve(Arc::clone(&shared)));
        }
    }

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

async fn give_back(room: OwnedSemaphorePermit, lane: Arc<Mutex<Lane>>, threads: u32, begun: oneshot::Receiver<()>) {
    let began = Instant::now();
    // Long enough that the queue of one key does not grow, if all threads' work is for it.
    let patience = KEY_PATIENCE + 2 * threads * lock(&lane).cost;
    timeout(patience, begun).await.ok();
    let cost = lock(&lane).cost;
    if cost >= SLOW {
        // Work that blocks after an await has not done so yet.
        sleep(cost + cost.saturating_sub(began.elapsed())).await;
    }
    drop(room);
}

impl Pass {
    /// Runs `work`, and notes how long it blocks. The cost rises at once, and falls with each run that begins.
    pub fn run<T>(self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        let (mut work, mut unbegun, mut steps) = (Box::pin(work), Some(self.unbegun), 0..MEASURED_STEPS);
        poll_fn(move |context| {
            let (began, polled) = (Instant::now(), work.as_mut().poll(context));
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
