//! Answers the requests of other processes, alone or in bundles. A slow or large response does not hold up its bundle: it is
//! left for its caller to collect.

use super::Owner;
use crate::wire::{MAX_BUNDLED, Request, Response, Wants};
use futures::FutureExt;
use futures::future::{BoxFuture, ready, select_all};
use leasehold_objects_storage::{Error, lock};
use serde_json::value::RawValue;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

/// How long the first response of a bundle waits for the others.
const LINGER: Duration = Duration::from_millis(20);
const MAX_BUNDLE_BYTES: usize = 1 << 20;
/// Responses that wait for their callers, and for how long. A caller comes at once, unless an application stalls.
const MAX_UNCOLLECTED: usize = 16_384;
const COLLECT_WITHIN: Duration = Duration::from_secs(30);

type ResponseText = BoxFuture<'static, String>;

/// Each with what ends its timer.
#[derive(Default)]
pub(super) struct Uncollected(Mutex<HashMap<u64, (ResponseText, oneshot::Sender<()>)>>);

fn unknown(id: Option<Arc<str>>, why: &str) -> Response {
    Response::new(id, Err(Error::OutcomeUnknown(why.to_owned())))
}

impl Owner {
    /// The body that answers `body`, whose proof is checked. After an error, nothing has run.
    pub async fn respond(self: &Arc<Self>, body: &[u8]) -> Result<String, Error> {
        if body.first() != Some(&b'[') {
            return Ok(Arc::clone(self).respond_to(Request::read(body)?).await);
        }
        match serde_json::from_slice::<Vec<&RawValue>>(body) {
            Ok(bundle) if (1..=MAX_BUNDLED).contains(&bundle.len()) => Ok(self.respond_to_bundle(&bundle).await),
            Ok(_) | Err(_) => Err(Error::InvalidField(format!("body: expected 1 to {MAX_BUNDLED} requests"))),
        }
    }

    async fn respond_to(self: Arc<Self>, request: Request) -> String {
        let left =
            if let Wants::Collect(number) = &request.wants { lock(&self.uncollected.0).remove(number) } else { None };
        match left.map(|(response, _)| response) {
            Some(response) => response.await,
            None => Response::new(Some(request.id.clone()), self.execute(request).await).text(),
        }
    }

    fn begin(self: &Arc<Self>, request: &RawValue) -> (Option<Arc<str>>, ResponseText) {
        match Request::read(request.get().as_bytes()) {
            Ok(request) => {
                let (id, task) = (Some(request.id.clone()), tokio::spawn(Arc::clone(self).respond_to(request)));
                (id.clone(), task.map(|text| text.unwrap_or_else(|why| unknown(id, &why.to_string()).text())).boxed())
            }
            Err(error) => (None, ready(Response::new(None, Err(error)).text()).boxed()),
        }
    }

    async fn respond_to_bundle(self: &Arc<Self>, bundle: &[&RawValue]) -> String {
        let (ids, mut responses): (Vec<_>, Vec<_>) = bundle.iter().map(|it| self.begin(it)).unzip();
        let (first, at, _) = select_all(&mut responses).await;
        responses[at] = ready(first).boxed();
        let (until, mut body) = (Instant::now() + LINGER, String::new());
        for (id, mut response) in ids.into_iter().zip(responses) {
            body.push(if body.is_empty() { '[' } else { ',' });
            body += &match timeout_at(until, tokio::task::unconstrained(&mut response)).await {
                Ok(text) if id.is_none() || body.len() + text.len() <= MAX_BUNDLE_BYTES => text,
                Ok(large) => self.leave(id, ready(large).boxed()),
                Err(_) => self.leave(id, response),
            };
        }
        body + "]"
    }

    fn leave(self: &Arc<Self>, id: Option<Arc<str>>, response: ResponseText) -> String {
        let (mut uncollected, number, (timer, collected)) =
            (lock(&self.uncollected.0), rand::random(), oneshot::channel());
        if uncollected.len() >= MAX_UNCOLLECTED {
            return unknown(id, "the owner has too many responses that were not collected").text();
        }
        uncollected.insert(number, (response, timer));
        let own = Arc::clone(self);
        tokio::spawn(timeout(COLLECT_WITHIN, collected).map(move |_| drop(lock(&own.uncollected.0).remove(&number))));
        Response { later: Some(number), ..unknown(id, "the response was not collected") }.text()
    }
}
