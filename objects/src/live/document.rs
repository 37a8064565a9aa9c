//! Connects a [`LiveDocument`] to its log: it loads the model, and asks it for snapshots (N7).

use super::handler::call;
use super::{Instance, Live};
use crate::updates::{self, Writer};
use crate::{Effects, Error, MethodResult, lock};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// A load lets other tasks run after it has applied updates for this long.
pub(crate) const SLICE: Duration = Duration::from_millis(20);

/// A model that is made from updates, such as a document of Yrs, Automerge or Loro. Leasehold stores them, so it needs no
/// `save`. docs/live/documents.md is the guide.
///
/// Write `#[live(document)]` on its `impl Live`, and hand each new update to [`Instance::store`]. The stored updates are
/// applied to the model that [`Live::load`] returns.
pub trait LiveDocument: Live {
    /// Applies a stored update or snapshot.
    ///
    /// # Errors
    /// The load fails.
    fn apply(&mut self, update: &[u8]) -> MethodResult;

    /// Gives the whole model as one update, of up to 64 MiB. It replaces the stored updates when that pays.
    ///
    /// # Errors
    /// The error is logged, and the updates stay.
    fn snapshot(&mut self) -> MethodResult<Vec<u8>>;

    /// Whether a snapshot would have all stored updates. Only then does one replace them.
    ///
    /// A library sets an update aside until those that it builds on have come, and may leave it out of a snapshot. Only
    /// you can ask the library, so the default is `false`.
    fn is_complete(&mut self) -> bool {
        false
    }
}

/// The functions of a [`LiveDocument`], for code that knows its model only as [`Live`].
#[doc(hidden)]
#[derive(Debug)]
pub struct DocumentFunctions<L> {
    apply: fn(&mut L, &[u8]) -> MethodResult,
    snapshot: fn(&mut L) -> MethodResult<Vec<u8>>,
    is_complete: fn(&mut L) -> bool,
}

impl<L: LiveDocument> Default for DocumentFunctions<L> {
    fn default() -> Self {
        Self { apply: L::apply, snapshot: L::snapshot, is_complete: L::is_complete }
    }
}

/// The log of one instance.
pub(super) struct Document<L> {
    functions: DocumentFunctions<L>,
    pub writer: Mutex<Writer>,
    /// Wakes the saver when a chore is wanted.
    chore_wanted: Notify,
    /// Wakes whoever waits until the chores are done.
    chore_done: Notify,
    /// Whether a route's function has made the update that cannot be stored, so that no connection is at fault.
    is_use_blamed: AtomicBool,
}

impl<L: Live> Document<L> {
    /// Applies the stored updates to `model`, if it is a document.
    pub async fn load(model: &mut L, turn: &mut Effects<L::Object>) -> MethodResult<Option<Self>> {
        let Some(functions) = L::document_functions() else { return Ok(None) };
        let log = turn.log(updates::LOG);
        let replay = updates::read_in_turn(&log).await?;
        let writer = Mutex::new(Writer::new(&replay, log.last()));

        let mut slice_began = Instant::now();
        for update in replay.updates {
            if slice_began.elapsed() > SLICE {
                tokio::task::yield_now().await;
                slice_began = Instant::now();
            }
            (functions.apply)(model, &update)?;
        }
        Ok(Some(Self {
            functions,
            writer,
            chore_wanted: Notify::new(),
            chore_done: Notify::new(),
            is_use_blamed: AtomicBool::new(false),
        }))
    }

    /// Runs a route's `function`, and fails if that gives the document its first update that cannot be stored.
    pub fn run_use<R>(&self, function: impl FnOnce() -> R) -> Result<R, Error> {
        let was_savable = lock(&self.writer).refusal().is_none();
        let result = function();

        match lock(&self.writer).refusal() {
            Some(refusal) if was_savable => {
                self.is_use_blamed.store(true, Ordering::Relaxed);
                Err(refusal.clone())
            }
            Some(_) | None => Ok(result),
        }
    }

    pub fn is_use_blamed(&self) -> bool {
        self.is_use_blamed.load(Ordering::Relaxed)
    }

    /// Writes the document's share of a save.
    pub fn save(&self, instance: &Instance<L>, turn: &mut Effects<L::Object>) -> MethodResult {
        let wants_snapshot = lock(&self.writer).save(&mut turn.log(updates::LOG))?;
        if wants_snapshot && instance.is_running() {
            self.try_snapshot(instance, turn)?;
        }
        Ok(())
    }

    pub fn write_ahead(&self, turn: &mut Effects<L::Object>) -> MethodResult {
        Ok(lock(&self.writer).write_ahead(&mut turn.log(updates::LOG))?)
    }

    pub fn do_chore(&self, instance: &Instance<L>, turn: &mut Effects<L::Object>) -> MethodResult {
        let wants_snapshot = lock(&self.writer).wants_snapshot();
        if wants_snapshot {
            self.try_snapshot(instance, turn)?;
        }
        Ok(lock(&self.writer).do_chore(&mut turn.log(updates::LOG))?)
    }

    fn try_snapshot(&self, instance: &Instance<L>, turn: &mut Effects<L::Object>) -> MethodResult {
        let reporter = &instance.registry.reporter;
        let take = || {
            let is_complete = (self.functions.is_complete)(&mut instance.model());
            if !is_complete {
                reporter.snapshot_incomplete(instance.key());
                return Ok(None);
            }

            let snapshot = (self.functions.snapshot)(&mut instance.model())?;
            updates::check_size("a snapshot", &snapshot)?;
            Ok(Some(snapshot))
        };
        let snapshot = instance.watched_call("snapshot", || call(take)).unwrap_or_else(|error| {
            reporter.snapshot_skipped(instance.key(), &error.to_error());
            None
        });
        Ok(lock(&self.writer).offer_snapshot(&mut turn.log(updates::LOG), snapshot.as_deref())?)
    }

    /// An instance that ends leaves its chores to the next one.
    pub fn has_chore(&self, instance: &Instance<L>) -> bool {
        instance.is_running() && lock(&self.writer).has_chore()
    }

    /// Waits until there is a chore.
    pub async fn next_chore(&self, instance: &Instance<L>) {
        while !self.has_chore(instance) {
            self.chore_wanted.notified().await;
        }
    }

    /// Call this after each commit of the instance.
    pub fn note_commit(&self) {
        self.chore_done.notify_one();
    }

    /// Tries a snapshot, because the edits have ended, and waits until no chore is left. A document that is only ever opened
    /// briefly must get its snapshots too.
    pub async fn finish_chores(&self, instance: &Instance<L>) {
        lock(&self.writer).want_snapshot();
        self.chore_wanted.notify_one();

        let awaits_save = || lock(&self.writer).awaits_save();
        if awaits_save() {
            instance.gate.hurry();
        }
        while self.has_chore(instance) || awaits_save() {
            self.chore_done.notified().await;
        }
    }
}
