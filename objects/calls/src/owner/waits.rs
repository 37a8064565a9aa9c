//! The long polls that wait for a commit.

use leasehold_objects_storage::{Change, Commit, Error, ObjectId, lock};
use prometheus_client::metrics::gauge::Gauge;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

const MAX_WAITS: i64 = 16_384;

/// Each waits for a log of its object, or else for the state.
type Waiting = Vec<(Option<Arc<str>>, Arc<Notify>)>;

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

    pub fn begin<'a>(&'a self, object: &'a ObjectId, log: Option<Arc<str>>) -> Result<Wait<'a>, Error> {
        if self.count.get() >= MAX_WAITS {
            return Err(Error::Overloaded(format!("{MAX_WAITS} followers and watchers wait at the owner; try again")));
        }
        let changed = Arc::new(Notify::new());
        lock(&self.by_object).entry(object.clone()).or_default().push((log, Arc::clone(&changed)));
        self.count.inc();
        Ok(Wait { waits: self, object, changed })
    }

    pub fn wake(&self, Commit { id, change, effects, .. }: &Commit) {
        let changes =
            |log: &Arc<str>| effects.iter().flat_map(|it| &it.entries).any(|it| it.of.is_log && it.of.name == *log);
        for (log, changed) in lock(&self.by_object).get(id).into_iter().flatten() {
            if *change == Change::Delete || log.as_ref().map_or(change.state().is_some(), changes) {
                changed.notify_one();
            }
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
