//! Has `status` name the tasks that Leasehold keeps waiting: suspects without a slot, and attempts that are held back.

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

/// A waiting suspect asks for a slot more often than this.
const LOOK_EVERY: Duration = Duration::from_secs(3);
const HELD_BACK: Duration = Duration::from_secs(300);
/// An attempt that uses this much time is not held back. Asking again and again takes less.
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

/// For each attempt, the time that it had used at its last progress, and when that was.
type LastProgress = HashMap<u64, (Duration, Duration)>;

impl Tasks {
    /// Shows one object for each task and cause. It does not return.
    pub(crate) async fn report_waiting(&self) {
        let (mut shown, mut last) = (HashMap::new(), LastProgress::new());
        loop {
            sleep(LOOK_EVERY).await;
            let mut earlier = std::mem::take(&mut shown);
            for ((cause, routine), (lease, object)) in self.take_waiting(&mut last) {
                let (problem, which) = (cause.problem(&routine, &object), (cause, routine, object));
                let open = earlier.remove(&which).unwrap_or_else(|| lease.report(problem));
                shown.insert(which, open);
            }
        }
    }

    fn take_waiting(&self, last: &mut LastProgress) -> HashMap<(Cause, Routine), (Lease, ObjectId)> {
        let (mut state, now) = (self.state(), self.storage.uptime());
        let mut waiting =
            HashMap::from_iter(state.refused_suspects.drain().map(|(routine, it)| ((Cause::Suspect, routine), it)));
        last.retain(|number, _| state.attempts.contains_key(number));
        for (number, attempt) in state.attempts.iter().filter(|(_, it)| !it.end.initialized()) {
            let used = attempt.stopwatch.used();
            let progress = last.entry(*number).or_insert((used, now));
            if used.saturating_sub(progress.0) >= PROGRESS {
                *progress = (used, now);
            } else if now - progress.1 >= HELD_BACK {
                let which = (Cause::HeldBack, attempt.routine.clone());
                waiting.entry(which).or_insert_with(|| (attempt.lease.clone(), attempt.object.clone()));
            }
        }
        waiting
    }
}
