//! Stores the items that a task emits, and gives them to readers. Neither needs a turn or the application.
//!
//! The items are entries of the task's object, ordered by attempt and number. Number 0 of each attempt is not an item:
//! it marks the attempt's start. The event that ends the output is stored apart, in the output's *status*. A cursor
//! works like that of [a log's follower](super::follow).

use super::Owner;
use super::follow::PAGE;
use super::watches::Current;
use crate::wire::{Answer, Appended, Emit, OutputRead, WhichTask};
use leasehold_objects_storage::entries::{Entry, Page, Place, Span};
use leasehold_objects_storage::error::CursorLoss;
use leasehold_objects_storage::{Change, Commit, Draft, Error, ObjectId, limits};
use leasehold_persistence::objects::messages::MessageId;
use leasehold_persistence::objects::outputs::{self, Offset, OutputStatus};
use leasehold_persistence::objects::tasks;
use leasehold_shards::Lease;
use std::fmt;
use std::sync::Arc;
use tokio::time::Instant;

const CANCELLED: &str = r#"{"type":"end","status":"cancelled"}"#;
/// The cursor of the end event is the cursor of the last entry, followed by this suffix.
const END_SUFFIX: &str = "-end";

/// The last entry that a reader has seen. Users store the text of a cursor, so later releases must still parse it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cursor {
    task: MessageId,
    offset: Offset,
    /// The object's life, an id that changes when the object is deleted.
    life: i64,
    /// The id of the commit that added the entry. 0 if the reader has not seen the entry itself.
    receipt: i64,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { task, offset: Offset { attempt, number }, life, receipt } = self;
        write!(f, "{number}-{attempt}-{task:x}-{life:x}-{receipt:x}")
    }
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let text = text.strip_suffix(END_SUFFIX).unwrap_or(text);
        let [number, attempt, task, life, receipt] = Vec::from_iter(text.splitn(6, '-')).try_into().ok()?;
        let [task, life, receipt] = [task, life, receipt].map(|it| i64::from_str_radix(it, 16).ok());
        let offset = Offset { attempt: attempt.parse().ok()?, number: number.parse().ok()? };
        Some(Self { task: task?, offset, life: life?, receipt: receipt? })
    }

    /// The cursor of `read`, if it has one. Fails if it is malformed, or belongs to another task than the one with the
    /// given id.
    fn of(read: &OutputRead) -> Result<Option<Self>, Error> {
        let Some(text) = &read.cursor else { return Ok(None) };
        let is_own = |it: &Self| !matches!(read.task, WhichTask::Id(id) if id.0 != it.task);
        match Self::parse(text).filter(is_own) {
            Some(cursor) => Ok(Some(cursor)),
            None => Err(Error::InvalidField("after: expected a cursor of this task's output".to_owned())),
        }
    }

    /// The events after this cursor. `page` was read from the cursor's own entry on, and `end` is the end event if the
    /// task has ended. `None` if the cursor's entry is gone, or the entries after it have a gap.
    fn read(self, page: &Page, end: Option<Arc<str>>) -> Option<Appended> {
        let at = |entry: &Entry| Some(Self { offset: Offset::at(&entry.place)?, receipt: entry.receipt, ..self });
        let (own, later) = page.entries.split_first()?;
        let mut last = at(own).filter(|it| it.offset == self.offset && [0, it.receipt].contains(&self.receipt))?;

        // Each entry must be the next item of the same attempt, or the start of another attempt.
        let mut entries = Vec::new();
        for entry in later {
            let next = Offset { number: last.offset.number + 1, ..last.offset };
            last = at(entry).filter(|it| it.offset == next || it.offset.number == 0)?;
            entries.push((last.to_string(), last.offset.number, entry.value.clone()?));
        }

        // A page may be cut short, so only a page without new entries shows that no item is left before the end.
        if let Some(end) = end
            && later.is_empty()
        {
            entries.push((format!("{last}{END_SUFFIX}"), 0, end));
        }
        Some(Appended { cursor: entries.last().map_or_else(|| last.to_string(), |it| it.0.clone()), entries })
    }
}

/// Whether a task has ended, and whether its output has expired.
#[derive(Default)]
struct Progress {
    /// The last event, if the task has ended.
    end: Option<Arc<str>>,
    has_expired: bool,
}

fn not_found(ObjectId { kind, key }: &ObjectId) -> Error {
    Error::NotFound(format!("{kind} {key:?}: no such task was started with an output, or that has expired"))
}

impl Owner {
    /// Appends items to a task's output. The commit is refused unless the task's record still names their attempt.
    pub(super) async fn store_items(
        self: Arc<Self>,
        lease: Lease,
        object: ObjectId,
        Emit { attempt, after, items }: Emit,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let watch = self.watches.open(&lease, &object, attempt, None)?;
        let Current { task, record, name, method } = watch.current(&lease, deadline).await?;

        // Readers can look a task up by its name. The first batch of each attempt stores that mapping again, because it
        // may be missing: the task may have been started before its definition had an output, or retried after its
        // output expired.
        let name = if after.number == 0 { name.as_deref() } else { None };
        let naming = outputs::naming(name.map(|name| (name, task)));
        let entries = naming.into_iter().chain([after.append(task, tasks::task_of(&method), &items)]).collect();
        let mut effects = self.effects_of(Draft { entries, ..Draft::default() })?;
        effects.attempts.push((task, record));

        let commit = Commit { effects: Some(Arc::new(effects)), ..Commit::new(object, 0, Change::Output) };
        self.storage.commit(&lease, &commit, self.storage.deadline()).await.inspect_err(|_| watch.reread())?;
        watch.note_output(Offset { number: after.number + items.len() as u64, ..after });
        self.waits.wake(&commit);
        Ok(Answer::Heard)
    }

    /// Whether the reader has seen all that a running task has stored, as far as this owner remembers. This is only a
    /// hint, because it neither checks the cursor nor asks the database.
    pub(super) fn is_caught_up(&self, lease: &Lease, object: &ObjectId, read: &OutputRead) -> bool {
        let cursor = read.cursor.as_deref().and_then(Cursor::parse);
        cursor.is_some_and(|it| self.watches.has_output_up_to(lease, object, it.task, it.offset))
    }

    /// The id of the task whose output `read` asks for.
    pub(super) async fn task_of(
        &self,
        lease: &Lease,
        object: &ObjectId,
        read: &OutputRead,
    ) -> Result<MessageId, Error> {
        let name = match (Cursor::of(read)?, &read.task) {
            (Some(cursor), _) => return Ok(cursor.task),
            (None, WhichTask::Id(id)) => return Ok(id.0),
            (None, WhichTask::Name(name)) => name,
        };
        limits::check_text("name", name, limits::MAX_TIMER_NAME_BYTES)?;

        let places = Place::key(name)..Place::key(name).next();
        let span = Span { of: outputs::names(), places, reverse: false, limit: 1 };
        let page = self.storage.page(lease, object, &span, true).await?;
        page.entries.first().and_then(|it| it.value.as_deref()?.parse().ok()).ok_or_else(|| not_found(object))
    }

    /// Reads the next events of a task's output, or fails if the reader's cursor is lost (J13).
    pub(super) async fn read_output(
        &self,
        lease: &Lease,
        object: &ObjectId,
        read: &OutputRead,
    ) -> Result<Appended, Error> {
        let task = self.task_of(lease, object, read).await?;

        // The end is read before the items. All items are stored before the end, so none can be missed in this order.
        let Progress { end, has_expired } = self.progress(lease, object, task).await?;

        let of = outputs::items(task);
        let mut span = Span { places: of.all(), of, reverse: false, limit: PAGE };
        let cursor = match Cursor::of(read)? {
            Some(cursor) => cursor,
            None => {
                // A reader without a cursor begins at the start of the latest attempt.
                let newest = Span { reverse: true, limit: 1, ..span.clone() };
                let tail = self.storage.page(lease, object, &newest, false).await?;
                match tail.entries.first().and_then(|it| Offset::at(&it.place)) {
                    Some(last) if !has_expired => {
                        Cursor { task, offset: Offset { number: 0, ..last }, life: tail.life, receipt: 0 }
                    }
                    Some(_) | None => return Err(not_found(object)),
                }
            }
        };
        span.places.start = cursor.offset.place();
        let page = self.storage.page(lease, object, &span, true).await?;

        // A long poll with a cursor continues an earlier read, which has checked the definition already.
        let has_begun = read.wait && read.cursor.is_some();
        if let Some(definition) = &read.definition
            && !has_begun
            && page.life == cursor.life
        {
            self.check_definition(lease, object, cursor, definition).await?;
        }

        // A reader that is under way may finish an expired output, as long as its items have not been removed.
        let may_read = !has_expired || (read.wait && end.is_some());
        let (loss, why) = match cursor.read(&page, end) {
            _ if page.life != cursor.life => {
                (CursorLoss::ObjectDeleted, "the object was deleted, or the cursor is of another")
            }
            Some(events) if may_read => return Ok(events),
            _ if has_expired => (CursorLoss::LogTrimmed, "it has expired"),
            _ => (CursorLoss::LogRewound, "the database has gone back, and lost some of its items"),
        };
        Err(Error::CursorLost(loss, format!("{} {:?}, the output of task {task}: {why}", object.kind, object.key)))
    }

    /// Fails if the output of `cursor` belongs to another task definition than the reader's. Call it after the items
    /// were read, because the definition's name is stored with the first of them.
    async fn check_definition(
        &self,
        lease: &Lease,
        object: &ObjectId,
        cursor: Cursor,
        definition: &str,
    ) -> Result<(), Error> {
        let place = outputs::definition_place();
        let span =
            Span { of: outputs::items(cursor.task), places: place.clone()..place.next(), reverse: false, limit: 1 };
        let page = self.storage.page(lease, object, &span, true).await?;

        let is_own = match page.entries.first() {
            Some(recorded) => recorded.value == Some(outputs::definition_text(definition)),
            // Either 0.1.5 has stored the output without a record, or the object was deleted after its items were read.
            None => page.life == cursor.life,
        };
        if is_own { Ok(()) } else { Err(not_found(object)) }
    }

    async fn progress(&self, lease: &Lease, object: &ObjectId, task: MessageId) -> Result<Progress, Error> {
        if self.watches.is_running(lease, object, task) {
            return Ok(Progress::default());
        }

        // A task that is gone without a stored end counts as cancelled. One transaction removes a finished task and
        // stores its end. So the task is read before its status. In the other order, a task that finished between the
        // two reads would look cancelled.
        let is_gone = self.storage.task(lease.shard(), task, false).await?.is_none();
        let status = self.storage.outcome(lease, object, &outputs::status_id(task), self.storage.deadline()).await?;
        let Some(OutputStatus { mut end, until, .. }) = status.as_deref().map(OutputStatus::read) else {
            return Ok(Progress { end: None, has_expired: is_gone });
        };

        if is_gone && end.is_none() {
            end = Some(CANCELLED.into());
        }
        Ok(Progress { end, has_expired: until.is_some_and(|it| it <= self.storage.now_ms()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn j13_a_reader_passes_no_gap_and_gets_the_end_only_after_the_last_item() {
        let entry = |&(attempt, number): &(u32, u64)| Entry {
            place: Offset { attempt, number }.place(),
            receipt: 9,
            bytes: 1,
            value: Some("1".into()),
        };
        for (cursor, stored, expected) in [
            ("5-1-a-7-9", &[(1, 5), (1, 6), (3, 0), (3, 1)][..], Some("1-3-a-7-9")),
            ("5-1-a-7-9", &[(1, 5)], Some("5-1-a-7-9-end")),
            ("5-1-a-7-9-end", &[(1, 5)], Some("5-1-a-7-9-end")),
            ("5-1-a-7-8", &[(1, 5)], None),
            ("5-1-a-7-9", &[(1, 6)], None),
            ("5-1-a-7-9", &[(1, 5), (1, 7)], None),
            ("5-1-a-7-9", &[(1, 5), (2, 6)], None),
        ] {
            let page = Page { life: 7, last: 0, entries: stored.iter().map(entry).collect() };
            let events = Cursor::parse(cursor).unwrap().read(&page, Some(CANCELLED.into()));
            assert_eq!(events.map(|it| it.cursor).as_deref(), expected, "{cursor} in {stored:?}");
        }
    }
}
