//! How a turn sends messages, sets timers and starts tasks by the names of their functions.

use crate::{Args, Effects, Error, Method, Object, TaskDefinition, Timer};
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

impl<T> Effects<T> {
    /// Sends a message to the object `key` of the kind `U`, as in `turn.to::<Account>("bob").deposit(5)?`.
    ///
    /// That does what [`send`](Self::send) does, and fails as it does.
    pub fn to<U: Object>(&mut self, key: &str) -> U::Handle<Message<'_, T, U>> {
        U::handle(Message { turn: self, timer: None, key: key.into(), receiver: PhantomData })
    }

    /// Sends a message to this object. It runs in a later turn.
    pub fn to_self(&mut self) -> T::Handle<Message<'_, T, T>>
    where
        T: Object,
    {
        self.to::<T>(&self.key())
    }

    /// Starts a task of this object and returns the task's id, as in `turn.tasks().mail(text)?`.
    ///
    /// That does what [`start`](Self::start) does, and fails as it does.
    pub fn tasks(&mut self) -> T::Handle<TaskStart<'_, T>>
    where
        T: Object,
    {
        self.timer(Timer::now()).tasks()
    }

    /// Gives the next message or task the time and the name of `timer`, as in
    /// `turn.timer(Timer::after(DAY).name("fee")).to_self().charge(5)?`.
    pub const fn timer(&mut self, timer: Timer) -> Scheduled<'_, T> {
        Scheduled { turn: self, timer }
    }
}

/// A timer that does not know yet what it runs. See [`Effects::timer`].
#[derive(Debug)]
#[must_use = "go on with `to`, `to_self` or `tasks`, and then name a method or a task"]
pub struct Scheduled<'a, T> {
    turn: &'a mut Effects<T>,
    timer: Timer,
}

impl<'a, T> Scheduled<'a, T> {
    /// The timer runs a method of the object `key` of the kind `U`. See [`Effects::schedule`].
    pub fn to<U: Object>(self, key: &str) -> U::Handle<Message<'a, T, U>> {
        U::handle(Message { turn: self.turn, timer: Some(self.timer), key: key.into(), receiver: PhantomData })
    }

    /// The timer runs a method of this object.
    pub fn to_self(self) -> T::Handle<Message<'a, T, T>>
    where
        T: Object,
    {
        let key = self.turn.key();
        self.to::<T>(&key)
    }

    /// The timer starts a task of this object. See [`Effects::start_with`].
    pub fn tasks(self) -> T::Handle<TaskStart<'a, T>>
    where
        T: Object,
    {
        T::handle(TaskStart(self))
    }
}

/// The way of a message or a timer from a turn of a `T` to an object of the kind `U`.
pub struct Message<'a, T, U> {
    turn: &'a mut Effects<T>,
    timer: Option<Timer>,
    key: Arc<str>,
    receiver: PhantomData<fn() -> U>,
}

impl<T, U> Message<'_, T, U> {
    pub(super) fn send<A: Args, R>(self, method: Method<U, A, R>, args: A) -> Result<(), Error> {
        match self.timer {
            Some(timer) => self.turn.schedule(timer, method, &self.key, args),
            None => self.turn.send(method, &self.key, args),
        }
    }
}

impl<T, U> fmt::Debug for Message<'_, T, U> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Message").field("key", &self.key).field("timer", &self.timer).finish_non_exhaustive()
    }
}

/// The way from a turn of a `T` to the tasks of its object.
#[derive(Debug)]
pub struct TaskStart<'a, T>(Scheduled<'a, T>);

impl<T> TaskStart<'_, T> {
    pub(super) fn start<A: Args, R>(self, task: TaskDefinition<T, A, R>, args: A) -> Result<String, Error> {
        let Scheduled { turn, timer } = self.0;
        turn.start_with_id(timer, task, args)
    }
}
