//! Reports to `status` the tasks that Leasehold itself keeps waiting. They make no progress but have no error, so an
//! operator would not notice them otherwise.
//!
//! These are suspects that get no slot, and attempts that are *held back*: their stopwatch has hardly moved for
//! minutes, because they wait for a quota, an owner, the database or the CPU.

use super::Tasks;
use leasehold_actors::extension::LeaseExt;
use leasehold_model::problem::Problem;
use leasehold_objects_storage::problems::name;
use leasehold_objects_storage::{ObjectId, Routine};
use leasehold_persistence::objects::tasks::task_of;
use leasehold_shards::Lease;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::sleep;

/// The time between two checks. A waiting suspect asks for a slot more often, so each check sees it.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// An attempt is reported after this long without progress.
const HELD_BACK: Duration = Duration::from_secs(300);
/// An attempt has made progress once its stopwatch has advanced this much. An attempt that only repeats a waiting
/// request also advances its stopwatch, but by less.
const PROGRESS: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Cause {
    Suspect,
    HeldBack,
}

impl Cause {
    fn problem(self, routine: &Routine, object: &ObjectId) -> Problem {
        let why = match self {
            Self::Suspect => "ran in several crashes, so only a few run at a time. More begin while no process crashes",
            Self::HeldBack => {
                "has waited for 5 minutes, for a quota, an owner, the database or the CPU. See `shard-manager quota list`"
            }
        };
        let task = routine.method.as_deref().and_then(task_of).unwrap_or_default();
        Problem::new("task waiting", Some(name(object)), &format!("the task {task} {why}"), false)
    }
}

/// The last progress of one attempt.
struct LastProgress {
    /// What its stopwatch showed.
    used: Duration,
    /// The storage's uptime at that moment.
    at: Duration,
}

impl Tasks {
    /// Shows one object for each task and cause. It never returns.
    pub(crate) async fn report_waiting(&self) {
        let mut shown = HashMap::new();
        let mut last = HashMap::new();
        loop {
            sleep(LOOK_EVERY).await;

            let mut earlier = std::mem::take(&mut shown);
            for ((cause, routine), (lease, object)) in self.take_waiting(&mut last) {
                let problem = cause.problem(&routine, &object);
                let which = (cause, routine, object);
                let open = earlier.remove(&which).unwrap_or_else(|| lease.report(problem));
                shown.insert(which, open);
            }
        }
    }

    /// One waiting object for each task and cause. Updates `last`, which has the last progress of each attempt by
    /// number.
    fn take_waiting(&self, last: &mut HashMap<u64, LastProgress>) -> HashMap<(Cause, Routine), (Lease, ObjectId)> {
        let mut state = self.state();
        let now = self.storage.uptime();
        let mut waiting =
            HashMap::from_iter(state.refused_suspects.drain().map(|(routine, it)| ((Cause::Suspect, routine), it)));

        last.retain(|number, _| state.attempts.contains_key(number));
        for (number, attempt) in state.attempts.iter().filter(|(_, it)| !it.end.initialized()) {
            let used = attempt.stopwatch.used();
            let progress = last.entry(*number).or_insert(LastProgress { used, at: now });
            if used.saturating_sub(progress.used) >= PROGRESS {
                *progress = LastProgress { used, at: now };
            } else if now - progress.at >= HELD_BACK {
                let which = (Cause::HeldBack, attempt.routine.clone());
                waiting.entry(which).or_insert_with(|| (attempt.lease.clone(), attempt.object.clone()));
            }
        }
        waiting
    }
}
