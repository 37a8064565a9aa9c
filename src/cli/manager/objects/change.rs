//! `shard-manager objects delete`, `drop` and `retry --running`. The object's owner carries them out.

use super::ObjectArgs;
use super::namespace::{HttpsArgs, Namespace, owners};
use super::text::line;
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, show};
use leasehold_objects_calls::{Client, Operation, SecretSource};
use leasehold_objects_storage::{Error, ObjectId, Settings, problems};
use serde_json::json;

/// The characters that are shown of what an owner says.
pub(super) const MAX_REASON: usize = 1000;

pub(super) async fn run(object: ObjectArgs, operation: Operation, options: &ConfigOptions) -> Result<Exit, Failure> {
    let (id, https) = (object.id()?, object.https);
    operate(&object.namespace.open(options).await?, https, id, operation).await
}

pub(super) async fn operate(
    namespace: &Namespace,
    https: HttpsArgs,
    id: ObjectId,
    operation: Operation,
) -> Result<Exit, Failure> {
    let (name, owners, ask) = (problems::name(&id), reach_owners(namespace, https).await?, &namespace.ask);
    let (what, done) = match operation {
        Operation::Delete => (name.to_string(), "deleted"),
        Operation::Migrate => (name.to_string(), "migrated"),
        Operation::DropAlarm => (format!("the alarm of {name}"), "dropped"),
        Operation::DropMessage(id) => (format!("message {id} of {name}"), "dropped"),
        Operation::RestartTasks => (format!("each running task of {name}"), "retried"),
    };
    let found = owners.operate(id, operation, ask.timeout).await.map_err(|error| failure(&what, done, &error))?;
    show(&json!({ "kind": name.kind, "key": name.key, "found": found }), namespace.ask.json, || {
        match (found, operation) {
            (true, _) => format!("{what} is {done}"),
            (false, Operation::Delete) => format!("{what} had no row; any stored results are deleted"),
            (false, Operation::Migrate) => format!("{what} is unchanged"),
            (false, Operation::RestartTasks) => format!("{name} has no running task"),
            (false, Operation::DropAlarm) => format!("{name} has no alarm"),
            (false, Operation::DropMessage(id)) => {
                format!("{name} has no message {id}: it has run or is gone, or another object has sent it")
            }
        }
    })?;
    Ok(if found || operation == Operation::Delete { Exit::Fine } else { Exit::Failed })
}

/// It makes the namespace's secret if there is none.
pub(super) async fn reach_owners(namespace: &Namespace, https: HttpsArgs) -> Result<Client, Failure> {
    let (ask, status) = namespace.cluster().await?;
    let mut settings = Settings::new(ask.store()?.to_owned());
    settings.namespace = Some(namespace.name.clone());
    owners(ask, &status, SecretSource::Store(settings), https).await
}

/// Whether nothing has happened, and waiting may help.
pub(super) const fn is_unserved(error: &Error) -> bool {
    matches!(error, Error::Unreachable(_) | Error::StoreUnavailable(_) | Error::Overloaded(_))
}

/// Only exit code 75 leaves open whether something has changed.
pub(super) fn failure(what: &str, done: &str, error: &Error) -> Failure {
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
