//! How a route's handler gets the entry that the layer has made.
//!
//! The layer puts the entry into the request's extensions. [`Entry::of`] and the axum extractors read it from there.

use crate::Entry;
use http::Extensions;
use std::sync::Weak;

/// The entry, as it is stored in a request's extensions. It is weak, so that a copy of the extensions delays no
/// hand-over.
pub(super) struct Offered<S>(pub(super) Weak<Entry<S>>);

impl<S> Clone for Offered<S> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

impl<S: Send + Sync + 'static> Entry<S> {
    /// The entry that a [`ShardLayer`](crate::ShardLayer) has made for the request with these extensions.
    ///
    /// `None` if the request has no key, `S` is not the handler's state, or the request or its lease has ended.
    #[must_use]
    pub fn of(extensions: &Extensions) -> Option<Self> {
        extensions.get::<Offered<S>>()?.0.upgrade().filter(|entry| entry.lease().is_valid()).map(Self::sharing)
    }
}

#[cfg(feature = "axum")]
mod axum {
    use super::{Entry, Offered};
    use crate::ResponseBody;
    use crate::layer::admission::Cut;
    use crate::layer::answers;
    use axum_core::extract::{FromRequestParts, OptionalFromRequestParts};
    use http::Response;
    use http::request::Parts;

    /// The entry of the request's key. Without a key, the request gets 500.
    impl<S: Send + Sync + 'static, T: Send + Sync> FromRequestParts<T> for Entry<S> {
        type Rejection = Response<ResponseBody>;

        async fn from_request_parts(head: &mut Parts, state: &T) -> Result<Self, Self::Rejection> {
            Option::from_request_parts(head, state).await?.ok_or_else(|| {
                let why = "the handler takes an Entry, but no ShardLayer of that state found a key in the request";
                tracing::error!(state = std::any::type_name::<S>(), "{why}");
                answers::failure(why)
            })
        }
    }

    /// `None` for a request without a key.
    impl<S: Send + Sync + 'static, T: Send + Sync> OptionalFromRequestParts<T> for Entry<S> {
        type Rejection = Response<ResponseBody>;

        async fn from_request_parts(head: &mut Parts, _: &T) -> Result<Option<Self>, Self::Rejection> {
            match Self::of(&head.extensions) {
                // The request had an entry, but its lease has ended since.
                None if head.extensions.get::<Offered<S>>().is_some() => Err(answers::unknown(Cut::LeaseOver)),
                entry => Ok(entry),
            }
        }
    }
}
