//! One load or commit of an object, which is tried again until its deadline.
//!
//! Each attempt waits for the shard's fence, and goes to the database in a batch. The table in the crate's
//! documentation says what follows each kind of failure.

use super::Storage;
use super::shard::{self, Shard};
use crate::entries::Span;
use crate::erasures::Wipe;
use crate::limits::{MAX_BACKLOG, MAX_PAGE_BYTES, MAX_STATE_BYTES};
use crate::tables::{RowError, Trouble};
use crate::{Error, error, lock};
use leasehold_model::backoff::jittered;
use leasehold_persistence::objects::effects::CommitMarker;
use leasehold_persistence::objects::entries::{Page, PageRead};
use leasehold_persistence::objects::{
    Change, Commit, Error as StoreError, Fence, Found, ObjectId, Read, Row, Stamp, Wanted, Written,
};
use leasehold_shards::Lease;
use std::fmt::Display;
use std::sync::Arc;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The limit for the total size of all requests under way. Each counts as [`SMALL_BYTES`] at least.
pub(super) const MAX_BYTES: usize = 256 << 20;
/// The most bytes that the first read of a value returns. This bounds the memory of a batch. For a larger value, the
/// first read returns its size, and a second read fetches it with that size as the limit.
pub(super) const SMALL_BYTES: usize = 16 << 10;
/// The first read of a page has this much room for each entry that it asks for, and [`SMALL_BYTES`] at least. A read
/// with too little room is wasted, and costs the database almost as much as the second one.
const USUAL_ENTRY_BYTES: usize = 256;

pub(super) struct Request<'a> {
    storage: &'a Arc<Storage>,
    shard: Arc<Shard>,
    id: &'a ObjectId,
    deadline: Instant,
    failures: u32,
    _room: SemaphorePermit<'a>,
}

impl<'a> Request<'a> {
    pub fn new(
        storage: &'a Arc<Storage>,
        lease: &Lease,
        id: &'a ObjectId,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Self, Error> {
        if let Some(why) = storage.partition(lease.shard()).refusal() {
            return Err(Error::StoreUnavailable(error::about(id, lease, format!("nothing was stored: {why}"))));
        }

        let room = storage.room.try_acquire_many(u32::try_from(bytes.max(SMALL_BYTES)).unwrap_or(u32::MAX));
        let full = |_| Error::Overloaded(error::about(id, lease, "too much waits for the database; try again"));
        Ok(Self { storage, shard: storage.shard(lease), id, deadline, failures: 0, _room: room.map_err(full)? })
    }

    pub async fn read(&mut self, wanted: Wanted) -> Result<Row, Error> {
        let mut max_bytes = SMALL_BYTES;
        loop {
            let fence = self.fence().await?;
            let read = Read { fence: fence.clone(), id: self.id.clone(), wanted: wanted.clone(), max_bytes };
            match self.storage.reads.call(fence.shard, read, Some(&self.shard.lease), self.deadline).await {
                Ok(Found::Row(row)) => return Ok(Row { stamp: Some(Stamp::of(&row, fence.generation)), ..row }),
                Ok(Found::Larger(bytes)) if bytes <= MAX_STATE_BYTES => max_bytes = bytes,
                Ok(Found::Larger(bytes)) => {
                    return Err(Error::InvalidState(
                        self.about(format!("state: the row has {bytes} bytes; the limit is 4 MiB")),
                    ));
                }
                Ok(Found::OtherFence) => self.acquire_again(&fence).await?,
                Err(StoreError::Invalid(why)) => {
                    return Err(Error::InvalidField(self.about(format!("key: the database cannot read it: {why}"))));
                }
                Err(error) => self.pause(error).await?,
            }
        }
    }

    /// Reads a page of entries, and says whether more may follow. With `values`, the page ends where it would get too
    /// large.
    pub async fn page(&mut self, span: &Span, values: bool) -> Result<(Page, bool), Error> {
        let usual_bytes = span.limit as usize * USUAL_ENTRY_BYTES;
        let mut max_bytes = if values { usual_bytes.max(SMALL_BYTES) } else { 0 };
        loop {
            let fence = self.fence().await?;
            let Span { of, places, reverse, limit } = span.clone();
            let read = PageRead { fence: fence.clone(), id: self.id.clone(), of, places, reverse, limit, max_bytes };
            match self.storage.pages.call(fence.shard, read, Some(&self.shard.lease), self.deadline).await {
                Ok(Some(mut page)) => {
                    let bytes = page.entries.iter().map(|it| it.bytes).sum::<usize>();
                    if values && max_bytes < bytes.min(MAX_PAGE_BYTES) {
                        // Read again with twice the room, since entries may be added meanwhile.
                        max_bytes = (2 * bytes).min(MAX_PAGE_BYTES);
                        continue;
                    }

                    let has_more = page.entries.len() == limit as usize || (values && bytes > max_bytes);
                    page.entries.retain(|it| !values || it.value.is_some());
                    if has_more && page.entries.is_empty() {
                        return Err(Error::InvalidState(self.about("entries: one is larger than a page")));
                    }
                    return Ok((page, has_more));
                }
                Ok(None) => self.acquire_again(&fence).await?,
                Err(StoreError::Invalid(why)) => {
                    return Err(Error::InvalidState(
                        self.about(format!("entries: the database cannot read them: {why}")),
                    ));
                }
                Err(error) => self.pause(error).await?,
            }
        }
    }

    /// Stores `commit`. Returns the row's new stamp, if the commit has a base.
    pub async fn write(&mut self, commit: &Commit) -> Result<Option<Stamp>, Error> {
        let written = self.keep_writing(commit).await;
        if commit.change == Change::Delete {
            self.shard.undeleted.note_deletion();
        }

        // A commit that has waited for a user's table in vain is no sign of an outage.
        if matches!(written, Err(Error::StoreUnavailable(_)))
            && let Some(fault) = self.storage.fault_for(commit)
        {
            return Err(Error::TableUnavailable(self.about(fault)));
        }
        written
    }

    /// Like [`write`](Self::write), for a commit that erases its object. It also begins the wipe.
    pub async fn erase(&mut self, commit: &Commit) -> Result<Option<Stamp>, Error> {
        let wipe = Wipe::new(self.id);
        let mut commit = commit.clone();
        wipe.add_to(&mut commit);

        // If the outcome is unknown, the fence is retired, and the read under the next one finds the memo.
        let stamp = self.write(&commit).await?;
        self.storage.begin_wipe(&self.shard, wipe);
        Ok(stamp)
    }

    async fn keep_writing(&mut self, commit: &Commit) -> Result<Option<Stamp>, Error> {
        // The last generation under which the database is known to have had the commit's base.
        let mut checked = commit.base.map_or_else(|| self.shard.generation(), |base| base.generation);
        loop {
            let fence = self.fence_after_wipe().await?;
            if fence.generation != checked {
                Box::pin(self.check_base(commit, checked)).await?;
                checked = fence.generation;
                continue;
            }

            let stamp = move || commit.base.map(|base| base.after(&commit.change, checked));
            let write = (fence.clone(), commit.clone());
            let answer = self.storage.send_write(write, &self.shard.lease, self.deadline).await;
            if matches!(answer, Ok((_, true))) {
                self.shard.count_write(&fence);
            }

            match answer.map(|(written, _)| written) {
                Ok(Written::Applied) => return Ok(stamp()),
                Ok(Written::Conflict) => {
                    return Err(Error::VersionConflict(self.about("somebody else has changed the row; try again")));
                }
                Ok(Written::Locked | Written::BatchLocked) => {
                    self.pause_commit("another transaction has the row locked").await?
                }
                Ok(Written::Expired) => {
                    let why = "the call's id has expired by the database's clock; set the clocks right";
                    return Err(Error::StoreUnavailable(self.about(why)));
                }
                Ok(Written::Backlog(at)) => return Err(self.backlog_full(commit, at)),
                Ok(Written::Rows(error)) => self.note_refused_rows(&error).await?,
                Ok(Written::OtherFence) => self.acquire_again(&fence).await?,
                Err(StoreError::Invalid(why)) => {
                    return Err(Error::InvalidState(self.about(format!("state: the database refuses it: {why}"))));
                }
                Err(StoreError::Unavailable(why)) => self.pause_commit(why).await?,
                Err(StoreError::Unknown(why)) => {
                    // The lookup waits for the next fence, after which this write can no longer land.
                    self.shard.retire(&fence);
                    match self.was_applied(commit, checked).await {
                        Some(true) => return Ok(stamp()),
                        Some(false) => self.pause(why).await?,
                        None => {
                            return Err(Error::OutcomeUnknown(self.about(format!("the commit may be stored: {why}"))));
                        }
                    }
                }
            }
        }
    }

    /// Waits for the next attempt if a user's table is only locked, and otherwise fails.
    async fn note_refused_rows(&mut self, error: &RowError) -> Result<(), Error> {
        match error {
            RowError::Violation(violation) => Err(Error::ConstraintViolated(violation.clone())),
            RowError::Value(why) => Err(Error::InvalidState(self.about(why))),
            RowError::Table(fault) if matches!(fault.trouble, Trouble::Locked | Trouble::RowLocked) => {
                self.pause_commit(fault).await.map_err(|_| Error::TableUnavailable(self.about(fault)))
            }
            RowError::Table(fault) => Err(Error::TableUnavailable(self.about(fault))),
        }
    }

    /// Checks that the database still has the row on which the commit's turn began, and refuses the commit otherwise.
    /// That row was last confirmed under `generation`. Since then, the database may have failed over or been restored.
    async fn check_base(&mut self, commit: &Commit, generation: u64) -> Result<(), Error> {
        let has_entries = commit.effects.as_ref().is_some_and(|it| !it.entries.is_empty())
            || lock(&self.shard.kinds_with_entries).contains(&self.id.kind);
        let fits = match (commit.base, self.shard.has_forked_since(generation)) {
            _ if matches!(commit.change, Change::Postpone { .. }) => true,
            // After a failover to a server with other commits, an equal row may still have different entries.
            (_, true) if has_entries && commit.version > 0 => false,
            // That server may also lack the parts that an import has staged.
            (_, true) if matches!(commit.change, Change::Replace { .. }) => false,
            (Some(base), _) => base.fits(&self.read(Wanted::Row).await?),
            (None, has_forked) => !has_forked || commit.version == 0,
        };

        let why =
            "the database has failed over or was restored, and lacks the state on which the turn began; try again";
        if fits { Ok(()) } else { Err(Error::VersionConflict(self.about(why))) }
    }

    /// Finds out whether a write without an answer was applied. Its fence, of `generation`, must be retired already.
    ///
    /// `None` if that cannot be found out in time, or somebody else has written the row.
    async fn was_applied(&mut self, commit: &Commit, generation: u64) -> Option<bool> {
        let Some(effects) = &commit.effects else { return self.is_row_written(commit, generation).await };

        match &effects.marker {
            CommitMarker::Receipt => self.has_outcome(effects.receipt_id()).await,
            CommitMarker::Outcome(id) => {
                if !self.has_outcome(id.clone()).await? {
                    return Some(false);
                }
                // Another attempt of the call may have stored the outcome.
                self.is_row_written(commit, generation).await.filter(|is_written| *is_written)
            }
            CommitMarker::Consumed(id) => {
                // The row comes first, because its read waits for the next fence.
                if !self.is_row_written(commit, generation).await? {
                    return Some(false);
                }
                let message = self.storage.message(self.shard.lease.shard(), *id).await.ok()?;
                if message.is_none() { Some(true) } else { None }
            }
        }
    }

    /// `None` if the read fails.
    async fn has_outcome(&mut self, id: Arc<str>) -> Option<bool> {
        Some(self.read(Wanted::Outcome(id)).await.ok()?.state.is_some())
    }

    /// Like [`was_applied`](Self::was_applied), but it judges by the object's row alone.
    async fn is_row_written(&mut self, commit: &Commit, generation: u64) -> Option<bool> {
        let looks_applied = self.looks_applied(commit).await?;
        if looks_applied && self.shard.has_forked_since(generation) {
            // After a failover, the new server may have got an equal row from another commit.
            return None;
        }
        Some(looks_applied)
    }

    /// Whether the stored result or row is what `commit` would have left. `None` if the read fails, or the row shows
    /// somebody else's write.
    async fn looks_applied(&mut self, commit: &Commit) -> Option<bool> {
        if let Some((key, _)) = &commit.result {
            return Some(self.read(Wanted::Result(key.clone())).await.ok()?.state.is_some());
        }
        if matches!(commit.change, Change::Keep | Change::Postpone { .. }) {
            // Such a change is safe to repeat.
            return Some(false);
        }

        let found = Row { stamp: None, ..self.read(Wanted::Row).await.ok()? };
        let is_applied = commit.change.applied_to(&Row { version: commit.version, ..found.clone() }) == found;
        (is_applied || found.version == commit.version).then_some(is_applied)
    }

    /// Waits until the shard is acquired.
    pub async fn fence(&self) -> Result<Fence, Error> {
        match timeout_at(self.deadline, self.shard.lease.guard(self.shard.acquired())).await {
            Ok(Ok(fence)) => Ok(fence),
            Ok(Err(over)) => Err(self.cancelled(over)),
            Err(_) => Err(self.unavailable(self.shard.failure())),
        }
    }

    /// Like [`fence`](Self::fence), and also waits for the wipe of an earlier erasure of the object.
    pub async fn fence_after_wipe(&self) -> Result<Fence, Error> {
        let fence = self.fence().await?;
        if self.shard.is_wiped(self.id, fence.generation) {
            return Ok(fence);
        }

        let wiped = self.shard.lease.guard(self.shard.wiped(self.id, fence.generation));
        match Box::pin(timeout_at(self.deadline, wiped)).await {
            Ok(Ok(())) => Ok(fence),
            Ok(Err(over)) => Err(self.cancelled(over)),
            Err(_) if self.shard.has_wipe(self.id) => {
                Err(Error::Overloaded(self.about("nothing was stored, because it is still being erased; try again")))
            }
            Err(_) => Err(self.unavailable("the shard's erasures cannot be read")),
        }
    }

    fn cancelled(&self, over: impl Display) -> Error {
        Error::TurnCancelled(self.about(format!("nothing was stored, because {over}")))
    }

    async fn acquire_again(&mut self, refused: &Fence) -> Result<(), Error> {
        self.shard.retire(refused);
        self.pause("the database has another record of the shard").await
    }

    /// Waits for the next attempt, or fails at the deadline.
    ///
    /// It never fails before the deadline, even if no time is left for another attempt. The turns that are queued
    /// behind this one have then waited for their own timeout too, and can fail at once.
    async fn pause(&mut self, why: impl Display) -> Result<(), Error> {
        let until = Instant::now() + jittered(shard::pause(self.failures), rand::random());
        self.failures += 1;
        sleep_until(until.min(self.deadline)).await;
        if until < self.deadline { Ok(()) } else { Err(self.unavailable(why)) }
    }

    /// Like [`pause`](Self::pause), but begins no attempt in the last tenth of the time.
    ///
    /// A write that the deadline cuts off would turn a certain refusal into an unknown outcome.
    async fn pause_commit(&mut self, why: impl Display + Sync) -> Result<(), Error> {
        self.pause(&why).await?;
        if Instant::now() + self.storage.timeout / 10 < self.deadline {
            return Ok(());
        }
        sleep_until(self.deadline).await;
        Err(self.unavailable(why))
    }

    fn backlog_full(&self, commit: &Commit, at: usize) -> Error {
        let send = commit.effects.as_ref().and_then(|effects| effects.sends.get(at));
        let (to, most) = match send {
            Some(send) => (format!(" to {} {:?}", send.to.kind, send.to.key), send.max_backlog),
            None => (String::new(), MAX_BACKLOG),
        };
        Error::BacklogFull(self.about(format!("{most} of its messages{to} wait already; see `shard-manager status`")))
    }

    fn unavailable(&self, why: impl Display) -> Error {
        Error::StoreUnavailable(
            self.about(format!("given up after {:?}, and nothing was stored: {why}", self.storage.timeout)),
        )
    }

    fn about(&self, what: impl Display) -> String {
        error::about(self.id, &self.shard.lease, what)
    }
}
