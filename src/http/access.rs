//! Applies the process's access rules to HTTP requests.

use super::places::Admission;
use super::server::SILENCE;
use crate::page;
use axum::Router;
use axum::body::HttpBody;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use leasehold_gateway::cores::Cores;
use leasehold_gateway::forward::Forwarder;
use leasehold_rpc::security::Denied;
use leasehold_rpc::security::rules::Rule;
use leasehold_rpc::server::{Access, Peer};
use leasehold_rpc::tunnel::Body;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt;

/// Routes behind access control. Listeners accept only this type, so no route can be served without its check.
#[derive(Clone)]
pub(crate) struct Guarded {
    routes: Router,
    forwarder: Option<Arc<Forwarder>>,
    pub(super) access: Access,
    /// The threads on which connections run. With `None`, they run on the current runtime.
    pub(super) cores: Option<Arc<Cores>>,
    /// How long an HTTP/1 connection is kept without a request.
    pub(super) idle_timeout: Duration,
}

impl Guarded {
    pub(crate) fn new(routes: Router, access: &Access) -> Self {
        // axum reveals a router's paths only through `Debug`. The test that covers all routes reads them from this log
        // line.
        tracing::debug!(?routes, "HTTP routes");
        // `with_state` builds the handlers once, instead of for each request.
        let routes = routes.layer(from_fn_with_state(access.clone(), check)).with_state(());
        Self { routes, forwarder: None, access: access.clone(), cores: None, idle_timeout: SILENCE }
    }

    /// The routes of a gateway. Requests for a service go to `forwarder` instead, which does its own access check.
    pub(crate) fn forwarding(routes: Router, access: &Access, forwarder: Arc<Forwarder>, cores: Arc<Cores>) -> Self {
        // If everybody is admitted, leave the check out. It could not fail, and would cost each call several
        // allocations.
        let routes = if access.admits_everybody() { routes.with_state(()) } else { Self::new(routes, access).routes };
        Self { routes, forwarder: Some(forwarder), access: access.clone(), cores: Some(cores), idle_timeout: SILENCE }
    }

    /// Sets how long idle connections are kept. `None` means the default.
    pub(crate) fn with_idle_timeout(self, idle_timeout: Option<Duration>) -> Self {
        Self { idle_timeout: idle_timeout.unwrap_or(SILENCE), ..self }
    }

    /// How long the caller of `request` may pause in reading its answer. `None` unless this is a gateway.
    pub(super) fn longest_pause(&self, request: &Request) -> Option<Duration> {
        self.forwarder.as_ref().map(|forwarder| forwarder.longest_pause(request))
    }

    /// Whether requests may be forwarded to a service. The listener must then accept every request that nginx would.
    pub(super) const fn forwards(&self) -> bool {
        self.forwarder.is_some()
    }

    /// Whether forwarded requests and health probes use the same port, so that the former can use up its connections.
    pub(super) fn shares_port_with_probes(&self) -> bool {
        self.forwarder.as_ref().is_some_and(|forwarder| forwarder.shares_port())
    }

    /// Answers `request`, by forwarding it or from the routes. On a gateway, the request first waits until its
    /// connection fits within the connection limit (see `places`). A health probe does not wait.
    pub(super) async fn answer(&self, peer: &Peer, admission: &Admission, request: Request) -> Response {
        let Some(forwarder) = &self.forwarder else { return self.answer_itself(peer, request).await };
        let origin = forwarder.cross_origin(&request);
        let forwards = forwarder.wants(&request);
        let must_wait = !admission.has_place() && !forwarder.is_probe(&request);
        let patience = must_wait.then(|| forwarder.patience(&request));

        let response = if let Some(patience) = patience
            && let Err(limit) = Box::pin(admission.take_place_within(patience)).await
        {
            forwarder.too_many_connections(peer, request, limit).into_response()
        } else if forwards {
            forwarder.answer(peer, request.map(Body::new)).await.into_response()
        } else {
            self.answer_itself(peer, request).await
        };

        // The CORS headers go only on the gateway's own answers. A service sets its own.
        match origin {
            Some(origin) if !forwards || Forwarder::is_own_error(&response) => origin.allow(response),
            Some(_) | None => response,
        }
    }

    async fn answer_itself(&self, peer: &Peer, mut request: Request) -> Response {
        request.extensions_mut().insert(peer.clone());
        let Ok(response) = self.routes.clone().oneshot(request).await;
        response
    }
}

/// The middleware that applies the access rules.
///
/// Behind a proxy with basic authentication, a 401 would make the browser forget the proxy's password, so it becomes
/// 403.
async fn check(State(access): State<Access>, request: Request, next: Next) -> Response {
    let keeps_password = page::is_behind_basic_proxy(&request);
    let mut response = answer(&access, request, next).await;
    if keeps_password && response.status() == StatusCode::UNAUTHORIZED {
        *response.status_mut() = StatusCode::FORBIDDEN;
    }
    response
}

async fn answer(access: &Access, request: Request, next: Next) -> Response {
    let (route, rule) = match request.extensions().get::<MatchedPath>() {
        Some(route) => (route.as_str(), access.rule(route.as_str())),
        None => ("an unknown path", Some(Rule::Client)),
    };
    let Some(rule) = rule else {
        return (StatusCode::FORBIDDEN, format!("{route} has no access rule\n")).into_response();
    };

    match access.check(route, rule, &Peer::of(request.extensions()), request.headers()) {
        Ok(()) => {
            let held = access.held_tokens(rule, request.headers());
            let response = next.run(request).await;

            // A body of unknown length is a stream, which may outlive the token that admitted it, so it is guarded.
            if response.body().size_hint().exact().is_some() {
                return response;
            }
            response.map(|stream| held.guard(Body::new(stream))).into_response()
        }
        // A browser cannot send a token until the page has asked for one.
        Err(Denied::Token(_)) if page::wants_document(&request) => {
            (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], page::document()).into_response()
        }
        Err(denied @ (Denied::Token(_) | Denied::Tls)) if route == "/" => page::refusal(denied).await,
        Err(denied) => leasehold_gateway::http::unauthorized(denied),
    }
}
