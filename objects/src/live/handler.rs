//! Runs the user's code: turns its panics into errors, limits its time, and knows whose code is running.

use super::outbox::Outbox;
use crate::hangs::{Code, Role};
use crate::{MethodError, MethodResult, lock};
use futures::FutureExt;
use leasehold_objects_storage::ObjectId;
use leasehold_objects_storage::strikes::Sort;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

pub(crate) const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);

tokio::task_local! {
    static HANDLER: Arc<Handler>;
    static IN_EVENT: ();
}

/// A function of the user's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Step {
    Load,
    Reload,
    Save,
    Connect,
    Message,
    Disconnect,
    Event,
    Run,
    /// The `Drop` of the model, or of another value of the user's.
    CleanUp,
}

impl Step {
    pub const ALL: [Self; 9] = [
        Self::Load,
        Self::Reload,
        Self::Save,
        Self::Connect,
        Self::Message,
        Self::Disconnect,
        Self::Event,
        Self::Run,
        Self::CleanUp,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::Reload => "reload",
            Self::Save => "save",
            Self::Connect => "connect",
            Self::Message => "message",
            Self::Disconnect => "disconnect",
            Self::Event => "event",
            Self::Run => "run",
            Self::CleanUp => "clean-up",
        }
    }
}

/// One call of the function `name` of a live instance.
pub(super) fn code_of(object: &ObjectId, name: &str) -> Arc<Code> {
    Code::new(object, name, Role::Work(Sort::Live))
}

/// Whose code has sent a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The `connect` of the connection with this id.
    Connect(u64),
    Event,
    Other,
}

impl Origin {
    pub fn current() -> Self {
        if IN_EVENT.try_with(|()| ()).is_ok() {
            return Self::Event;
        }
        connection_in(Step::Connect).map_or(Self::Other, |it| Self::Connect(it.id))
    }
}

/// The connection whose `message` handler is running.
pub(super) fn author() -> Option<Arc<Outbox>> {
    connection_in(Step::Message)
}

fn connection_in(step: Step) -> Option<Arc<Outbox>> {
    let found = HANDLER.try_with(|handler| if handler.step == step { Some(Arc::clone(&handler.outbox)) } else { None });
    found.ok().flatten()
}

/// A running handler of a connection.
struct Handler {
    step: Step,
    outbox: Arc<Outbox>,
    clock: Mutex<Clock>,
}

struct Clock {
    /// When the handler's time is over, unless it is in a `drain`.
    due: Instant,
    drains: usize,
}

impl Handler {
    async fn overdue(&self) {
        loop {
            let now = Instant::now();
            let due = {
                let clock = lock(&self.clock);
                if clock.drains > 0 { now + HANDLER_TIMEOUT } else { clock.due }
            };
            if due <= now {
                return;
            }
            sleep_until(due).await;
        }
    }
}

/// Stops the clock of the running handler. When this is dropped, the handler has its whole time anew.
pub(super) struct Draining(Arc<Handler>);

impl Draining {
    /// `None` outside the handlers of connections.
    pub fn begin() -> Option<Self> {
        let handler = HANDLER.try_with(Arc::clone).ok()?;
        lock(&handler.clock).drains += 1;
        Some(Self(handler))
    }
}

impl Drop for Draining {
    fn drop(&mut self) {
        let mut clock = lock(&self.0.clock);
        clock.drains -= 1;
        clock.due = Instant::now() + HANDLER_TIMEOUT;
    }
}

/// Runs a handler of the connection that has `outbox`. A panic or a timeout becomes its error.
///
/// Box `function`, because each `async fn` that passes a future on doubles its size, for the connection's whole life.
pub(super) async fn for_connection(
    step: Step,
    outbox: &Arc<Outbox>,
    function: impl Future<Output = MethodResult> + Unpin,
) -> MethodResult {
    let clock = Clock { due: Instant::now() + HANDLER_TIMEOUT, drains: 0 };
    let handler = Arc::new(Handler { step, outbox: Arc::clone(outbox), clock: Mutex::new(clock) });
    before(handler.overdue(), HANDLER.scope(Arc::clone(&handler), function)).await
}

/// Runs a `load` or a `reload`. A panic or a timeout becomes its error.
pub(super) fn limited<R>(function: impl Future<Output = MethodResult<R>>) -> impl Future<Output = MethodResult<R>> {
    before(sleep(HANDLER_TIMEOUT), Box::pin(function))
}

async fn before<R>(
    deadline: impl Future<Output = ()>,
    function: impl Future<Output = MethodResult<R>>,
) -> MethodResult<R> {
    // A function that is overdue is dropped, and that may panic too.
    caught(async {
        tokio::select! {
            biased;
            result = function => result,
            () = deadline => Err(MethodError::new("Timeout", format!("it has not returned within {HANDLER_TIMEOUT:?}"))),
        }
    })
    .await
}

/// Turns a panic into an error.
pub(super) fn caught<R>(function: impl Future<Output = MethodResult<R>>) -> impl Future<Output = MethodResult<R>> {
    let ended = AssertUnwindSafe(function).catch_unwind();
    ended.map(|ended| ended.unwrap_or_else(|why| Err(MethodError::panic(&*why))))
}

/// Runs a function that does not wait. A panic becomes its error.
pub(super) fn call<R>(function: impl FnOnce() -> MethodResult<R>) -> MethodResult<R> {
    catch_unwind(AssertUnwindSafe(function)).unwrap_or_else(|why| Err(MethodError::panic(&*why)))
}

/// Runs the handler of an event. A panic becomes its error.
pub(super) fn in_event(function: impl FnOnce() -> MethodResult) -> MethodResult {
    call(|| IN_EVENT.sync_scope((), function))
}
