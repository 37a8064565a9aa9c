//! Finds the key whose code blocks a thread, so that the log names it (C9) and its work can be held (C10).
//!
//! All code of a key runs through [`Polls`], which knows what each thread polls now. The heartbeats to the unit stop
//! while one poll lasts, and the unit kills the process in the end. The [`watcher`] samples the polls from a thread of
//! its own, and stores a strike before that kill. `leasehold_objects_storage::strikes` has the rules.

mod polls;
pub(crate) mod watcher;

pub(crate) use polls::{Code, Polls, Role};

use crate::Error;
use crate::object::Object;
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_objects_storage::ObjectId;
use leasehold_objects_storage::strikes::{KeyWork, Sort};

/// Whether an alarm or a task runs. Those have their own rules, so their blocks and calls are neither struck nor held.
pub(crate) fn is_in_background() -> bool {
    // A method that a task has called has a stopwatch too, but it can make no block and no call.
    crate::alarm::is_in_alarm() || Stopwatch::current().is_some()
}

/// Refuses the blocks or the live instance of `object`, if that work is held.
pub(crate) async fn check_hold(object: &Object, work: Sort) -> Result<(), Error> {
    let ObjectId { kind, key } = object.id.clone();
    object.storage.check_hold(&object.lease, &KeyWork { kind, key, work, method: None }).await
}
