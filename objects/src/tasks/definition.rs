//! A task's name, types and options.

use crate::methods::Table;
use crate::{Error, Kind, Method};
use leasehold_objects_calls as calls;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const DEFAULT_TRIES: u32 = 5;
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
pub(crate) const DEFAULT_LIMIT: u32 = 256;
pub(crate) const DEFAULT_KEEP_OUTPUT: Duration = Duration::from_secs(3600);

/// The names of a kind and of its method.
type MethodName = (&'static str, &'static str);

/// A task of a [`Kind`] whose state is `T`. It takes the tuple `A`, and returns `R`. Make it a constant.
///
/// [`Store::serve`](crate::Store::serve) checks its options.
///
/// ```
/// use leasehold_objects::{Kind, Method, MethodResult, Methods, Task, TaskDefinition, Timer, Turn};
///
/// const CHATS: Kind<String> = Kind::new("chat");
/// const ASK: Method<String, (String,)> = CHATS.method("ask");
/// const APPEND: Method<String, (String,)> = CHATS.method("append");
/// const THINK: TaskDefinition<String, (String,), String> = CHATS.task("think").tries(3).then(APPEND);
///
/// fn ask(chat: &mut Turn<String>, prompt: String) -> MethodResult {
///     Ok(chat.start_with(Timer::now().name("answer"), THINK, (prompt,))?)
/// }
///
/// async fn think(task: Task<String>, prompt: String) -> MethodResult<String> {
///     task.call(APPEND, (format!("You asked: {prompt}\n"),)).await?;
///     Ok("Done.".to_owned())
/// }
///
/// fn append(chat: &mut Turn<String>, text: String) -> MethodResult {
///     chat.state.push_str(&text);
///     Ok(())
/// }
///
/// let methods = Methods::new().method(ASK, ask).method(APPEND, append).task(THINK, think);
/// ```
#[must_use]
pub struct TaskDefinition<T, A = (), R = ()> {
    /// Its name and its types, which have the same form as a method's.
    pub(crate) signature: Method<T, A, R>,
    tries: u32,
    timeout: Duration,
    limit: u32,
    then: Option<MethodName>,
    on_failure: Option<MethodName>,
    keep_output: Option<Duration>,
}

/// Why a task has failed for good. See [`TaskDefinition::on_failure`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaskFailure {
    /// As [`Task::id`](crate::Task::id).
    pub id: String,
    /// The name under which it was started.
    pub name: Option<String>,
    /// The type of its last error, or `Timeout`, or `Rejected`.
    pub error: String,
    /// That error's text.
    pub message: String,
    /// The code of a rejection.
    pub code: Option<String>,
}

impl<T, A, R> TaskDefinition<T, A, R> {
    pub(crate) const fn new(signature: Method<T, A, R>) -> Self {
        Self {
            signature,
            tries: DEFAULT_TRIES,
            timeout: DEFAULT_TIMEOUT,
            limit: DEFAULT_LIMIT,
            then: None,
            on_failure: None,
            keep_output: None,
        }
    }

    /// After this many errors or timeouts, the task has failed for good. The range is 1 to 1,000,000. Default: 5.
    ///
    /// A rejection uses up all tries. A stop or a crash uses none, so even a task with one try may run more than once.
    ///
    /// In a task's first 20 attempts, a failure uses no try if it follows a lost quota slot, an outage of the database,
    /// or a call of the task that has waited 25 s.
    pub const fn tries(self, tries: u32) -> Self {
        Self { tries, ..self }
    }

    /// How long one attempt may run, 1 ms to 7 days. Default: 5 minutes.
    pub const fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// How many of its attempts run at a time in one process, 1 to 10,000. The rest wait in the database. Default: 256.
    pub const fn limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    /// When the task succeeds, `method` runs once on the task's object, with the task's result as its argument.
    pub const fn then<U>(self, method: Method<T, (R,), U>) -> Self {
        Self { then: Some((method.kind().name(), method.name())), ..self }
    }

    /// When the task has failed for good, `method` runs once on the task's object, with the last error as its argument.
    /// Without such a method, the failed task stays stored, and `status` reports it.
    pub const fn on_failure<U>(self, method: Method<T, (TaskFailure,), U>) -> Self {
        Self { on_failure: Some((method.kind().name(), method.name())), ..self }
    }

    /// Gives the task an output, which is kept for an hour after its end. See [`Task::emit`](crate::Task::emit).
    pub const fn output(self) -> Self {
        self.keep_output(DEFAULT_KEEP_OUTPUT)
    }

    /// Gives the task an output, which is kept for this long after its end: 1 s to 365 days.
    pub const fn keep_output(self, keep: Duration) -> Self {
        Self { keep_output: Some(keep), ..self }
    }

    pub(crate) fn keep_output_ms(&self) -> Option<i64> {
        self.keep_output.map(|it| it.as_millis().try_into().unwrap_or(i64::MAX))
    }

    /// Its kind.
    #[must_use]
    pub const fn kind(&self) -> Kind<T> {
        self.signature.kind()
    }

    /// Its name among the tasks of that kind.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.signature.name()
    }

    /// The definition for `leasehold-objects-calls`. Fails if an option is out of range, or if `then` or `on_failure`
    /// is not among the served `methods` of the task's kind.
    pub(crate) fn checked(&self, methods: &Table) -> Result<calls::TaskDefinition, Error> {
        let own = self.kind().name();
        let served = |field: &str, (kind, name): MethodName| {
            let why = if kind != own {
                "is of another kind"
            } else if methods.get(kind).is_none_or(|all| !all.contains_key(name)) {
                "has no handler"
            } else {
                return Ok(Arc::from(name));
            };
            Err(Error::InvalidField(format!("task {self}: {field}: {kind}.{name} {why}")))
        };

        let definition = calls::TaskDefinition {
            kind: own.into(),
            task: self.name().into(),
            tries: self.tries,
            timeout_ms: self.timeout.as_millis().try_into().unwrap_or(u64::MAX),
            limit: self.limit,
            keep_output_ms: self.keep_output_ms(),
            then: self.then.map(|method| served("then", method)).transpose()?,
            on_failure: self.on_failure.map(|method| served("on_failure", method)).transpose()?,
        };
        definition.check().map_err(|why| Error::InvalidField(format!("task {self}: {why}")))?;
        Ok(definition)
    }
}

impl<T, A, R> Clone for TaskDefinition<T, A, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T, A, R> Copy for TaskDefinition<T, A, R> {}

impl<T, A, R> fmt::Debug for TaskDefinition<T, A, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TaskDefinition({self})")
    }
}

/// `KIND.TASK`.
impl<T, A, R> fmt::Display for TaskDefinition<T, A, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.signature, f)
    }
}
