//! Keeps two attempts of the same call or message from running at once.
//!
//! A caller that gets no answer sends its request again, perhaps while the first attempt still runs. Attempts with the
//! same id are *twins*. The later twin waits here until the earlier one has ended, and can then look up its stored
//! outcome.

use leasehold_objects_storage::{Error, ObjectId, lock};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex};
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout_at};

/// An object, and the id of a call or a message to it.
type Name = (ObjectId, Arc<str>);

/// The attempts that are under way. The value signals an attempt's end. It is created only when a twin begins to wait.
#[derive(Default)]
pub(crate) struct Twins(Mutex<HashMap<Name, Option<Arc<SetOnce<()>>>>>);

/// One attempt that is under way. Its twins wait until this is dropped.
pub(crate) struct Twin<'a> {
    twins: &'a Twins,
    name: Name,
    /// Whether an earlier twin was under way, and so may have stored an outcome.
    pub has_waited: bool,
}

impl Twins {
    /// Waits until no other attempt with this `id` is under way.
    pub async fn enter(&self, object: &ObjectId, id: &Arc<str>, deadline: Instant) -> Result<Twin<'_>, Error> {
        let name = (object.clone(), id.clone());
        let mut has_waited = false;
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
