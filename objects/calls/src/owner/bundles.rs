//! Answers the HTTP requests of other processes. A body is one request, or a *bundle* of several.
//!
//! One slow or large response must not hold up the others of its bundle. So it is replaced by a numbered placeholder.
//! The caller then *collects* the real response with a second request, which names that number.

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
/// The most responses that may wait to be collected.
const MAX_UNCOLLECTED: usize = 16_384;
/// How long a response waits to be collected. Its caller comes at once, unless an application stalls.
const COLLECT_WITHIN: Duration = Duration::from_secs(30);

type ResponseText = BoxFuture<'static, String>;

/// The responses that wait to be collected, by number. Each has a task that removes it after `COLLECT_WITHIN`. Dropping
/// the sender that is stored with the response ends that task early.
#[derive(Default)]
pub(super) struct Uncollected(Mutex<HashMap<u64, (ResponseText, oneshot::Sender<()>)>>);

fn unknown(id: Option<Arc<str>>, why: &str) -> Response {
    Response::new(id, Err(Error::OutcomeUnknown(why.to_owned())))
}

impl Owner {
    /// Answers a body whose proof has been checked. After an error, nothing has run.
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
        if let Wants::Collect(number) = &request.wants
            && let Some(response) = self.take_uncollected(*number)
        {
            return response.await;
        }
        Response::new(Some(request.id.clone()), self.execute(request).await).text()
    }

    fn take_uncollected(&self, number: u64) -> Option<ResponseText> {
        let (response, _) = lock(&self.uncollected.0).remove(&number)?;
        Some(response)
    }

    /// Starts one request of a bundle. Returns its id, if it can be read, and its future response.
    fn begin(self: &Arc<Self>, request: &RawValue) -> (Option<Arc<str>>, ResponseText) {
        match Request::read(request.get().as_bytes()) {
            Ok(request) => {
                let id = Some(request.id.clone());
                let task = tokio::spawn(Arc::clone(self).respond_to(request));
                (id.clone(), task.map(|text| text.unwrap_or_else(|why| unknown(id, &why.to_string()).text())).boxed())
            }
            Err(error) => (None, ready(Response::new(None, Err(error)).text()).boxed()),
        }
    }

    async fn respond_to_bundle(self: &Arc<Self>, bundle: &[&RawValue]) -> String {
        let (ids, mut responses): (Vec<_>, Vec<_>) = bundle.iter().map(|it| self.begin(it)).unzip();

        // Wait for the first response. The others then get a moment to finish too.
        let (first, at, _) = select_all(&mut responses).await;
        responses[at] = ready(first).boxed();
        let until = Instant::now() + LINGER;

        let mut body = String::new();
        for (id, mut response) in ids.into_iter().zip(responses) {
            body.push(if body.is_empty() { '[' } else { ',' });
            body += &match timeout_at(until, tokio::task::unconstrained(&mut response)).await {
                Ok(text) if id.is_none() || body.len() + text.len() <= MAX_BUNDLE_BYTES => text,
                Ok(large) => self.keep_for_collection(id, ready(large).boxed()),
                Err(_) => self.keep_for_collection(id, response),
            };
        }
        body + "]"
    }

    /// Keeps `response` until it is collected or expires. Returns the placeholder that goes into the bundle.
    fn keep_for_collection(self: &Arc<Self>, id: Option<Arc<str>>, response: ResponseText) -> String {
        let mut uncollected = lock(&self.uncollected.0);
        let number = rand::random();
        let (timer, collected) = oneshot::channel();
        if uncollected.len() >= MAX_UNCOLLECTED {
            return unknown(id, "the owner has too many responses that were not collected").text();
        }

        uncollected.insert(number, (response, timer));
        let own = Arc::clone(self);
        tokio::spawn(timeout(COLLECT_WITHIN, collected).map(move |_| drop(lock(&own.uncollected.0).remove(&number))));

        Response { later: Some(number), ..unknown(id, "the response was not collected") }.text()
    }
}
