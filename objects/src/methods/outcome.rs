//! How a method or an attempt has ended, as JSON text.

use crate::{Error, MethodError};
use leasehold_objects_calls::Outcome;
use std::sync::Arc;

/// The outcome for a caller. The result in `ended` is JSON text already.
pub(crate) fn text(ended: Result<&str, &Error>) -> Arc<str> {
    match ended {
        Ok(result) => format!(r#"{{"result":{result}}}"#).into(),
        Err(error) => failed(error, Vec::new(), None),
    }
}

/// The outcome of a failed task or message. No caller reads it, so it has the causes and the location, for the
/// operator.
pub(crate) fn with_evidence(error: &MethodError) -> Arc<str> {
    let raised = &error.0;
    failed(&raised.error, raised.causes.clone(), raised.location.map(|it| format!("at {it}")))
}

/// The outcome for an error. One of Leasehold's own errors gets its code as its name.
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
