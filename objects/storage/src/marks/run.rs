//! One run of an alarm: [`Marks::admit`] lets it begin, [`Run::mark`] stores its mark, and [`Run::end`] removes the
//! mark.

use super::Marks;
use super::rules::{Ending, Verdict};
use crate::Routine;
use crate::breaker::{Admission, Refusal, Trial};
use futures::FutureExt;
use leasehold_shards::Over;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// How often a waiting suspect checks whether the running one has ended.
const SUSPECT_POLL_MS: i64 = 100;

/// One admitted run. If it is dropped without [`end`](Self::end), its mark stays and counts as a crash.
pub(crate) struct Run {
    marks: Marks,
    key: Arc<str>,
    /// Whether its mark is stored, or may be.
    is_marked: bool,
    /// Set once the run has ended and no mark of it is left.
    ending: Option<Ending>,
    trial: Option<Trial>,
    /// Keeps other suspects from running, if this key is one.
    _alone: Option<OwnedSemaphorePermit>,
}

impl Marks {
    /// Admits a run of `key`, or fails with the time at which to ask again, in Unix milliseconds.
    pub fn admit(&self, key: &Arc<str>) -> Result<Run, i64> {
        let now = self.storage.now_ms();
        let mut admitted = Err(i64::MAX);
        let mut is_first = false;
        // The verdict and the count of runs share one lock, so that no run begins after the shard has begun to leave.
        self.history.send_modify(|history| {
            let suspect = &self.storage.marks.suspect;
            admitted = match history.verdict(key, now) {
                Verdict::Run => Ok(None),
                Verdict::RunAlone => {
                    Arc::clone(suspect).try_acquire_owned().map(Some).map_err(|_| now + SUSPECT_POLL_MS)
                }
                Verdict::PausedUntil(until) => Err(until),
                Verdict::Never => Err(i64::MAX),
            };
            if admitted.is_ok() {
                is_first = history.begin();
            }
        });

        let alone = admitted?;
        if is_first {
            self.close_at_hand_over();
        }
        Ok(Run { _alone: alone, marks: self.clone(), key: key.clone(), is_marked: false, ending: None, trial: None })
    }
}

impl Run {
    pub const fn marks(&self) -> &Marks {
        &self.marks
    }

    /// Its key's count of marks: the number of crashes during which the key's alarm was running.
    pub fn crashes(&self) -> u32 {
        self.marks.history.borrow().marks(&self.key)
    }

    /// Waits for the circuit breaker, and stores a mark if the key is watched. The alarm must not run unless this
    /// succeeds.
    pub async fn mark(&mut self, due: i64) -> Result<(), Refusal> {
        let Marks { storage, shard, history, work, kind } = &self.marks;
        storage.await_holds(&shard.lease).await;
        let has_culprit = storage.is_explained(shard.since_ms);
        let (entry, crashes) = {
            let history = history.borrow();
            (history.entry_before(&self.key, has_culprit), history.marks(&self.key))
        };

        // The breaker is asked even if this shard shows no crash. An alarm of the same kind in another shard may have
        // crashed the last owner before it began any alarm here.
        let routine = Routine { kind: kind.clone(), method: None };
        let admission = Admission::new(storage, self.marks.lease(), routine, &self.key, due, Some(crashes));
        self.trial = admission.wait(storage.deadline()).await?;

        if let Some(entry) = entry {
            // A write that fails may still have stored the mark, so `end` must then remove it.
            self.is_marked = true;
            self.is_marked = self.marks.write(entry).await.map_err(Refusal::Store)?;
        }

        if crashes > 0 {
            tracing::warn!(
                work = work.as_str(),
                kind = &**kind,
                key = &*self.key,
                crashes,
                "a callback that was running when a process ended runs again"
            );
        }
        Ok(())
    }

    /// Ends the run, and removes its mark.
    ///
    /// If the removal has to wait for a partition that is away, `make_room` is called so that other alarms can run.
    pub async fn end(mut self, ending: Ending, make_room: impl FnOnce()) {
        // Work that was cancelled by a lost lease keeps its mark, because it may have caused the loss.
        let is_lost = matches!(self.marks.lease().over().now_or_never(), Some(Over::Lost(_)));
        if is_lost && ending == Ending::Unfinished {
            return;
        }

        if let Some(trial) = self.trial.take() {
            trial.end(ending);
        }

        if self.is_marked {
            let marks = &self.marks;
            let entry = marks.history.borrow().entry_after(&self.key, ending);
            let alone = &mut self._alone;
            let make_room = || {
                *alone = None;
                make_room();
            };
            let is_removed = marks.storage.through_outage(marks.lease().shard(), marks.insist(entry), make_room).await;
            if !is_removed {
                return;
            }
        }
        self.ending = Some(ending);
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.marks.history.send_modify(|history| history.end(&self.key, self.ending));
    }
}
