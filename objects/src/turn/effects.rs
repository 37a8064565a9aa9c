//! All that a turn has beside its state: the object's key, alarm and entries, and the messages and tasks that it sends.

use super::draft::Draft;
use super::origins::Origins;
use super::{Base, DELETED, Log, Map, Timer};
use crate::{Args, Encoded, Error, Method, Row, State, Table, TaskDefinition, format, limits, tables, trace};
use leasehold_objects_storage::entries::Collection;
use leasehold_objects_storage::{NewOutput, Outgoing, TaskId, random_id, system_time, unix_ms};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

/// A turn of an object whose state is `T`, without that state. So the two can be borrowed at the same time.
///
/// A method of an [`object`](crate::object) gets it beside `self`. Other code gets it from
/// [`Turn::split`](crate::Turn::split). What it changes is stored together with the state, or not at all.
pub struct Effects<T> {
    pub(super) alarm: Option<i64>,
    pub(super) is_alarm_set: bool,
    pub(super) is_deleted: bool,
    pub(super) is_erased: bool,
    /// The state when the turn called `delete`, if that was at hand. It is an error if the state cannot be encoded.
    pub(super) deleted_state: Option<Result<Encoded, ()>>,
    /// Whether the turn has set an alarm after `delete`. That fails it at its end.
    pub(super) has_late_alarm: bool,
    pub(super) draft: Draft,
    pub(super) origins: Mutex<Origins>,
    /// The logs and maps that the turn has opened. Only a turn that may just read records them.
    pub(super) opened: Option<BTreeSet<Collection>>,
    /// The turn changes nothing through this field, so a panic cannot leave it half changed.
    pub(super) base: AssertUnwindSafe<Base>,
    state: PhantomData<fn() -> T>,
}

impl<T> Effects<T> {
    pub(super) fn new(base: Base) -> Self {
        Self {
            alarm: base.row.alarm,
            is_alarm_set: false,
            is_deleted: false,
            is_erased: false,
            deleted_state: None,
            has_late_alarm: false,
            draft: Draft::default(),
            origins: Mutex::default(),
            opened: None,
            base: AssertUnwindSafe(base),
            state: PhantomData,
        }
    }

    /// The object's key.
    pub fn key(&self) -> Arc<str> {
        Arc::clone(&self.base.object.id.key)
    }

    /// The current time on the clock that decides when alarms and timers are due. That is this machine's clock, unless
    /// the testkit has moved it.
    pub fn now(&self) -> SystemTime {
        system_time(self.base.object.storage.now_ms())
    }

    /// If a timer has begun this turn, the time that the timer was set to. For a repeating timer, compute the next time
    /// from this one, so that the schedule does not drift.
    pub fn due(&self) -> Option<SystemTime> {
        self.base.due.map(system_time)
    }

    /// When the alarm is due. It stays set while its callback runs.
    pub fn alarm(&self) -> Option<SystemTime> {
        self.alarm.map(system_time)
    }

    /// Sets the alarm, to the millisecond, or clears it with `None`. See [`on_alarm`](crate::Objects::on_alarm).
    pub fn set_alarm(&mut self, at: impl Into<Option<SystemTime>>) {
        self.alarm = at.into().map(unix_ms);
        self.is_alarm_set = true;
        self.has_late_alarm |= self.is_deleted && self.alarm.is_some();
    }

    /// Deletes the object with its alarm, entries, timers and tasks, whatever else the turn changes. The results that
    /// are stored under idempotency keys stay, the turn's messages are still sent, and its rows
    /// are still inserted. The object's derived rows are removed.
    ///
    /// The turn fails if it then sets an alarm or a timer, adds an entry or starts a task. So it does if it changes the
    /// state after [`Turn::delete`](crate::Turn::delete), or after this call in the `impl` of an
    /// [`object`](crate::object).
    pub const fn delete(&mut self) {
        self.is_deleted = true;
    }

    /// Like [`delete`](Self::delete), and remembers `state`, so that a later change of it is noticed.
    #[doc(hidden)]
    pub fn delete_with_state(&mut self, state: &T)
    where
        T: State,
    {
        self.is_deleted = true;
        self.deleted_state.get_or_insert_with(|| state.encode().map_err(drop));
    }

    /// Like [`delete`](Self::delete), and also erases what that leaves for a while: the object's stored results, the
    /// outputs of its tasks, its error texts, and the messages that are kept for it. It works on an object without a
    /// row too.
    ///
    /// A request that has run before, this one included, fails with [`Error::ResultErased`] if it is repeated.
    pub const fn erase(&mut self) {
        self.is_deleted = true;
        self.is_erased = true;
    }

    /// Like [`erase`](Self::erase), and remembers `state`, so that a later change of it is noticed.
    #[doc(hidden)]
    pub fn erase_with_state(&mut self, state: &T)
    where
        T: State,
    {
        self.delete_with_state(state);
        self.is_erased = true;
    }

    /// The log with this name, whose entries are `V`. A name has 1 to 128 letters, digits, `.`, `_` or `-`.
    pub fn log<V>(&mut self, name: &str) -> Log<'_, V> {
        Log::new(self, name)
    }

    /// The map with this name, whose entries are `V`. Its name has the same form as a log's.
    pub fn map<V>(&mut self, name: &str) -> Map<'_, V> {
        Map::new(self, name)
    }

    /// Sends a message that runs `method` on the object `key`. It takes effect exactly once if this turn commits, and
    /// otherwise not at all. The messages from this object to one receiver keep their order.
    ///
    /// # Errors
    /// The key or an argument is invalid. Or the turn would have over 1,000 sends and cancels, or over 4 MiB of arguments
    /// and entries.
    pub fn send<U, A: Args, R>(&mut self, method: Method<U, A, R>, key: &str, args: A) -> Result<(), Error> {
        self.add(self.outgoing(method, key, &args)?)
    }

    /// Like [`send`](Self::send), at the time of `timer`. Deleting this object cancels it.
    ///
    /// # Errors
    /// As [`send`](Self::send), or the timer's name is invalid, or the turn has deleted the object.
    pub fn schedule<U, A: Args, R>(
        &mut self,
        timer: Timer,
        method: Method<U, A, R>,
        key: &str,
        args: A,
    ) -> Result<(), Error> {
        if self.is_deleted {
            return Err(self.base.object.invalid("timer", DELETED));
        }
        self.add(self.timed(timer, self.outgoing(method, key, &args)?))
    }

    /// Starts `task` on this object, if and only if this turn commits. Deleting the object cancels it.
    ///
    /// # Errors
    /// As [`schedule`](Self::schedule), or the task is of another kind.
    pub fn start<A: Args, R>(&mut self, task: TaskDefinition<T, A, R>, args: A) -> Result<(), Error> {
        self.start_with(Timer::now(), task, args)
    }

    /// Like [`start`](Self::start), at the time and under the name of `timer`.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_with<A: Args, R>(
        &mut self,
        timer: Timer,
        task: TaskDefinition<T, A, R>,
        args: A,
    ) -> Result<(), Error> {
        self.start_with_id(timer, task, args).map(drop)
    }

    /// Like [`start_with`](Self::start_with), and returns the task's [id](crate::Task::id), by which its
    /// [output](crate::Remote::output_of) can be read.
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_with_id<A: Args, R>(
        &mut self,
        timer: Timer,
        task: TaskDefinition<T, A, R>,
        args: A,
    ) -> Result<String, Error> {
        task.signature.check_kind("task", &self.base.object.id)?;
        if self.is_deleted {
            return Err(self.base.object.invalid("task", DELETED));
        }

        let id = TaskId(random_id());
        let send = self.outgoing(task.signature, &self.key(), &args)?;
        let send = self.timed(timer, Outgoing { task: true, id: Some(id), ..send });
        send.check()?;

        let added = match task.keep_output_ms() {
            Some(keep_ms) => {
                let output = NewOutput { id, task: Some(send.method.clone()), name: send.name.clone(), keep_ms };
                self.draft.start_with_output(send, output)
            }
            None => self.draft.send(send),
        };
        added.map_err(|why| self.base.object.invalid("send", why))?;
        Ok(id.into())
    }

    /// Cancels this object's timer or task with this name, if there is one. If the task has finished and its `then`
    /// method has not run yet, that method is cancelled too.
    ///
    /// # Errors
    /// The name is invalid, or the turn has 1,000 sends and cancels already.
    pub fn cancel(&mut self, name: &str) -> Result<(), Error> {
        limits::check_text("name", name, limits::MAX_TIMER_NAME_BYTES)?;
        self.draft.set_timer(name.into(), None).map_err(|why| self.base.object.invalid("cancel", why))
    }

    /// Inserts `row` into one of your own tables, if and only if this turn commits. That alone does not store a new
    /// object. If a constraint refuses the row, the commit fails with [`Error::ConstraintViolated`].
    ///
    /// # Errors
    /// The kind does not [list the table](crate::KindOptions::inserts), or the row cannot be encoded. Rows count towards
    /// the 4 MiB of [`send`](Self::send). The commit fails if a value does not fit its column, or if the turn has given
    /// one table over 1,000 rows.
    pub fn insert<R: Row>(&mut self, table: Table<R>, row: &R) -> Result<(), Error> {
        let Base { object, kind, .. } = &*self.base;
        kind.codec.options.tables.check_insert(&object.id.kind, table)?;

        let row = tables::row::encode(table.name(), row)?;
        self.draft.insert(table.name(), &row).map_err(|why| object.invalid_rows(table.name(), why))
    }

    /// Passes `event` to the object's [live instance](crate::Live), if and only if this turn commits. By default, that
    /// sends it to all its connections as JSON. The event is not stored, so it is dropped if there is no instance.
    ///
    /// # Errors
    /// The event cannot be encoded, or has over 1 MiB. It counts towards the limits of [`send`](Self::send).
    pub fn publish<V: Serialize + DeserializeOwned>(&mut self, event: &V) -> Result<(), Error> {
        let object = &self.base.object;
        let text = format::encode(event).map_err(|why| object.invalid("event", why))?;
        self.draft.publish(text).map_err(|why| object.invalid("event", why))
    }

    fn outgoing<U, A: Args, R>(&self, method: Method<U, A, R>, key: &str, args: &A) -> Result<Outgoing, Error> {
        Ok(Outgoing {
            kind: method.kind().name().into(),
            key: key.into(),
            method: method.name().into(),
            args: method.encode_args(args)?,
            at: None,
            name: None,
            trace: trace::current(),
            spare: self.base.is_message,
            task: false,
            id: None,
        })
    }

    fn timed(&self, timer: Timer, send: Outgoing) -> Outgoing {
        let at = Some(timer.unix_ms(self.base.object.storage.now_ms()));
        Outgoing { at, name: timer.name, ..send }
    }

    fn add(&mut self, send: Outgoing) -> Result<(), Error> {
        send.check()?;
        self.draft.send(send).map_err(|why| self.base.object.invalid("send", why))
    }
}

impl<T> fmt::Debug for Effects<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut effects = f.debug_struct("Effects");
        effects.field("alarm", &self.alarm).field("is_deleted", &self.is_deleted).finish_non_exhaustive()
    }
}
