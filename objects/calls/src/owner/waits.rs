//! The long polls that wait for a commit.

use leasehold_objects_storage::{Change, Commit, Error, ObjectId, lock};
use leasehold_persistence::objects::messages::MessageId;
use leasehold_persistence::objects::outputs;
use prometheus_client::metrics::gauge::Gauge;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

const MAX_WAITS: i64 = 16_384;

/// What of its object a long poll waits for.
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

/// Remembers a commit that comes after it was made.
pub(super) struct Wait<'a> {
    waits: &'a Waits,
    object: &'a ObjectId,
    pub changed: Arc<Notify>,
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

    pub fn wake(&self, Commit { id, change, effects, .. }: &Commit) {
        let changed = || effects.iter().flat_map(|it| &it.entries).map(|it| &it.of);
        let may_cancel = || effects.iter().any(|it| it.ended_timers().next().is_some());
        self.wake_if(id, |subject| match subject {
            _ if *change == Change::Delete => true,
            Subject::State => change.state().is_some(),
            Subject::Log(log) => changed().any(|it| it.is_log && it.name == *log),
            Subject::Output(task) => may_cancel() || changed().any(|it| *it == outputs::items(*task)),
        });
    }

    /// The task may have ended.
    pub fn wake_output(&self, object: &ObjectId, task: MessageId) {
        self.wake_if(object, |subject| *subject == Subject::Output(task));
    }

    fn wake_if(&self, object: &ObjectId, is_meant: impl Fn(&Subject) -> bool) {
        for (_, changed) in lock(&self.by_object).get(object).into_iter().flatten().filter(|(it, _)| is_meant(it)) {
            changed.notify_one();
        }
    }

    pub fn wake_all(&self) {
        lock(&self.by_object).values().flatten().for_each(|(_, changed)| changed.notify_one());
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
