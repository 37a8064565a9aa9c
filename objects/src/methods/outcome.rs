//! How a method or an attempt has ended, as JSON text.

use crate::{Error, MethodError};
use leasehold_objects_calls::Outcome;
use std::sync::Arc;

/// A result is JSON text itself.
pub(crate) fn text(ended: Result<&str, &Error>) -> Arc<str> {
    ended.map_or_else(|error| failed(error, Vec::new(), None), |result| format!(r#"{{"result":{result}}}"#).into())
}

/// For a task or a message, whose outcome no caller reads.
pub(crate) fn with_evidence(error: &MethodError) -> Arc<str> {
    let raised = &error.0;
    failed(&raised.error, raised.causes.clone(), raised.location.map(|it| format!("at {it}")))
}

/// An error of ours is named by its code.
fn failed(error: &Error, causes: Vec<String>, traceback: Option<String>) -> Arc<str> {
    let outcome: Outcome<()> = if let Error::Rejected { code, message } = error.clone() {
        Outcome::Rejected { code, message }
    } else if let Error::MethodError { name, message } = error.clone() {
        Outcome::Error { name, message, causes, context: Vec::new(), traceback }
    } else {
        Outcome::Error {
            name: error.code().to_owned(),
            message: error.to_string(),
            causes,
            context: Vec::new(),
            traceback,
        }
    };
    serde_json::to_string(&outcome).expect("it has only strings").into()
}
