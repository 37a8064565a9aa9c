//! How a method or an attempt has ended, as JSON text.

use crate::{Error, MethodError};
use leasehold_objects_calls::Outcome;
use leasehold_objects_storage::ErrorReport;
use serde_json::value::RawValue;
use std::sync::Arc;

/// The outcome for a caller. The result in `ended` is JSON text already.
pub(crate) fn text(ended: Result<&str, &Error>) -> Arc<str> {
    match ended {
        Ok(result) => format!(r#"{{"result":{result}}}"#).into(),
        Err(error) => failed(error, Vec::new(), None),
    }
}

/// The outcome for the caller of a method that has refused. It fails if the refusal's value cannot be sent.
pub(crate) fn of_refusal(refusal: &MethodError) -> Result<Arc<str>, String> {
    let raised = &refusal.0;
    let (Error::Rejected { code, message }, Some(data)) = (raised.error.clone(), raised.data.clone()) else {
        return Ok(text(Err(&raised.error)));
    };

    let data = data?;
    let data: &RawValue = serde_json::from_str(&data).map_err(|why| why.to_string())?;
    let outcome = Outcome::Rejected { code, message, data: Some(data) };
    Ok(serde_json::to_string(&outcome).expect("it has only strings and JSON").into())
}

/// The outcome of a failed task or message. No caller reads it, so it has the causes and the location, for the
/// operator.
pub(crate) fn with_evidence(error: &MethodError) -> Arc<str> {
    let raised = &error.0;
    failed(&raised.error, raised.causes.clone(), traceback_of(error))
}

/// The same evidence for a block or a step of a live object, which has no outcome.
pub(crate) fn evidence_of(error: &MethodError) -> ErrorReport {
    let (name, message) = name_and_message(&error.0.error);
    ErrorReport::new(&format!("{name}: {message}"), &error.0.causes, traceback_of(error).as_deref())
}

fn traceback_of(error: &MethodError) -> Option<String> {
    error.0.location.map(|it| format!("at {it}"))
}

/// One of Leasehold's own errors gets its code as its name.
fn name_and_message(error: &Error) -> (String, String) {
    if let Error::MethodError { name, message } = error.clone() {
        return (name, message);
    }
    (error.code().to_owned(), error.to_string())
}

/// The outcome for an error.
fn failed(error: &Error, causes: Vec<String>, traceback: Option<String>) -> Arc<str> {
    let outcome: Outcome<()> = if let Error::Rejected { code, message } = error.clone() {
        Outcome::Rejected { code, message, data: None }
    } else {
        let (name, message) = name_and_message(error);
        Outcome::Error { name, message, causes, context: Vec::new(), traceback }
    };
    serde_json::to_string(&outcome).expect("it has only strings").into()
}
