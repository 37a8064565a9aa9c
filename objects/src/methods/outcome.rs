//! How a method or an attempt has ended, as JSON text.

use crate::{Error, MethodError};
use leasehold_objects_calls::Outcome;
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
    failed(&raised.error, raised.causes.clone(), raised.location.map(|it| format!("at {it}")))
}

/// The outcome for an error. One of Leasehold's own errors gets its code as its name.
fn failed(error: &Error, causes: Vec<String>, traceback: Option<String>) -> Arc<str> {
    let outcome: Outcome<()> = if let Error::Rejected { code, message } = error.clone() {
        Outcome::Rejected { code, message, data: None }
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
