//! Lets an attempt wait for an earlier one with the same id (M5).

use leasehold_objects_storage::{Error, ObjectId, lock};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout_at};

type Name = (ObjectId, Arc<str>);

/// The ids that are under way. Each has a signal of its end, if somebody waits for that.
#[derive(Default)]
pub(super) struct Twins(Mutex<HashMap<Name, Option<Arc<SetOnce<()>>>>>);

/// Keeps other attempts waiting until it is dropped.
pub(super) struct Twin<'a> {
    twins: &'a Twins,
    name: Name,
    pub has_waited: bool,
}

impl Twins {
    pub async fn enter(&self, object: &ObjectId, id: &Arc<str>, deadline: Instant) -> Result<Twin<'_>, Error> {
        let (name, mut has_waited) = ((object.clone(), id.clone()), false);
        loop {
            let ended = match lock(&self.0).entry(name.clone()) {
                Entry::Occupied(mut earlier) => Arc::clone(earlier.get_mut().get_or_insert_default()),
                Entry::Vacant(free) => {
                    free.insert(None);
                    return Ok(Twin { twins: self, name, has_waited });
                }
            };
            let still_runs = |_| Error::OutcomeUnknown("an earlier attempt still runs".to_owned());
            timeout_at(deadline, ended.wait()).await.map_err(still_runs)?;
            has_waited = true;
        }
    }
}

impl Drop for Twin<'_> {
    fn drop(&mut self) {
        if let Some(Some(ended)) = lock(&self.twins.0).remove(&self.name) {
            ended.set(()).ok();
        }
    }
}
