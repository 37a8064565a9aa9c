//! Serves the page's static files, which are compiled in. They hold no data of the cluster.

use crate::http::quality;
use axum::extract::{Path, Request};
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use leasehold_model::ClusterName;

const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const STYLES: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Whether a browser asks for the page itself.
pub(crate) fn wants_document(request: &Request) -> bool {
    let has_format = request.uri().query().is_some_and(|query| query.contains("format="));
    request.uri().path() == "/" && !has_format && quality(request.headers(), "text/html") > 0.0
}

pub(crate) fn document() -> Response {
    document_for("manager", None)
}

/// The page's HTML. `mode` tells the page's script which kind of server it talks to: `manager`, `local` or `read-only`.
pub(super) fn document_for(mode: &str, cluster: Option<&ClusterName>) -> Response {
    let document = include_str!("assets/index.html").replace("{mode}", mode);
    // A cluster's name has no character that means anything in HTML.
    let document = document.replace("{cluster}", cluster.map_or("", |it| it.as_str()));
    ([(header::CONTENT_SECURITY_POLICY, POLICY)], Html(document)).into_response()
}

pub(super) async fn file(Path(name): Path<String>) -> Response {
    let (kind, content) = match name.as_str() {
        "page.css" => (STYLES, include_str!("assets/page.css")),
        "objects.css" => (STYLES, include_str!("assets/objects.css")),
        "page.js" => (SCRIPT, include_str!("assets/page.js")),
        "format.js" => (SCRIPT, include_str!("assets/format.js")),
        "kept.js" => (SCRIPT, include_str!("assets/kept.js")),
        "live.js" => (SCRIPT, include_str!("assets/live.js")),
        "manager.js" => (SCRIPT, include_str!("assets/manager.js")),
        "map.js" => (SCRIPT, include_str!("assets/map.js")),
        "moves.js" => (SCRIPT, include_str!("assets/moves.js")),
        "placement.js" => (SCRIPT, include_str!("assets/placement.js")),
        "processes.js" => (SCRIPT, include_str!("assets/processes.js")),
        "widgets.js" => (SCRIPT, include_str!("assets/widgets.js")),
        "address.js" => (SCRIPT, include_str!("assets/address.js")),
        "changes.js" => (SCRIPT, include_str!("assets/changes.js")),
        "command.js" => (SCRIPT, include_str!("assets/command.js")),
        "cluster.js" => (SCRIPT, include_str!("assets/cluster.js")),
        "ends.js" => (SCRIPT, include_str!("assets/ends.js")),
        "lists.js" => (SCRIPT, include_str!("assets/lists.js")),
        "object.js" => (SCRIPT, include_str!("assets/object.js")),
        "objects.js" => (SCRIPT, include_str!("assets/objects.js")),
        "overview.js" => (SCRIPT, include_str!("assets/overview.js")),
        "parts.js" => (SCRIPT, include_str!("assets/parts.js")),
        "state.js" => (SCRIPT, include_str!("assets/state.js")),
        "text.js" => (SCRIPT, include_str!("assets/text.js")),
        "values.js" => (SCRIPT, include_str!("assets/values.js")),
        "work.js" => (SCRIPT, include_str!("assets/work.js")),
        "preact-htm.js" => (SCRIPT, include_str!("assets/preact-htm.js")),
        _ => return (StatusCode::NOT_FOUND, "the page has no such file\n").into_response(),
    };
    ([(header::CONTENT_TYPE, kind)], content).into_response()
}
