//! The functions that can handle a method or a task.

use super::MethodResult;
use super::args::for_each_arity;
use crate::{Task, Turn};
use futures::future::BoxFuture;

/// A function or closure that takes a turn and then each of the arguments `A`. See [`Methods::method`](crate::Methods::method).
#[diagnostic::on_unimplemented(
    message = "this handler does not fit the method's definition",
    note = "expected `fn(&mut Turn<{T}>, ...) -> MethodResult<{R}>` with the arguments `{A}`",
    note = "add an `async fn` with `async_method`"
)]
pub trait Handler<T, A, R>: Send + Sync + 'static {
    /// Runs it.
    ///
    /// # Errors
    /// The handler's own error.
    fn call(&self, turn: &mut Turn<T>, args: A) -> MethodResult<R>;
}

/// Like [`Handler`], for an `async fn` whose future is `Send`.
///
/// `C` is `()`, or `(Context,)` if the function takes a context before its arguments.
#[diagnostic::on_unimplemented(
    message = "this handler does not fit the method's definition",
    note = "expected `async fn(&mut Turn<{T}>, ...) -> MethodResult<{R}>` with the arguments `{A}`"
)]
pub trait AsyncHandler<'a, T, C, A, R>: Send + Sync + 'static {
    /// Runs it.
    fn call(&self, turn: &'a mut Turn<T>, context: C, args: A) -> BoxFuture<'a, MethodResult<R>>;
}

/// An `async fn` that takes a [`Task`] and then each of the arguments `A`. See [`Methods::task`](crate::Methods::task).
#[diagnostic::on_unimplemented(
    message = "this handler does not fit the task's definition",
    note = "expected `async fn(Task<{T}>, ...) -> MethodResult<{R}>` with the arguments `{A}`"
)]
pub trait TaskHandler<T, A, R>: Send + Sync + 'static {
    /// Runs it.
    fn call(&self, task: Task<T>, args: A) -> BoxFuture<'static, MethodResult<R>>;
}

macro_rules! implement_handlers {
    ($count:literal; $($arg:ident $index:tt),*) => {
        impl<F, T, R, $($arg),*> Handler<T, ($($arg,)*), R> for F
        where
            F: Fn(&mut Turn<T>, $($arg),*) -> MethodResult<R> + Send + Sync + 'static,
        {
            fn call(&self, turn: &mut Turn<T>, _args: ($($arg,)*)) -> MethodResult<R> {
                self(turn, $(_args.$index),*)
            }
        }

        impl<'a, F, Running, T: 'a, R, $($arg),*> AsyncHandler<'a, T, (), ($($arg,)*), R> for F
        where
            F: Fn(&'a mut Turn<T>, $($arg),*) -> Running + Send + Sync + 'static,
            Running: Future<Output = MethodResult<R>> + Send + 'a,
        {
            fn call(&self, turn: &'a mut Turn<T>, (): (), _args: ($($arg,)*)) -> BoxFuture<'a, MethodResult<R>> {
                Box::pin(self(turn, $(_args.$index),*))
            }
        }

        impl<'a, F, Running, T: 'a, C, R, $($arg),*> AsyncHandler<'a, T, (C,), ($($arg,)*), R> for F
        where
            F: Fn(&'a mut Turn<T>, C, $($arg),*) -> Running + Send + Sync + 'static,
            Running: Future<Output = MethodResult<R>> + Send + 'a,
        {
            fn call(&self, turn: &'a mut Turn<T>, context: (C,), _args: ($($arg,)*)) -> BoxFuture<'a, MethodResult<R>> {
                Box::pin(self(turn, context.0, $(_args.$index),*))
            }
        }

        impl<F, Running, T, R, $($arg),*> TaskHandler<T, ($($arg,)*), R> for F
        where
            F: Fn(Task<T>, $($arg),*) -> Running + Send + Sync + 'static,
            Running: Future<Output = MethodResult<R>> + Send + 'static,
        {
            fn call(&self, task: Task<T>, _args: ($($arg,)*)) -> BoxFuture<'static, MethodResult<R>> {
                Box::pin(self(task, $(_args.$index),*))
            }
        }
    };
}
for_each_arity!(implement_handlers);
