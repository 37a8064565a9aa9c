//! The turns of an instance: its load, its saves, and its reloads. Also follows what other turns do to its object.
//!
//! A document also has commits that run no code of the user's. Its writer says which, and what they write.

use super::closing::{Cause, End};
use super::document::Document;
use super::gate::Reports;
use super::handler::{Step, call, in_event, limited};
use super::instance::Stage;
use super::notices::{News, Notices};
use super::parts::{Changed, Part, Parts, Verdict};
use super::{Close, Instance, Live, LiveOptions, Loading, Payload};
use crate::cache::InUse;
use crate::object::{Answers, Object, Prepared, TurnGuard};
use crate::objects::Declared;
use crate::turn::{Base, Changes, IN_TURN};
use crate::{Effects, Error, MethodError, MethodResult, Turn, lock, updates};
use futures::future::OptionFuture;
use leasehold_objects_storage::Row;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep};

pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The stored side of one instance.
pub(super) struct Saver {
    kind: Arc<Declared>,
    options: LiveOptions,
    object: InUse,
    notices: Arc<Notices>,
    parts: Mutex<Parts>,
    /// Whether a model with a `reload` has missed another turn's change.
    is_stale: AtomicBool,
    needs_reload: Notify,
    /// After an event has failed, later ones would show the clients a gap.
    has_lost_event: AtomicBool,
    /// Whether the load has found a document that was deleted.
    was_deleted: AtomicBool,
}

impl Saver {
    pub fn new(kind: Arc<Declared>, options: LiveOptions, object: InUse) -> Self {
        Self {
            kind,
            options,
            object,
            notices: Arc::default(),
            parts: Mutex::default(),
            is_stale: AtomicBool::new(false),
            needs_reload: Notify::new(),
            has_lost_event: AtomicBool::new(false),
            was_deleted: AtomicBool::new(false),
        }
    }

    /// Rooms come and go, and the rows of those that have gone would fill the cache.
    pub fn close(self) {
        self.object.evict();
    }

    /// Whether the object is a deleted document that nothing has created again. A client would bring its copy back.
    pub fn refuses_connections(&self) -> bool {
        self.was_deleted.load(Ordering::Relaxed) && !self.object.is_stored()
    }

    /// Loads the model. For a connection to a deleted document it gives `None`, because even `load` may create that.
    pub async fn load<L: Live>(
        &self,
        loading: &mut Loading,
        is_for_connection: bool,
    ) -> MethodResult<Option<(L, Option<Document<L>>)>> {
        let _turn = self.object.take_turn(&self.kind.cache.metrics.waiting).await?;
        // No commit can happen during this turn. So the instance is told of exactly the commits after its load.
        self.object.tell(&self.notices);

        let row = self.object.row().await?;
        if self.options.must_exist && row.version == 0 {
            return Err(MethodError::not_found(self.object.about("it does not exist")));
        }
        if L::document_functions().is_some() && row.version == 0 && self.object.is_deleted_document().await? {
            if is_for_connection {
                return Ok(None);
            }
            self.was_deleted.store(true, Ordering::Relaxed);
        }

        let mut turn = Turn::<L::Object>::begin_reading(self.base(row))?;
        let (state, effects) = turn.split();
        let load = async move {
            let mut model = L::load(&*state, effects, loading).await?;
            let document = Document::load(&mut model, effects).await?;
            Ok((model, document))
        };
        let loaded = limited(IN_TURN.scope((), load)).await?;

        let opened = turn.end_reading()?;
        *lock(&self.parts) = Parts::new(opened, self.options.has_event);
        self.kind.turns.unchanged.inc();
        Ok(Some(loaded))
    }

    /// Handles the notices of other turns as they come, until one ends the instance.
    pub async fn keep_listening<L: Live>(&self, instance: &Instance<L>) -> Result<Infallible, End> {
        loop {
            self.notices.wait().await;
            self.read_notices(instance)?;
        }
    }

    /// Saves whenever the model has changed, until that fails or the instance is obsolete.
    pub async fn keep_saving<L: Live>(&self, instance: &Instance<L>) -> Result<Infallible, End> {
        let document = instance.document.as_ref();
        let mut did_chore_last = false;
        loop {
            let is_due = tokio::select! {
                biased;
                () = instance.gate.save_is_due() => true,
                Some(()) = OptionFuture::from(document.map(|it| it.next_chore(instance))) => false,
                () = self.needs_reload.notified() => false,
                end = instance.until(Stage::refusal) => {
                    if !instance.gate.is_changed() {
                        return Err(end);
                    }
                    true
                }
            };

            let (turn, row) = self.take_turn().await.map_err(|end| {
                let step = if is_due { Step::Save } else { Step::Reload };
                instance.registry.reporter.step_ended(instance.key(), step, Some(&end));
                end.in_step(step)
            })?;
            self.read_notices(instance)?;

            if self.is_stale.swap(false, Ordering::Relaxed) {
                let reload = Box::pin(self.reload(instance, row.clone()));
                instance.reported(Step::Reload, instance.watched(Step::Reload, reload).await)?;
            }
            let obsolete = instance.stage().refusal().cloned();

            // Saves and chores take turns, so that neither can starve the other.
            let is_chore_next = document.is_some_and(|it| it.has_chore(instance)) && !(is_due && did_chore_last);
            did_chore_last = is_chore_next;
            match document {
                Some(document) if is_chore_next => {
                    self.write_log(instance, turn, row, |effects| document.do_chore(instance, effects)).await?;
                }
                Some(document) if is_due && lock(&document.writer).must_write_ahead() => {
                    self.write_log(instance, turn, row, |effects| document.write_ahead(effects)).await?;
                    continue;
                }
                _ if is_due => {
                    self.save(instance, turn, row).await?;
                    // The save's own events and its delete come before the end.
                    self.read_notices(instance)?;
                }
                _ => {}
            }

            if let Some(document) = document {
                document.note_commit();
            }
            // A turn that was taken for a chore has saved nothing, so the next round looks for unsaved changes.
            if is_due && let Some(end) = obsolete {
                return Err(end);
            }
        }
    }

    async fn take_turn(&self) -> Result<(TurnGuard, Row), End> {
        let take_turn = || self.object.take_turn(&self.kind.cache.metrics.waiting);
        let turn = retried(self.options.retry, take_turn).await.map_err(End::of)?;
        Ok((turn, self.object.row().await.map_err(End::of)?))
    }

    /// Fails if the instance must end without another save.
    fn read_notices<L: Live>(&self, instance: &Instance<L>) -> Result<(), End> {
        let unread = self.notices.take();
        // The default handler sends only the event, which is committed. So it need not wait for changes that are lost.
        if let Some(end) = &unread.end
            && !self.options.has_event
        {
            instance.gate.give_up_saving(&end.close);
        }

        for event in unread.events {
            self.handle_event(instance, event);
        }

        if let Some(end) = unread.end {
            if end.is_failure() {
                instance.registry.reporter.step_ended(instance.key(), Step::Event, Some(&end));
                return Err(end.in_step(Step::Event));
            }
            return Err(end);
        }
        if !unread.changed.parts.is_empty() {
            self.follow(instance, unread.changed);
        }
        Ok(())
    }

    fn handle_event<L: Live>(&self, instance: &Instance<L>, event: Arc<str>) {
        if self.has_lost_event.load(Ordering::Relaxed) {
            return;
        }

        let handled =
            instance.watched_call(Step::Event.name(), || in_event(|| L::event(instance, Payload::Text(event))));
        if let Err(end) = instance.reported(Step::Event, handled) {
            self.has_lost_event.store(true, Ordering::Relaxed);
            instance.enter(Stage::Stopping(end));
        }
    }

    /// Acts on what other turns have changed.
    fn follow<L: Live>(&self, instance: &Instance<L>, mut changed: Changed) {
        // Neither `reload` nor an event can bring the writer of a document up to date.
        let is_updates = |part: &Part| matches!(part, Part::Entries(of) if of.is_log && *of.name == *updates::LOG);
        let changes_document = instance.document.is_some() && changed.parts.iter().any(is_updates);
        if changes_document {
            changed.unpublished.clone_from(&changed.parts);
        } else if self.options.has_reload {
            self.is_stale.store(true, Ordering::Relaxed);
            return self.needs_reload.notify_one();
        } else if !self.options.has_save {
            return;
        }

        match lock(&self.parts).changed_by_others(changed) {
            Verdict::GoOn => {}
            Verdict::Probe => instance.gate.probe(),
            Verdict::Obsolete(conflict) => {
                // With a delay of saves, the events of that turn must still leave at once.
                instance.gate.settle();
                instance.gate.stop_delaying();
                instance.enter(Stage::Obsolete(End::obsolete(conflict)));
            }
        }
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
        let reports = instance.gate.begin_save();
        instance.budget.begin_save();
        let saved = self.store(instance, turn, row, &reports).await;
        instance.registry.reporter.step_ended(instance.key(), Step::Save, saved.as_ref().err());

        let Err(mut end) = saved else { return Ok(()) };
        self.kind.turns.failed.inc();
        if end.cause == Cause::Unsavable && instance.document.as_ref().is_some_and(Document::is_use_blamed) {
            end.close = Close::stale();
            return Err(end);
        }
        Err(blame(end, &reports))
    }

    async fn store<L: Live>(
        &self,
        instance: &Instance<L>,
        turn: TurnGuard,
        row: Row,
        reports: &Reports,
    ) -> Result<(), End> {
        let changes = self.run_save(instance, row.clone()).map_err(|error| End::of_step(Step::Save, &error))?;
        let is_empty = changes.is_empty();
        let (_turn, news) = self.commit(turn, row, changes).await?;

        let has_effect = !is_empty || !news.events.is_empty();
        if has_effect && !reports.by_model {
            lock(&self.parts).stop_probing();
        }

        // The output comes before the save's own events and its delete, and those before any other turn's.
        instance.gate.end_save();
        self.notices.committed(&news);
        Ok(())
    }

    /// Commits what `write` does to the log of a document. No output waits for that.
    async fn write_log<L: Live>(
        &self,
        instance: &Instance<L>,
        turn: TurnGuard,
        row: Row,
        write: impl FnOnce(&mut Effects<L::Object>) -> MethodResult,
    ) -> Result<(), End> {
        let changes = call(|| self.changes_by::<L>(row.clone(), |_, effects| write(effects)));
        let written = match changes {
            Ok(changes) => self.commit(turn, row, changes).await.map(drop),
            Err(error) => Err(End::of_step(Step::Save, &error)),
        };

        if let Err(end) = &written {
            instance.registry.reporter.step_ended(instance.key(), Step::Save, Some(end));
            self.kind.turns.failed.inc();
        }
        written
    }

    /// Fails if `changes` would overwrite another turn's. Returns the turn, and what the instance must hear of the commit.
    async fn commit(&self, turn: TurnGuard, row: Row, changes: Changes) -> Result<(TurnGuard, News), End> {
        let counter = if changes.is_empty() { &self.kind.turns.unchanged } else { &self.kind.turns.committed };

        let mut prepared = self.object.prepare(&row, changes, Answers::default()).map_err(End::of_save)?;
        let mut news = std::mem::take(&mut prepared.news);
        let written = std::mem::take(&mut news.changed).parts;
        if news.is_deleted {
            lock(&self.parts).check_delete().map_err(End::obsolete)?;
        } else {
            lock(&self.parts).written_by_save(written).map_err(End::obsolete)?;
        }

        // A commit must not be cancelled. So it has a task of its own, which keeps the turn even if the instance ends.
        let (answer, answered) = oneshot::channel();
        let object = self.kind.cache.object(&self.object.lease, &self.object.id);
        let patience = self.options.retry;
        tokio::spawn(async move {
            let committed = commit(&object, &turn, &row, &prepared, patience, &answer).await;
            drop(object);
            answer.send(committed.map(|()| turn)).ok();
        });

        let unfinished = |_| Err(Error::OutcomeUnknown("a commit did not finish".to_owned()));
        let committed = answered.await.unwrap_or_else(unfinished);
        let turn = committed.map_err(End::of_save)?;
        counter.inc();
        Ok((turn, news))
    }

    fn run_save<L: Live>(&self, instance: &Instance<L>, row: Row) -> MethodResult<Changes> {
        let save = |state: &mut L::Object, effects: &mut Effects<L::Object>| {
            if let Some(document) = &instance.document {
                document.save(instance, effects)?;
            }
            instance.model().save(state, effects)
        };
        instance.watched_call(Step::Save.name(), || call(|| self.changes_by::<L>(row, save)))
    }

    fn changes_by<L: Live>(
        &self,
        row: Row,
        write: impl FnOnce(&mut L::Object, &mut Effects<L::Object>) -> MethodResult,
    ) -> MethodResult<Changes> {
        let (mut turn, before) = Turn::<L::Object>::begin(self.base(row))?;
        let (state, effects) = turn.split();
        IN_TURN.sync_scope((), || write(state, effects))?;
        Ok(turn.end(&before)?)
    }

    fn base(&self, row: Row) -> Base {
        Base { object: self.object.shared(), kind: Arc::clone(&self.kind), row, due: None, is_message: false }
    }
}

/// Closes the authors of a save that can never succeed. The other connections may return, unless there is no author.
fn blame(mut end: End, reports: &Reports) -> End {
    if end.cause != Cause::Unsavable || reports.authors.is_empty() {
        return end;
    }

    for author in reports.authors.values() {
        author.close(Close::unsavable());
    }
    end.close = Close::stale();
    end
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
            Err(Error::StoreUnavailable(_) | Error::TableUnavailable(_) | Error::Overloaded(_))
                if began.elapsed() < patience => {}
            ended => return ended,
        }
        sleep(RETRY_PAUSE).await;
    }
}
