//! Lets web pages from `route.cors_origins` read the gateway's own errors.
//!
//! A browser hides a cross-origin answer that has no CORS headers. A service sets these on its own answers, which the
//! gateway leaves alone. The gateway adds them only to the errors that it answers itself.

use axum::http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};

/// A request from one of the configured origins.
pub struct CrossOrigin {
    /// The CORS headers that let the page read an answer.
    permission: HeaderMap,
    is_preflight: bool,
}

impl CrossOrigin {
    /// Returns `None` unless `request` comes from one of `origins`.
    pub(crate) fn of<B>(origins: &[String], request: &Request<B>) -> Option<Box<Self>> {
        let headers = request.headers();
        let origin = origins.iter().find_map(|allowed| headers.get(ORIGIN).filter(|origin| *origin == allowed))?;
        let mut permission = HeaderMap::from_iter([
            (ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone()),
            (ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true")),
            (ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("leasehold-gateway-error, retry-after")),
            (VARY, HeaderValue::from_static("origin")),
        ]);

        let mut is_preflight = false;
        if request.method() == Method::OPTIONS
            && let Some(method) = headers.get(ACCESS_CONTROL_REQUEST_METHOD)
        {
            is_preflight = true;
            permission.insert(ACCESS_CONTROL_ALLOW_METHODS, method.clone());
            // The browser must not cache this permission, so that the service decides once it is reachable again.
            permission.insert(ACCESS_CONTROL_MAX_AGE, 0.into());
            for wanted in headers.get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
                permission.append(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
            }
        }

        Some(Box::new(Self { permission, is_preflight }))
    }

    /// Adds the CORS headers to an answer of the gateway, if it is an error.
    ///
    /// A failed preflight is turned into a success. Otherwise the browser would never send the real request, whose
    /// error the page needs to read. A 405 stays as it is, because the gateway's own routes accept no preflight.
    #[must_use]
    pub fn allow(self, mut response: Response) -> Response {
        let status = response.status();
        if status.as_u16() < 400 || (self.is_preflight && status == StatusCode::METHOD_NOT_ALLOWED) {
            return response;
        }

        if self.is_preflight {
            response = StatusCode::NO_CONTENT.into_response();
        }
        response.headers_mut().extend(self.permission);
        response
    }
}
