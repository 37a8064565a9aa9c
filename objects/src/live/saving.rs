//! The turns of an instance: its load, its saves, and its reloads. Also follows what other turns do to its object.
//!
//! A save must not overwrite another turn's change (N3). The instance learns which *parts* its saves write by watching
//! them, and remembers the parts that other turns have changed. A part in both sets ends the instance.

use super::attending::limited;
use super::end::End;
use super::notices::{Notices, Part};
use super::{Instance, Live, Loading, Payload};
use crate::cache::InUse;
use crate::object::{Answers, Object, Prepared, TurnGuard};
use crate::objects::Declared;
use crate::turn::{Base, Changes, IN_TURN};
use crate::{Error, MethodError, MethodResult, Turn, lock};
use leasehold_objects_storage::Row;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The most parts that an instance remembers, of its own and of other turns.
const MAX_PARTS: usize = 256;

#[derive(Default)]
struct Parts {
    /// The logs and maps that `load` has opened. They stand in for `written`, until a save has written something.
    loaded: Option<BTreeSet<Part>>,
    /// What this instance's saves have written.
    written: BTreeSet<Part>,
    /// What other turns have changed since the load. A model with a `reload` needs only `is_stale`.
    foreign: BTreeSet<Part>,
    /// Whether another turn has changed something since the last load or reload.
    is_stale: bool,
}

/// The stored side of one instance.
pub(super) struct Saver {
    kind: Arc<Declared>,
    object: InUse,
    notices: Arc<Notices>,
    parts: Mutex<Parts>,
    needs_reload: Notify,
}

impl Saver {
    pub fn new(kind: Arc<Declared>, object: InUse) -> Self {
        Self { kind, object, notices: Arc::default(), parts: Mutex::default(), needs_reload: Notify::new() }
    }

    /// Rooms come and go, and the rows of those that have gone would fill the cache.
    pub fn close(self) {
        self.object.evict();
    }

    pub async fn load<L: Live>(&self, loading: &mut Loading) -> MethodResult<L> {
        let _turn = self.object.take_turn(&self.kind.cache.metrics.waiting).await?;
        // No commit can happen during this turn. So the instance is told of exactly the commits after its load.
        self.object.tell(&self.notices);

        let row = self.object.row().await?;
        if L::options().must_exist && row.version == 0 {
            return Err(MethodError::not_found(self.object.about("it does not exist")));
        }

        let mut turn = Turn::<L::Object>::begin_reading(self.base(row))?;
        let (state, effects) = turn.split();
        let model = limited(IN_TURN.scope((), async move { L::load(&*state, effects, loading).await })).await?;

        let opened = turn.end_reading()?;
        lock(&self.parts).loaded = Some(opened.into_iter().map(Part::Entries).collect());
        self.kind.turns.unchanged.inc();
        Ok(model)
    }

    /// Handles the notices of other turns as they come, until one ends the instance.
    pub async fn keep_listening<L: Live>(&self, instance: &Instance<L>) -> Result<Infallible, End> {
        loop {
            self.notices.wait().await;
            self.read_notices(instance)?;
        }
    }

    /// Saves whenever the model has changed, until that fails.
    pub async fn keep_saving<L: Live>(&self, instance: &Instance<L>) -> Result<Infallible, End> {
        let id = &instance.id;
        loop {
            let is_due = tokio::select! {
                biased;
                () = instance.gate.save_is_due() => true,
                () = self.needs_reload.notified() => false,
            };

            let take_turn = || self.object.take_turn(&self.kind.cache.metrics.waiting);
            let turn = retried(L::options().retry, take_turn).await.map_err(End::of)?;
            self.read_notices(instance)?;
            let row = self.object.row().await.map_err(End::of)?;

            let is_stale = std::mem::take(&mut lock(&self.parts).is_stale);
            if is_stale {
                self.reload(instance, row.clone()).await.map_err(|error| End::logged(id, "reload", &error))?;
            }
            if is_due {
                let saved = self.save(instance, turn, row).await;
                saved.inspect_err(|_| _ = self.kind.turns.failed.inc())?;
            }
        }
    }

    fn read_notices<L: Live>(&self, instance: &Instance<L>) -> Result<(), End> {
        let unread = self.notices.take();
        // The default handler sends only the event, which is committed. So it need not wait for changes that are lost.
        if let Some(end) = &unread.end
            && !L::options().has_event
        {
            instance.gate.give_up_saving(&end.close);
        }

        for event in unread.events {
            // After a failure, later events would show the clients a gap.
            if instance.failure.initialized() {
                break;
            }

            let handled = instance.gate.in_event(|| call(|| L::event(instance, Payload::Text(event))));
            if let Err(error) = handled {
                instance.fail("event", &error);
            }
        }

        if let Some(end) = unread.end {
            return Err(end);
        }
        self.note_foreign(instance, unread.parts)
    }

    fn note_foreign<L: Live>(&self, instance: &Instance<L>, changed: BTreeSet<Part>) -> Result<(), End> {
        let mut parts = lock(&self.parts);
        if changed.is_empty() || !(L::options().has_save || L::options().has_reload) {
            return Ok(());
        }
        if L::options().has_reload {
            parts.is_stale = true;
            self.needs_reload.notify_one();
            return Ok(());
        }

        // Only a save can show whether it writes the state. The turn's events need not wait for that one.
        if parts.loaded.is_some() && changed.contains(&Part::State) && !parts.foreign.contains(&Part::State) {
            instance.gate.settle();
            instance.gate.changed();
        }

        let is_conflict = !changed.is_disjoint(parts.loaded.as_ref().unwrap_or(&parts.written));
        parts.foreign.extend(changed);
        if is_conflict || parts.foreign.len() > MAX_PARTS { Err(conflict()) } else { Ok(()) }
    }

    fn note_written(&self, written: BTreeSet<Part>) -> Result<(), End> {
        let mut parts = lock(&self.parts);
        if !written.is_disjoint(&parts.foreign) {
            return Err(conflict());
        }

        if !written.is_empty() {
            parts.loaded = None;
        }
        // A part that is forgotten here is still protected: the save that writes it again finds it in `foreign`.
        if parts.written.len() > MAX_PARTS {
            parts.written.clear();
        }
        parts.written.extend(written);
        Ok(())
    }

    async fn reload<L: Live>(&self, instance: &Instance<L>, row: Row) -> MethodResult {
        let mut turn = Turn::<L::Object>::begin_reading(self.base(row))?;
        let (state, effects) = turn.split();
        limited(IN_TURN.scope((), async move { L::reload(instance, &*state, effects).await })).await?;
        turn.end_reading()?;
        self.kind.turns.unchanged.inc();
        Ok(())
    }

    async fn save<L: Live>(&self, instance: &Instance<L>, turn: TurnGuard, row: Row) -> Result<(), End> {
        let failed = |error: Error| End::of_save(&instance.id, error);
        instance.gate.begin_save();
        let changes = self.run_save(instance, row.clone()).map_err(|error| failed(error.to_error()))?;
        let counter = if changes.is_empty() { &self.kind.turns.unchanged } else { &self.kind.turns.committed };

        let mut prepared = self.object.prepare(&row, changes, Answers::default()).map_err(failed)?;
        let mut news = std::mem::take(&mut prepared.news);
        self.note_written(std::mem::take(&mut news.parts))?;

        // A commit must not be cancelled. So it has a task of its own, which keeps the turn even if the instance ends.
        let (answer, answered) = oneshot::channel();
        let object = self.kind.cache.object(&self.object.lease, &self.object.id);
        tokio::spawn(async move {
            let committed = commit(&object, &turn, &row, &prepared, L::options().retry, &answer).await;
            drop(object);
            answer.send(committed.map(|()| turn)).ok();
        });

        let unfinished = |_| Err(Error::OutcomeUnknown("a commit did not finish".to_owned()));
        let committed = answered.await.unwrap_or_else(unfinished);
        let _turn = committed.map_err(failed)?;
        counter.inc();

        // The output comes before the save's own events and its delete, and those before any other turn's.
        instance.gate.end_save();
        self.notices.committed(&news);
        Ok(())
    }

    fn run_save<L: Live>(&self, instance: &Instance<L>, row: Row) -> MethodResult<Changes> {
        call(|| {
            let (mut turn, before) = Turn::<L::Object>::begin(self.base(row))?;
            let (state, effects) = turn.split();
            IN_TURN.sync_scope((), || instance.model().save(state, effects))?;
            Ok(turn.end(&before)?)
        })
    }

    fn base(&self, row: Row) -> Base {
        Base { object: self.object.shared(), kind: Arc::clone(&self.kind), row, due: None, is_message: false }
    }
}

fn conflict() -> End {
    End::restart("another turn has changed what the instance saves")
}

/// Runs a function of the user's that does not wait. A panic becomes its error.
fn call<R>(function: impl FnOnce() -> MethodResult<R>) -> MethodResult<R> {
    catch_unwind(AssertUnwindSafe(function)).unwrap_or_else(|why| Err(MethodError::panic(&*why)))
}

/// Sends the same commit until the database takes it, for as long as the instance waits for the `answer`.
async fn commit(
    object: &Object,
    turn: &TurnGuard,
    row: &Row,
    prepared: &Prepared,
    patience: Duration,
    answer: &oneshot::Sender<Result<TurnGuard, Error>>,
) -> Result<(), Error> {
    let attempt = || async {
        if answer.is_closed() {
            return Err(Error::TurnCancelled(object.about("its instance has ended")));
        }
        object.send(turn, row, prepared).await
    };
    retried(patience, attempt).await
}

/// Repeats `attempt` while it fails in a way that has stored nothing and may pass.
async fn retried<T, F>(patience: Duration, attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(Error::StoreUnavailable(_) | Error::Overloaded(_)) if began.elapsed() < patience => {}
            ended => return ended,
        }
        sleep(RETRY_PAUSE).await;
    }
}
