//! Refusals that carry a value: what a method returns, and what its caller gets.
//!
//! A refusal is an ordinary error type that serde can encode. Its text becomes the rejection's message, and its name
//! the code. So a caller that does not know the type, such as an older release of the service, still gets those two.

use super::MethodError;
use crate::error::too_large;
use crate::limits::MAX_REFUSAL_BYTES;
use crate::{Error, format};
use http::Response;
use leasehold_rpc::problem;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::{Any, type_name};
use std::fmt::Debug;
use std::sync::Arc;

/// A reason why a method refuses a call on purpose. Every error type with serde's traits is one.
///
/// ```
/// #[derive(Debug, serde::Serialize, serde::Deserialize, thiserror::Error)]
/// enum Refusal {
///     #[error("the balance is too low")]
///     InsufficientFunds { balance: u64 },
/// }
/// ```
///
/// The rejection's code is the name with which `{:?}` begins, in capitals: here `INSUFFICIENT_FUNDS`. The value's JSON
/// may have 512 KiB.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be a refusal",
    note = "add `#[derive(Debug, serde::Serialize, serde::Deserialize, thiserror::Error)]` to it"
)]
pub trait Refusal: std::error::Error + Serialize + DeserializeOwned + Send + Sync + 'static {}

#[diagnostic::do_not_recommend]
impl<F: std::error::Error + Serialize + DeserializeOwned + Send + Sync + 'static> Refusal for F {}

/// The error of a method that may refuse with an `F`. Nothing that the method has changed or sent is stored.
///
/// `?` and `into()` turn an `F` into a refusal, and any other error into a [`MethodError`].
#[derive(Debug)]
pub enum Failure<F> {
    /// The method refuses on purpose. Its caller gets [`CallError::Refused`]. A message is not delivered again.
    Refused(F),
    /// Any other error.
    Other(MethodError),
}

impl<F: 'static, E: std::error::Error + 'static> From<E> for Failure<F> {
    #[track_caller]
    fn from(error: E) -> Self {
        // A second `From` for `F` alone would overlap with this one. So the two types are compared when it runs.
        let mut slot = Some(error);
        let refusal = (&mut slot as &mut dyn Any).downcast_mut::<Option<F>>().and_then(Option::take);
        match refusal {
            Some(refusal) => Self::Refused(refusal),
            None => Self::Other(MethodError::from(slot.expect("it was not taken"))),
        }
    }
}

impl<F> From<MethodError> for Failure<F> {
    fn from(error: MethodError) -> Self {
        Self::Other(error)
    }
}

impl<F: Refusal> From<Failure<F>> for MethodError {
    fn from(failure: Failure<F>) -> Self {
        match failure {
            Failure::Refused(refusal) => Self::rejected_with(code_of(&refusal), &refusal, &refusal),
            Failure::Other(error) => error,
        }
    }
}

/// Why a call of a method that may refuse with an `F` has no result.
///
/// Return it from an axum handler, or convert it into an [`http::Response`]. A refusal becomes a 422 whose JSON has the
/// fields `code` and `data`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError<F> {
    /// The method has refused on purpose, and stored nothing.
    #[error("the method has refused: {0}")]
    Refused(#[source] F),
    /// Any other error of a [`Call`](crate::Call). That includes an [`Error::Rejected`] whose value is no `F`.
    #[error("the call has failed: {0}")]
    Other(#[from] Error),
}

impl<F: Refusal, B: From<String>> From<CallError<F>> for Response<B> {
    fn from(error: CallError<F>) -> Self {
        let refusal = match error {
            CallError::Refused(refusal) => refusal,
            CallError::Other(error) => return error.into(),
        };
        let data = match serde_json::to_value(&refusal) {
            Ok(data) => data,
            Err(why) => return Error::InvalidState(format!("refusal: it cannot be encoded: {why}")).into(),
        };

        let code = code_of(&refusal);
        let fields = serde_json::json!({ "code": code, "data": data });
        let rejected = Error::Rejected { code, message: refusal.to_string() };
        problem::response(rejected.status(), rejected.code(), &rejected.to_string(), fields).map(B::from)
    }
}

#[cfg(feature = "axum")]
impl<F: Refusal> axum_core::response::IntoResponse for CallError<F> {
    fn into_response(self) -> axum_core::response::Response {
        self.into()
    }
}

/// Whether `E` is a [`CallError`] of any refusal. Only the name can tell, because a type's id includes its parameters.
pub(super) fn is_call_error<E>() -> bool {
    let path = |name: &'static str| name.split('<').next();
    path(type_name::<E>()) == path(type_name::<CallError<()>>())
}

/// The name of the variant or struct `refusal` in capitals, as in `INSUFFICIENT_FUNDS`.
pub(crate) fn code_of(refusal: &impl Debug) -> String {
    let text = format!("{refusal:?}");
    let mut code = String::new();
    let mut is_in_word = false;
    for letter in text.chars().take_while(|it| it.is_alphanumeric() || *it == '_') {
        if letter.is_uppercase() && is_in_word {
            code.push('_');
        }
        code.extend(letter.to_uppercase());
        is_in_word = letter.is_lowercase() || letter.is_numeric();
    }

    if code.is_empty() { "REJECTED".to_owned() } else { code }
}

/// The value of a refusal as JSON text, or why it cannot be sent.
pub(super) fn encode_refusal<V: Serialize + DeserializeOwned>(data: &V) -> Result<Arc<str>, String> {
    let text = format::encode(data).map_err(|why| why.to_string())?;
    if text.len() > MAX_REFUSAL_BYTES {
        return Err(too_large(format!("it has {} bytes; the limit is {} KiB", text.len(), MAX_REFUSAL_BYTES >> 10)));
    }
    Ok(text)
}
