//! How a method or an attempt has ended, as JSON text.

use crate::Error;
use leasehold_objects_calls::Outcome;
use std::sync::Arc;

/// A result is JSON text itself. An error of ours is named by its code.
pub(crate) fn text(ended: Result<&str, &Error>) -> Arc<str> {
    let outcome: Outcome<()> = match ended.map_err(Error::clone) {
        Ok(result) => return format!(r#"{{"result":{result}}}"#).into(),
        Err(Error::Rejected { code, message }) => Outcome::Rejected { code, message },
        Err(Error::MethodError { name, message }) => Outcome::Error { name, message },
        Err(own) => Outcome::Error { name: own.code().to_owned(), message: own.to_string() },
    };
    serde_json::to_string(&outcome).expect("it has only strings").into()
}
