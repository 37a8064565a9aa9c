//! The changes that an operator can ask for: deleting, dropping and retrying.
//!
//! None of them writes an object's rows itself. The object's owner carries each change out.

use super::namespace::{HttpsArgs, Namespace};
use super::text::line;
use super::{drop, kept, object_id, retry, usage};
use crate::cli::{Exit, Failure};
use leasehold_objects_calls::Operation;
use leasehold_objects_storage::{Error, ObjectId, limits, problems};
use leasehold_persistence::objects::inspect::TaskSelection;
use serde_json::{Value, json};

/// The most characters that are shown of an owner's error.
pub const MAX_REASON: usize = 1000;

/// What an operator asks for.
#[derive(Debug)]
pub enum Change {
    /// Has the owner change one object.
    Operate(ObjectId, Operation),
    /// Retries every problem that `status` lists for one object.
    RetryObject(ObjectId),
    /// Retries all messages to `method`, or all tasks named `task`. If neither is given, it retries the kind's alarms.
    RetryAll { kind: String, method: Option<String>, task: Option<String> },
    /// Drops the tasks named `task`: those of the object `key`, or without a key those of the whole kind.
    DropTasks { kind: String, task: String, key: Option<String>, only_failed: bool },
    /// Retries or drops many messages that were rejected.
    Kept(kept::Verb, kept::Selection),
}

/// How a change has ended.
pub struct Changed {
    /// `false` if there was nothing to change.
    pub is_done: bool,
    /// The result as JSON, for programs.
    pub report: Value,
    /// The result as a sentence, for people.
    pub text: String,
}

impl Change {
    pub fn retry_all(kind: String, method: Option<String>, task: Option<String>) -> Result<Self, Failure> {
        limits::check_name("kind", &kind).map_err(usage)?;
        if let Some(method) = &method {
            limits::check_name("--method", method).map_err(usage)?;
        }
        if let Some(task) = &task {
            limits::check_name("--task", task).map_err(usage)?;
        }
        Ok(Self::RetryAll { kind, method, task })
    }

    /// Without a `key`, the change drops only failed tasks, unless `all` is set.
    pub fn drop_tasks(kind: String, task: String, key: Option<String>, all: bool) -> Result<Self, Failure> {
        limits::check_name("kind", &kind).map_err(usage)?;
        limits::check_name("--task", &task).map_err(usage)?;
        if let Some(key) = &key {
            object_id(&kind, key)?;
        }
        Ok(Self::DropTasks { only_failed: key.is_none() && !all, kind, task, key })
    }

    pub fn of_kept(verb: kept::Verb, kind: String, method: Option<String>) -> Result<Self, Failure> {
        limits::check_name("kind", &kind).map_err(usage)?;
        if let Some(method) = &method {
            limits::check_name("--method", method).map_err(usage)?;
        }
        Ok(Self::Kept(verb, kept::Selection { kind, method }))
    }

    /// Carries the change out. A failure means that nothing has changed, unless its exit code is [`Exit::TryAgain`].
    pub async fn apply(&self, namespace: &Namespace, https: HttpsArgs) -> Result<Changed, Failure> {
        match self {
            Self::Operate(id, operation) => operate(namespace, https, id, *operation).await,
            Self::RetryObject(id) => {
                let name = problems::name(id);
                let text = retry::object(&name, &namespace.ask).await?;
                Ok(Changed { is_done: true, text, report: json!(name) })
            }
            Self::RetryAll { kind, method, task } => {
                retry::all(namespace, https, kind, method.as_deref(), task.as_deref()).await
            }
            Self::DropTasks { kind, task, key, only_failed } => {
                let selection = TaskSelection { kind, task, key: key.as_deref(), only_failed: *only_failed };
                drop::tasks(namespace, https, selection).await
            }
            Self::Kept(verb, selection) => kept::change_all(namespace, https, selection, *verb).await,
        }
    }
}

async fn operate(
    namespace: &Namespace,
    https: HttpsArgs,
    id: &ObjectId,
    operation: Operation,
) -> Result<Changed, Failure> {
    let name = problems::name(id);
    let owners = namespace.reach_owners(https).await?;
    let (what, done) = match operation {
        Operation::Delete => (name.to_string(), "deleted"),
        Operation::Migrate => (name.to_string(), "migrated"),
        Operation::DropAlarm => (format!("the alarm of {name}"), "dropped"),
        Operation::DropMessage(id) => (format!("message {id} of {name}"), "dropped"),
        Operation::RetryMessage(id) => (format!("message {id} of {name}"), "retried"),
        Operation::RestartTasks => (format!("each running task of {name}"), "retried"),
    };

    let ask = |object| owners.operate(object, operation, namespace.ask.timeout);
    let mut answer = ask(id.clone()).await;
    // A rejected message is kept by its receiver, and the operator may have named its sender.
    if let (Ok(false), Operation::DropMessage(message) | Operation::RetryMessage(message)) = (&answer, operation)
        && let Some(receiver) = kept::receiver_of(namespace, id, message).await?
    {
        answer = ask(receiver).await;
    }
    let found = answer.map_err(|error| failure(&what, done, &error))?;

    let text = match (found, operation) {
        (true, _) => format!("{what} is {done}"),
        (false, Operation::Delete) => format!("{what} had no row; any stored results are deleted"),
        (false, Operation::Migrate) => format!("{what} is unchanged"),
        (false, Operation::RestartTasks) => format!("{name} has no running task"),
        (false, Operation::DropAlarm) => format!("{name} has no alarm"),
        (false, Operation::DropMessage(id)) => {
            format!("{name} has no message {id}: it has run or is gone, or another object has sent it")
        }
        (false, Operation::RetryMessage(id)) => format!("{name} has no message {id} that waits after a failure"),
    };
    let report = json!({ "kind": name.kind, "key": name.key, "found": found });
    Ok(Changed { is_done: found || operation == Operation::Delete, report, text })
}

/// Whether the error means that the request was not carried out, and that a later one may succeed.
pub const fn is_unserved(error: &Error) -> bool {
    matches!(error, Error::Unreachable(_) | Error::StoreUnavailable(_) | Error::Overloaded(_))
}

/// The failure for an owner's `error`, worded as "`what` is not `done`". Exit code 75 means that the change may have
/// happened. Any other code means that it has not.
pub fn failure(what: &str, done: &str, error: &Error) -> Failure {
    let why = line(&error.to_string(), MAX_REASON);
    if matches!(error, Error::OutcomeUnknown(_)) {
        return Failure::new(Exit::TryAgain, format!("{what} may have been {done}: {why}; run the command again"));
    }

    let exit = if is_unserved(error) {
        Exit::NobodyAnswers
    } else if matches!(error, Error::BadSecret(_)) {
        Exit::BadConfiguration
    } else if matches!(error, Error::InvalidField(_)) {
        Exit::Usage
    } else {
        Exit::Failed
    };
    Failure::new(exit, format!("{what} is not {done}: {why}"))
}
