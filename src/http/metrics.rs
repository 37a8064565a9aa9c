//! Answers `/metrics`. With `?scope=unit`, the gateway of a unit (`shard-manager up`) adds the metrics of the unit's
//! application and manager.

use super::families::{END, Families};
use super::quality;
use crate::log_queue;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use futures::future::join_all;
use prometheus_client::encoding::{prometheus_text, text as open_metrics};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, io};
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::time::timeout;

/// How long one copy of the application may take to give its metrics.
const COPY_PATIENCE: Duration = Duration::from_secs(1);
const MAX_COPY_BYTES: u64 = 32 << 20;

/// The metrics of one listener.
#[derive(Clone)]
pub(crate) struct Metrics {
    registry: Arc<Registry>,
    unit: Option<Arc<UnitMetrics>>,
}

/// Where the metrics of a unit's other parts are.
pub(crate) struct UnitMetrics {
    pub manager: Option<Metrics>,
    /// The socket at which each copy of the application gives its metrics. `dev` sets them after its gateway has
    /// started.
    pub copies: OnceLock<Vec<PathBuf>>,
}

impl Metrics {
    /// Serves `registry`, which must have no prefix, and adds the metric of dropped log lines to it.
    pub(crate) fn new(mut registry: Registry) -> Self {
        log_queue::register(&mut registry);
        Self { registry: Arc::new(registry), unit: None }
    }

    pub(crate) fn with_unit(self, unit: Option<Arc<UnitMetrics>>) -> Self {
        Self { unit, ..self }
    }

    pub(super) async fn respond(&self, uri: &Uri, headers: &HeaderMap) -> Response {
        let wanted = quality(headers, "application/openmetrics-text");
        let is_open_metrics = wanted > 0.0 && wanted >= quality(headers, "text/plain");
        let kind = if is_open_metrics {
            "application/openmetrics-text; version=1.0.0; charset=utf-8"
        } else {
            "text/plain; version=0.0.4; charset=utf-8"
        };

        let scope = uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("scope="));
        let text = match (&self.unit, scope) {
            (None, _) | (_, None) => encode(&self.registry, is_open_metrics),
            (Some(unit), Some("unit")) => self.merge(unit).await.map(|all| all.text(is_open_metrics)),
            (Some(_), Some(_)) => {
                return (StatusCode::BAD_REQUEST, "scope: expected unit\n").into_response();
            }
        };

        match text {
            Ok(text) => ([(header::CONTENT_TYPE, kind), (header::VARY, "accept")], text).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
        }
    }

    async fn merge(&self, unit: &UnitMetrics) -> Result<Families, fmt::Error> {
        let sockets = unit.copies.get().map(Vec::as_slice).unwrap_or_default();
        let texts = join_all(sockets.iter().map(PathBuf::as_path).map(read_copy)).await;

        let mut all = Families::default();
        let answered = Family::<_, Gauge>::default();
        for (copy, text) in (1_u32..).zip(texts) {
            answered.get_or_create(&[("copy", copy)]).set(text.is_ok().into());
            match text {
                Ok(text) => all.add(&text, Some(copy)),
                Err(error) => tracing::debug!(copy, %error, "the application has given no metrics"),
            }
        }

        let mut scrape = Registry::default();
        scrape.register("leasehold_application_scraped", "1 if this scrape has the metrics of that copy", answered);
        let manager = unit.manager.as_ref().map(|it| &*it.registry);
        for registry in [&scrape, &*self.registry].into_iter().chain(manager) {
            all.add(&encode(registry, true)?, None);
        }
        Ok(all)
    }
}

fn encode(registry: &Registry, is_open_metrics: bool) -> Result<String, fmt::Error> {
    let mut text = String::new();
    let encode = if is_open_metrics { open_metrics::encode } else { prometheus_text::encode };
    encode(&mut text, registry).map(|()| text)
}

async fn read_copy(socket: &Path) -> io::Result<String> {
    let mut text = String::new();
    let read = async { UnixStream::connect(socket).await?.take(MAX_COPY_BYTES).read_to_string(&mut text).await };
    timeout(COPY_PATIENCE, read).await??;
    if text.ends_with(END) { Ok(text) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}
