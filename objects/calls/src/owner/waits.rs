//! Wakes the long polls: the reads that wait for an object's state, log or task output to change.
//!
//! Every commit of an object passes through its owner. So a long poll is listed here under its object, and reads the
//! database again only after a commit that may concern it.

use leasehold_objects_storage::{Commit, Error, ObjectId, lock};
use leasehold_persistence::objects::messages::MessageId;
use leasehold_persistence::objects::outputs;
use leasehold_shards::Lease;
use prometheus_client::metrics::gauge::Gauge;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

const MAX_WAITS: i64 = 16_384;

/// The part of an object that a long poll waits for.
#[derive(PartialEq, Eq)]
pub(super) enum Subject {
    State,
    Log(Arc<str>),
    Output(MessageId),
}

type Waiting = Vec<(Subject, Arc<Notify>)>;

pub(super) struct Waits {
    by_object: Mutex<HashMap<ObjectId, Waiting>>,
    count: Gauge,
}

/// One long poll, which is listed until this is dropped.
pub(super) struct Wait<'a> {
    waits: &'a Waits,
    object: &'a ObjectId,
    /// Is notified of each commit that may concern the poll. A commit that comes while the poll is reading is
    /// remembered.
    changed: Arc<Notify>,
}

impl Waits {
    pub fn new(count: Gauge) -> Self {
        Self { by_object: Mutex::default(), count }
    }

    pub fn begin<'a>(&'a self, object: &'a ObjectId, subject: Subject) -> Result<Wait<'a>, Error> {
        if self.count.get() >= MAX_WAITS {
            return Err(Error::Overloaded(format!("{MAX_WAITS} followers and watchers wait at the owner; try again")));
        }
        let changed = Arc::new(Notify::new());
        lock(&self.by_object).entry(object.clone()).or_default().push((subject, Arc::clone(&changed)));
        self.count.inc();
        Ok(Wait { waits: self, object, changed })
    }

    /// Wakes the long polls that a commit may concern.
    pub fn wake(&self, Commit { id, change, effects, .. }: &Commit) {
        let changed = || effects.iter().flat_map(|it| &it.entries).map(|it| &it.of);
        let may_cancel = || effects.iter().any(|it| it.ended_timers().next().is_some());
        self.wake_if(id, |subject| match subject {
            _ if change.ends_life() => true,
            Subject::State => change.state().is_some(),
            Subject::Log(log) => changed().any(|it| it.is_log && it.name == *log),
            Subject::Output(task) => may_cancel() || changed().any(|it| *it == outputs::items(*task)),
        });
    }

    /// Wakes the readers of the output of `task`, because the task may have ended.
    pub fn wake_output(&self, object: &ObjectId, task: MessageId) {
        self.wake_if(object, |subject| *subject == Subject::Output(task));
    }

    fn wake_if(&self, object: &ObjectId, is_meant: impl Fn(&Subject) -> bool) {
        let by_object = lock(&self.by_object);
        let Some(waiting) = by_object.get(object) else { return };
        for (subject, changed) in waiting {
            if is_meant(subject) {
                changed.notify_one();
            }
        }
    }

    pub fn wake_all(&self) {
        lock(&self.by_object).values().flatten().for_each(|(_, changed)| changed.notify_one());
    }
}

impl Wait<'_> {
    /// Waits for a commit that may concern the poll, and returns whether one has come before `until`. Fails if the lease
    /// ends first.
    pub async fn changes_before(&self, lease: &Lease, until: Instant) -> Result<bool, Error> {
        tokio::select! {
            biased;
            () = sleep_until(until) => Ok(false),
            () = self.changed.notified() => Ok(true),
            _ = lease.over() => Err(Error::Unreachable(format!("{lease} has left the executor"))),
        }
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut by_object = lock(&self.waits.by_object);
        let waiting = by_object.get_mut(self.object).expect("a wait is listed under its object");
        waiting.retain(|(_, changed)| !Arc::ptr_eq(changed, &self.changed));
        if waiting.is_empty() {
            by_object.remove(self.object);
        }
        self.waits.count.dec();
    }
}
