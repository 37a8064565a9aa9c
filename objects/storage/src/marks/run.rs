//! One run of a key's work, from its admission until its mark is removed.

use super::Marks;
use super::rules::{Ending, Verdict};
use crate::Routine;
use crate::breaker::{Admission, Refusal, Trial};
use futures::FutureExt;
use leasehold_shards::Over;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// How often a suspect looks whether the one before it has ended.
const SUSPECT_POLL_MS: i64 = 100;

/// Dropping it without [`end`](Self::end) counts as a crash, and leaves its mark.
pub(crate) struct Run {
    marks: Marks,
    key: Arc<str>,
    /// Whether its mark is stored, or may be.
    is_marked: bool,
    ending: Option<Ending>,
    trial: Option<Trial>,
    _alone: Option<OwnedSemaphorePermit>,
}

impl Marks {
    /// Admits a run of `key`, or says when to ask again, in Unix milliseconds.
    pub fn admit(&self, key: &Arc<str>) -> Result<Run, i64> {
        let (now, mut admitted, mut is_first) = (self.storage.now_ms(), Err(i64::MAX), false);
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
            is_first = admitted.is_ok() && history.begin();
        });
        if is_first {
            self.close_at_hand_over();
        }
        Ok(Run {
            _alone: admitted?,
            marks: self.clone(),
            key: key.clone(),
            is_marked: false,
            ending: None,
            trial: None,
        })
    }
}

impl Run {
    pub const fn marks(&self) -> &Marks {
        &self.marks
    }

    /// How many earlier runs of its key were in a crash.
    pub fn crashes(&self) -> u32 {
        self.marks.history.borrow().marks(&self.key)
    }

    /// Waits for the breaker, and stores its mark if the key is watched. The work must not run unless this succeeds.
    pub async fn mark(&mut self, due: i64) -> Result<(), Refusal> {
        let Marks { storage, history, work, kind, .. } = &self.marks;
        let (entry, crashes) = {
            let history = history.borrow();
            (history.entry_before(&self.key), history.marks(&self.key))
        };
        // Its shard may show no crash, because an alarm of another shard has ended the process first.
        let routine = Routine { kind: kind.clone(), method: None };
        let admission = Admission::new(storage, self.marks.lease(), (routine, &self.key), due, Some(crashes));
        self.trial = admission.wait(storage.deadline()).await?;
        if let Some(entry) = entry {
            self.is_marked = true;
            self.is_marked = self.marks.write(entry).await.map_err(Refusal::Store)?;
        }
        if crashes > 0 {
            let (work, kind, key) = (work.as_str(), &**kind, &*self.key);
            tracing::warn!(work, kind, key, crashes, "a callback that was running when a process ended runs again");
        }
        Ok(())
    }

    /// Removes its mark. Work that was cancelled because its lease was lost keeps it, since it may have caused that.
    ///
    /// `make_room` is called if that must wait for a partition.
    pub async fn end(mut self, ending: Ending, make_room: impl FnOnce()) {
        let is_lost = matches!(self.marks.lease().over().now_or_never(), Some(Over::Lost(_)));
        if is_lost && ending == Ending::Unfinished {
            return;
        }
        self.trial.take().into_iter().for_each(|trial| trial.end(ending));
        let entry = self.marks.history.borrow().entry_after(&self.key, ending);
        let (marks, alone) = (&self.marks, &mut self._alone);
        let make_room = || {
            *alone = None;
            make_room();
        };
        if !self.is_marked || marks.storage.through_outage(marks.lease().shard(), marks.insist(entry), make_room).await
        {
            self.ending = Some(ending);
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.marks.history.send_modify(|history| history.end(&self.key, self.ending));
    }
}
