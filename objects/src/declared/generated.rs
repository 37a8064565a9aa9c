//! What only the code that [`object`](crate::object) generates may use. It can change in any release.
//!
//! Most functions here only pass their arguments on. Their bounds are traits of this module, so that the compiler's error
//! for a wrong type says how to mend it.

#![allow(missing_docs, reason = "the module is hidden, and its functions only pass their arguments on")]

pub use super::Shared;

use super::{Message, TaskStart};
use crate::client::Unsuccessful;
use crate::live::{Live, Registries};
use crate::{
    Args, AsyncHandler, Call, CallError, Error, Failure, Handler, Kind, KindOptions, Method, MethodError, MethodResult,
    Methods, Objects, RefusableCall, Refusal, Remote, State, Store, Task, TaskDefinition, TaskHandler,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;

/// How many alarms of one kind run at a time, unless the attribute says otherwise.
pub const DEFAULT_MAX_ALARMS: u32 = 256;

/// The error type of a method's function. It decides what the method's callers get.
#[diagnostic::on_unimplemented(
    message = "a method or a task cannot fail with `{Self}`",
    label = "this error type does not fit",
    note = "return `MethodResult<VALUE>`, or `Result<VALUE, Failure<{Self}>>` if it is a refusal; `?` works with both"
)]
pub trait Fails: Into<MethodError> {
    /// A call from a client.
    type Call<R>;
    /// The error of a call.
    type CallError;

    fn call<R>(call: Call<R>) -> Self::Call<R>;

    fn call_error(ended: Ended) -> Self::CallError;
}

/// Why a task's call has no result.
pub struct Ended(Unsuccessful);

impl Fails for MethodError {
    type Call<R> = Call<R>;
    type CallError = Error;

    fn call<R>(call: Call<R>) -> Call<R> {
        call
    }

    fn call_error(ended: Ended) -> Error {
        ended.0.error
    }
}

impl<F: Refusal> Fails for Failure<F> {
    type Call<R> = RefusableCall<R, F>;
    type CallError = CallError<F>;

    fn call<R>(call: Call<R>) -> RefusableCall<R, F> {
        call.refusable()
    }

    fn call_error(ended: Ended) -> CallError<F> {
        ended.0.typed()
    }
}

/// A type that can be an argument or a result.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be sent as JSON",
    label = "an argument or a result of this type",
    note = "add `#[derive(serde::Serialize, serde::Deserialize)]` to it",
    note = "if the service provides it, write `#[shared] name: &{Self}`, and pass it to `Service::with`"
)]
pub trait Value: Serialize + DeserializeOwned + Send + 'static {}

#[diagnostic::do_not_recommend]
impl<V: Serialize + DeserializeOwned + Send + 'static> Value for V {}

/// The arguments of a method or a task.
#[diagnostic::on_unimplemented(
    message = "the arguments `{Self}` cannot be sent as JSON",
    note = "add `#[derive(serde::Serialize, serde::Deserialize)]` to their types"
)]
pub trait Arguments: Args {}

#[diagnostic::do_not_recommend]
impl<A: Args> Arguments for A {}

/// A type that can be the state of a kind.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the state of an object",
    note = "add `#[derive(Default, serde::Serialize, serde::Deserialize)]` to it"
)]
pub trait StoredState: State {}

#[diagnostic::do_not_recommend]
impl<T: State> StoredState for T {}

pub const fn check_value<V: Value>() {}

pub const fn check_error<E: Fails>() {}

/// `Returned::<V>::IS_RESULT` says whether `V` is a `Result`. An inherent constant takes precedence over a trait's.
pub struct Returned<V>(PhantomData<V>);

impl<V, E> Returned<Result<V, E>> {
    pub const IS_RESULT: bool = true;
}

pub trait NoResult {
    const IS_RESULT: bool = false;
}

impl<V> NoResult for Returned<V> {}

/// The options of a kind: whatever `change` makes of the defaults.
pub fn options(change: impl FnOnce(KindOptions) -> KindOptions) -> KindOptions {
    change(KindOptions::default())
}

pub fn declare<T: StoredState>(store: &Store, kind: Kind<T>) -> Result<Objects<T>, Error> {
    store.kind(kind)
}

pub fn serve_live<T, L: Live<Object = T>>(store: &Store, shared: &Shared) -> Result<(), Error> {
    Registries::serve::<L>(store, shared)
}

pub fn add_method<T: StoredState, A: Arguments, R: Value>(
    methods: Methods,
    method: Method<T, A, R>,
    handler: impl Handler<T, A, R>,
) -> Methods {
    methods.method(method, handler)
}

pub fn add_async_method<T: StoredState, A: Arguments, R: Value, C: Clone + Send + Sync + 'static>(
    methods: Methods,
    method: Method<T, A, R>,
    shared: C,
    handler: impl for<'a> AsyncHandler<'a, T, (C,), A, R>,
) -> Methods {
    methods.async_method_with(method, shared, handler)
}

pub fn add_task<T: StoredState, A: Arguments, R: Value>(
    methods: Methods,
    task: TaskDefinition<T, A, R>,
    handler: impl TaskHandler<T, A, R>,
) -> Methods {
    methods.task(task, handler)
}

pub fn returned<R, E: Fails>(result: Result<R, E>) -> MethodResult<R> {
    result.map_err(Into::into)
}

pub fn call<E: Fails, T, A: Arguments, R>(object: &Remote<T>, method: Method<T, A, R>, args: A) -> E::Call<R> {
    E::call(object.call_method(method, args))
}

pub async fn call_from_task<E: Fails, T, A: Arguments, R: Value>(
    task: &Task<T>,
    method: Method<T, A, R>,
    args: A,
) -> Result<R, E::CallError> {
    task.run(method, args).await.map_err(|ended| E::call_error(Ended(ended)))
}

pub fn send<T, U, A: Arguments, R>(message: Message<'_, T, U>, method: Method<U, A, R>, args: A) -> Result<(), Error> {
    message.send(method, args)
}

pub fn start<T, A: Arguments, R>(
    way: TaskStart<'_, T>,
    task: TaskDefinition<T, A, R>,
    args: A,
) -> Result<String, Error> {
    way.start(task, args)
}
