//! Lets pages of `route.cors_origins` read the gateway's own errors. A service's answers are its own business.

use axum::http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};

/// A request from one of the configured origins.
pub struct CrossOrigin {
    /// What lets the page read an answer.
    permission: HeaderMap,
    is_preflight: bool,
}

impl CrossOrigin {
    pub(crate) fn of<B>(origins: &[String], request: &Request<B>) -> Option<Box<Self>> {
        let headers = request.headers();
        let origin = origins.iter().find_map(|allowed| headers.get(ORIGIN).filter(|origin| *origin == allowed))?;
        let mut permission = HeaderMap::from_iter([
            (ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone()),
            (ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true")),
            (ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("leasehold-gateway-error, retry-after")),
            (VARY, HeaderValue::from_static("origin")),
        ]);
        let method = headers.get(ACCESS_CONTROL_REQUEST_METHOD).filter(|_| request.method() == Method::OPTIONS);
        if let Some(method) = method {
            permission.insert(ACCESS_CONTROL_ALLOW_METHODS, method.clone());
            // The service decides again once it can be asked.
            permission.insert(ACCESS_CONTROL_MAX_AGE, 0.into());
            for wanted in headers.get_all(ACCESS_CONTROL_REQUEST_HEADERS) {
                permission.append(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
            }
        }
        Some(Box::new(Self { permission, is_preflight: method.is_some() }))
    }

    /// Makes an answer of the gateway readable, if it is an error. A preflight passes instead of failing, or the browser would
    /// not send the request whose error the page is to read. The gateway's own routes take no preflight.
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
