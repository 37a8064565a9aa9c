//! A turn: one block or method that has an object to itself.
//!
//! The turn works on a decoded copy of the state, and collects its other effects in a draft. At its end, the state is
//! encoded and compared with how it began. So a turn that fails leaves no trace, and one that changes nothing writes
//! nothing.

mod changes;
mod draft;
mod effects;
mod entries;
mod opening;
mod origins;
mod timer;

pub(crate) use changes::Changes;
pub use effects::Effects;
pub use entries::{Log, Map};
pub(crate) use opening::{Current, while_served};
pub use timer::Timer;

use crate::format::Encoding;
use crate::object::Object;
use crate::objects::Declared;
use crate::{Args, Error, Method, State, Table, TaskDefinition};
use leasehold_objects_storage::entries::Collection;
use leasehold_objects_storage::{Change, Row};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

const DELETED: &str = "this turn has called delete(), so it would not be stored; send the object a message instead";

tokio::task_local! {
    /// Set while a block or a method runs.
    pub(crate) static IN_TURN: ();
}

/// Fails inside a turn. A turn must not wait for another, because two could then wait for each other.
pub(crate) fn check_not_nested() -> Result<(), Error> {
    let is_in_turn = IN_TURN.try_with(|()| ()).is_ok();
    if is_in_turn { Err(Error::NestedTurn) } else { Ok(()) }
}

/// What a turn begins with.
pub(crate) struct Base {
    pub object: Arc<Object>,
    pub kind: Arc<Declared>,
    /// The committed row. If earlier methods share this turn's commit, it includes their changes.
    pub row: Row,
    /// The time of the timer that has begun the turn, if one has.
    pub due: Option<i64>,
    /// Whether a message or a timer has begun the turn.
    pub is_message: bool,
}

impl Base {
    fn encode(&self, state: &impl State) -> Result<Encoding, Error> {
        self.kind.codec.format().encode(state).map_err(|why| self.object.invalid("state", why))
    }
}

/// Exclusive access to one object, for a block or a method. Nobody else sees the changes until the block or method has
/// returned `Ok` and they are stored.
pub struct Turn<T> {
    /// The state.
    pub state: T,
    effects: Effects<T>,
}

impl<T> Turn<T> {
    /// The state and the rest of the turn, to use both at the same time.
    ///
    /// ```
    /// # use leasehold_objects::{MethodResult, Turn};
    /// fn add(turn: &mut Turn<(String, u64)>) -> MethodResult {
    ///     let ((title, newest), effects) = turn.split();
    ///     *newest = effects.log("titles").append(title)?;
    ///     Ok(())
    /// }
    /// ```
    pub const fn split(&mut self) -> (&mut T, &mut Effects<T>) {
        (&mut self.state, &mut self.effects)
    }

    /// See [`Effects::key`].
    pub fn key(&self) -> Arc<str> {
        self.effects.key()
    }

    /// See [`Effects::now`].
    pub fn now(&self) -> SystemTime {
        self.effects.now()
    }

    /// See [`Effects::due`].
    pub fn due(&self) -> Option<SystemTime> {
        self.effects.due()
    }

    /// See [`Effects::alarm`].
    pub fn alarm(&self) -> Option<SystemTime> {
        self.effects.alarm()
    }

    /// See [`Effects::set_alarm`].
    pub fn set_alarm(&mut self, at: impl Into<Option<SystemTime>>) {
        self.effects.set_alarm(at);
    }

    /// See [`Effects::delete`].
    pub fn delete(&mut self)
    where
        T: State,
    {
        self.effects.delete_with_state(&self.state);
    }

    /// See [`Effects::erase`].
    pub fn erase(&mut self)
    where
        T: State,
    {
        self.effects.erase_with_state(&self.state);
    }

    /// See [`Effects::log`].
    pub fn log<V>(&mut self, name: &str) -> Log<'_, V> {
        self.effects.log(name)
    }

    /// See [`Effects::map`].
    pub fn map<V>(&mut self, name: &str) -> Map<'_, V> {
        self.effects.map(name)
    }

    /// See [`Effects::send`].
    pub fn send<U, A: Args, R>(&mut self, method: Method<U, A, R>, key: &str, args: A) -> Result<(), Error> {
        self.effects.send(method, key, args)
    }

    /// See [`Effects::schedule`].
    pub fn schedule<U, A: Args, R>(
        &mut self,
        timer: Timer,
        method: Method<U, A, R>,
        key: &str,
        args: A,
    ) -> Result<(), Error> {
        self.effects.schedule(timer, method, key, args)
    }

    /// See [`Effects::start`].
    pub fn start<A: Args, R>(&mut self, task: TaskDefinition<T, A, R>, args: A) -> Result<(), Error> {
        self.effects.start(task, args)
    }

    /// See [`Effects::start_with`].
    pub fn start_with<A: Args, R>(
        &mut self,
        timer: Timer,
        task: TaskDefinition<T, A, R>,
        args: A,
    ) -> Result<(), Error> {
        self.effects.start_with(timer, task, args)
    }

    /// See [`Effects::start_with_id`].
    pub fn start_with_id<A: Args, R>(
        &mut self,
        timer: Timer,
        task: TaskDefinition<T, A, R>,
        args: A,
    ) -> Result<String, Error> {
        self.effects.start_with_id(timer, task, args)
    }

    /// See [`Effects::cancel`].
    pub fn cancel(&mut self, name: &str) -> Result<(), Error> {
        self.effects.cancel(name)
    }

    /// See [`Effects::insert`].
    pub fn insert<R: crate::Row>(&mut self, table: Table<R>, row: &R) -> Result<(), Error> {
        self.effects.insert(table, row)
    }

    /// See [`Effects::publish`].
    pub fn publish<V: Serialize + DeserializeOwned>(&mut self, event: &V) -> Result<(), Error> {
        self.effects.publish(event)
    }

    pub(crate) fn is_message(&self) -> bool {
        self.effects.base.is_message
    }
}

impl<T: State> Turn<T> {
    /// Begins a turn on a copy of the state. Also returns the state's encoding, with which [`end`](Self::end) compares.
    pub(crate) fn begin(base: Base) -> Result<(Self, Encoding), Error> {
        let Base { object, kind, row, .. } = &base;
        let state = object.decode::<T>(&kind.codec, row).inspect_err(|_| object.drop_row())?;

        // The state is encoded again, because the row's text cannot be compared: another program may have written it,
        // and the order of a map differs from copy to copy.
        let before = base.encode(&state)?;
        if row.state.is_none() {
            kind.codec.note_initial::<T>(&before);
        }

        Ok((Self { state, effects: Effects::new(base) }, before))
    }

    /// Begins a turn that may only read.
    pub(crate) fn begin_reading(base: Base) -> Result<Self, Error> {
        let (mut turn, _) = Self::begin(base)?;
        turn.effects.opened = Some(BTreeSet::new());
        Ok(turn)
    }

    /// Ends a turn that may only read, and returns the logs and maps that it has opened. Fails if it has written.
    pub(crate) fn end_reading(self) -> Result<BTreeSet<Collection>, Error> {
        let effects = self.effects;
        if !effects.draft.is_empty() || effects.is_alarm_set || effects.is_deleted {
            let advice = "it may only read; report a change of the model, and write in `save`";
            return Err(effects.base.object.invalid("load", advice));
        }
        Ok(effects.opened.unwrap_or_default())
    }

    /// Ends the turn, and returns what it has changed since the state was `before`.
    pub(crate) fn end(mut self, before: &Encoding) -> Result<Changes, Error> {
        self.check_nothing_follows_delete()?;

        let effects = &mut self.effects;
        if effects.is_deleted {
            effects.draft.keep_messages();
        } else if effects.is_alarm_set && effects.alarm.is_some() {
            effects.base.kind.expect_callback();
        }

        let (change, is_state_changed) = self.compare(before)?;
        // An object that stays without a row has no timers, so its cancels need no commit.
        if self.effects.base.row.version == 0 && matches!(change, Change::Keep) {
            self.effects.draft.keep_messages();
        }

        let Effects { is_alarm_set, is_deleted, is_erased, draft, base, .. } = self.effects;
        let unpublished = draft.unpublished();
        Changes { change, is_alarm_set, is_state_changed, is_deleted, is_erased, unpublished, draft }
            .with_derived_rows(&base)
    }

    /// Fails if the turn has changed the state or set an alarm after `delete`. Neither can be refused when it happens.
    fn check_nothing_follows_delete(&self) -> Result<(), Error> {
        let effects = &self.effects;
        if effects.has_late_alarm {
            return Err(effects.base.object.invalid("alarm", DELETED));
        }

        let Some(deleted) = &effects.deleted_state else { return Ok(()) };
        let encode = || self.state.encode().map_err(drop);
        let last = encode();
        // An encoding that differs each time, as with a nonce, shows no change.
        if last != *deleted && last == encode() {
            return Err(effects.base.object.invalid("state", DELETED));
        }
        Ok(())
    }

    /// The change of the row, and whether the state differs from `before`.
    fn compare(&self, before: &Encoding) -> Result<(Change, bool), Error> {
        let effects = &self.effects;
        let Base { object, kind, row, .. } = &*effects.base;
        let is_new = row.version == 0;
        if effects.is_deleted {
            let change = if is_new { Change::Keep } else { Change::Delete };
            return Ok((change, false));
        }

        // `None` keeps the alarm, and `Some(None)` clears it.
        let alarm = if effects.alarm == row.alarm { None } else { Some(effects.alarm) };

        let after = effects.base.encode(&self.state)?;
        let needs_row = alarm.is_some() || kind.codec.stores_initial() || effects.draft.needs_row();
        let is_changed = after != *before;
        let state = if is_changed || (is_new && needs_row) {
            let next = kind.codec.next_row::<T>(row.state.as_ref(), before, after);
            Some(next.map_err(|why| object.invalid("state", why))?)
        } else {
            None
        };

        let change = if state.is_none() && alarm.is_none() { Change::Keep } else { Change::Save { state, alarm } };
        Ok((change, is_changed))
    }
}

impl<T: fmt::Debug> fmt::Debug for Turn<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut turn = f.debug_struct("Turn");
        let Effects { alarm, is_deleted, .. } = &self.effects;
        turn.field("state", &self.state).field("alarm", alarm).field("is_deleted", is_deleted);
        turn.finish_non_exhaustive()
    }
}
