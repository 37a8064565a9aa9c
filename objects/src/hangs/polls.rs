//! Knows which code of a key each thread is polling, and since when.

use crate::{lock, rest};
use futures::FutureExt;
use leasehold_objects_storage::ObjectId;
use leasehold_objects_storage::strikes::{Running, Sort};
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::ready;
use std::time::{Duration, Instant};

/// Up to this many threads have a slot of their own, so that they never wait for each other.
const SLOTS: usize = 64;
/// A step that has begun later than this after the last heartbeat is not why the heartbeats have stopped.
const HEARTBEAT_SLACK: Duration = Duration::from_secs(2);

static NEXT_THREAD: AtomicUsize = AtomicUsize::new(0);
thread_local! {
    static THREAD: usize = NEXT_THREAD.fetch_add(1, Ordering::Relaxed);
}

/// What follows if code blocks its thread. The log names it in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// The heartbeats stop, and this work can be struck.
    Work(Sort),
    /// The heartbeats stop. Messages, timers and alarms have their own rules for the kill that follows.
    Background,
    /// Nothing else. A task may block a thread for as long as others are left.
    Named,
}

/// One call of a user's function.
pub(crate) struct Code {
    object: ObjectId,
    name: Arc<str>,
    role: Role,
}

impl Code {
    pub fn new(object: &ObjectId, name: impl Into<Arc<str>>, role: Role) -> Arc<Self> {
        Arc::new(Self { object: object.clone(), name: name.into(), role })
    }
}

#[derive(Clone)]
struct Poll {
    thread: usize,
    began: Instant,
    code: Arc<Code>,
}

impl Poll {
    fn stops_heartbeats(&self) -> bool {
        self.code.role != Role::Named
    }
}

/// The running polls of a thread, the outermost first. Each slot has cache lines of its own.
#[derive(Default)]
#[repr(align(128))]
struct Slot(Mutex<Vec<Poll>>);

/// Takes a thread's innermost poll out of its slot when dropped, so also if the poll panics.
struct Polling<'a> {
    slot: &'a Slot,
    thread: usize,
}

impl Drop for Polling<'_> {
    fn drop(&mut self) {
        let mut polls = lock(&self.slot.0);
        if let Some(innermost) = polls.iter().rposition(|it| it.thread == self.thread) {
            polls.remove(innermost);
        }
    }
}

/// Code that has been running without waiting.
#[derive(Debug)]
pub(crate) struct Step {
    pub running: Running,
    /// Whether the heartbeats have stopped because of it.
    pub has_stopped_heartbeats: bool,
}

pub(crate) struct Polls {
    slots: Vec<Slot>,
    created: Instant,
    /// `None` without a unit.
    last_heartbeat: Mutex<Option<Instant>>,
}

impl Polls {
    pub fn new() -> Self {
        let slots = (0..SLOTS).map(|_| Slot::default()).collect();
        Self { slots, created: Instant::now(), last_heartbeat: Mutex::default() }
    }

    /// Runs `function` as one step of `code`.
    pub fn run<T>(&self, code: &Arc<Code>, function: impl FnOnce() -> T) -> T {
        let thread = THREAD.with(|it| *it);
        let slot = &self.slots[thread % SLOTS];
        let began = Instant::now();
        lock(&slot.0).push(Poll { thread, began, code: Arc::clone(code) });
        let _polling = Polling { slot, thread };

        let result = function();
        rest::count_step(began.elapsed());
        result
    }

    /// Runs each poll of `work` as one step of `code`. None begins on a thread that [rests](rest).
    pub fn watch<F: Future + Unpin>(&self, code: Arc<Code>, mut work: F) -> impl Future<Output = F::Output> {
        let mut wait = rest::Wait::default();
        poll_fn(move |context| {
            ready!(wait.poll(context));
            self.run(&code, || work.poll_unpin(context))
        })
    }

    /// Allows a heartbeat, unless a poll that began before the last heartbeat is still running.
    pub fn allow_heartbeat(&self) -> bool {
        let mut last = lock(&self.last_heartbeat);
        let is_overdue = |poll: &Poll| poll.stops_heartbeats() && last.is_some_and(|last| poll.began < last);
        if self.all().iter().any(is_overdue) {
            return false;
        }
        *last = Some(Instant::now());
        true
    }

    /// The time since the last heartbeat. It is zero without a unit.
    pub fn silence(&self) -> Duration {
        lock(&self.last_heartbeat).map_or(Duration::ZERO, |last| last.elapsed())
    }

    /// The step of the thread that has blocked the longest, among the polls that stop the heartbeats and have lasted for
    /// `at_least`. Other threads may only be waiting for that one.
    pub fn longest_step(&self, at_least: Duration) -> Option<Step> {
        self.step_of_oldest(|poll| poll.stops_heartbeats() && poll.began.elapsed() >= at_least)
    }

    /// Like [`longest_step`](Self::longest_step), among all polls.
    pub fn any_step(&self) -> Option<Step> {
        self.step_of_oldest(|_| true)
    }

    fn step_of_oldest(&self, counts: impl Fn(&Poll) -> bool) -> Option<Step> {
        let polls = self.all();
        let oldest = polls.iter().filter(|it| counts(it)).min_by_key(|it| it.began)?;
        let Poll { began, code, .. } = polls.iter().rfind(|it| it.thread == oldest.thread)?;

        let ObjectId { kind, key } = code.object.clone();
        let work = if let Role::Work(sort) = code.role { Some(sort) } else { None };
        // Each poll is a step of its own, also if it belongs to the same call.
        let run = began.duration_since(self.created).as_nanos().try_into().unwrap_or(u64::MAX);
        let is_early = lock(&self.last_heartbeat).is_some_and(|last| *began <= last + HEARTBEAT_SLACK);
        Some(Step {
            running: Running { run, kind, key, name: code.name.clone(), work, off_main_thread: true },
            has_stopped_heartbeats: oldest.stops_heartbeats() && is_early,
        })
    }

    fn all(&self) -> Vec<Poll> {
        self.slots.iter().flat_map(|slot| lock(&slot.0).clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHOD: Role = Role::Work(Sort::Method);

    fn code(key: &str, role: Role) -> Arc<Code> {
        Code::new(&ObjectId { kind: "room".into(), key: key.into() }, "edit", role)
    }

    fn longest(polls: &Polls) -> Step {
        polls.longest_step(Duration::ZERO).unwrap()
    }

    /// Runs `function` on another thread, as a step that begins after all that are running.
    fn beside<T: Send>(polls: &Polls, code: &Arc<Code>, function: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| scope.spawn(|| polls.run(code, function)).join().unwrap())
    }

    #[test]
    fn u12_the_heartbeats_stop_while_one_poll_lasts_unless_it_is_a_tasks() {
        let polls = Polls::new();
        for (role, goes_on) in [(METHOD, false), (Role::Background, false), (Role::Named, true)] {
            assert!(polls.allow_heartbeat());
            let allowed = polls.run(&code("a", role), || [polls.allow_heartbeat(), polls.allow_heartbeat()]);
            assert_eq!(allowed, [true, goes_on], "{role:?}");
        }
    }

    #[test]
    fn c10_work_that_waits_or_has_panicked_is_no_step_and_each_poll_is_a_new_one() {
        let polls = Polls::new();
        let mut runs = Vec::new();
        let work = poll_fn(|_| {
            runs.push(longest(&polls).running.run);
            std::task::Poll::<()>::Pending
        });
        let mut work = polls.watch(code("a", METHOD), work);
        for _ in 0..2 {
            assert_eq!(std::pin::Pin::new(&mut work).now_or_never(), None);
            assert!(polls.any_step().is_none());
        }
        drop(work);
        assert_ne!(runs[0], runs[1]);

        std::panic::catch_unwind(|| polls.run(&code("a", METHOD), || panic!("a user's bug"))).unwrap_err();
        assert!(polls.any_step().is_none());
    }

    #[test]
    fn c10_the_step_is_the_innermost_of_the_thread_that_has_blocked_the_longest() {
        let polls = Polls::new();
        let key = || beside(&polls, &code("later", METHOD), || longest(&polls).running.key.to_string());
        polls.run(&code("outer", METHOD), || {
            assert_eq!(polls.run(&code("inner", METHOD), key), "inner");
            assert_eq!(key(), "outer");
        });
        assert_eq!(polls.run(&code("task", Role::Named), key), "later");
    }

    #[test]
    fn c10_a_step_that_begins_long_after_the_last_heartbeat_has_not_stopped_them() {
        let polls = Polls::new();
        let has_stopped = || polls.run(&code("a", METHOD), || longest(&polls).has_stopped_heartbeats);
        assert!(!has_stopped(), "there is no unit");

        *lock(&polls.last_heartbeat) = Instant::now().checked_sub(2 * HEARTBEAT_SLACK);
        assert!(!has_stopped());

        polls.run(&code("a", METHOD), || {
            assert!(polls.allow_heartbeat());
            assert!(longest(&polls).has_stopped_heartbeats);
        });
    }
}
