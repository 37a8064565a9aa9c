//! Sends the requests that are made together for one owner as one HTTP request, which costs its application far less.
//!
//! Each keeps its own id, deadline and repeats. Only an owner that has said so gets bundles.

use super::Shared;
use super::post::{Destination, Part};
use crate::wire::{MAX_BUNDLED, Request, Response, Wants};
use hashlink::LruCache;
use leasehold_gateway::router::policy::Outcome;
use leasehold_model::ExecutorId;
use leasehold_objects_storage::lock;
use ring::hmac::Key;
use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

/// A larger request goes alone, and so does one with less time: its refusal must not wait for others.
const MAX_PART_BYTES: usize = 4096;
const MIN_WITHIN_MS: u64 = 1000;
const MAX_OWNERS: usize = 4096;

#[derive(Clone, PartialEq, Eq, Hash)]
enum OwnerId {
    Executor(ExecutorId),
    OfTestKey(Arc<str>),
}

impl From<&Destination> for OwnerId {
    fn from(to: &Destination) -> Self {
        match to {
            Destination::Executor(chosen) => Self::Executor(chosen.executor()),
            Destination::Test(_, key) => Self::OfTestKey(key.clone()),
        }
    }
}

/// Calls, reads and deliveries take different times, so they do not share a bundle.
type Lane = (OwnerId, Discriminant<Wants>);

type Reply = oneshot::Sender<Result<Response, Outcome>>;

struct Bundle {
    to: Destination,
    key: Key,
    parts: Vec<(Arc<Part>, Reply)>,
}

pub(super) struct Bundles {
    is_supported: Mutex<LruCache<OwnerId, bool>>,
    waiting: Mutex<HashMap<Lane, Bundle>>,
}

impl Default for Bundles {
    fn default() -> Self {
        Self { is_supported: LruCache::new(MAX_OWNERS).into(), waiting: Mutex::default() }
    }
}

impl Bundles {
    pub fn note_support(&self, to: &Destination, is_supported: bool) {
        lock(&self.is_supported).insert(to.into(), is_supported);
    }
}

impl Shared {
    /// Adds `part` to the next bundle for `to`, unless it must go alone.
    pub(super) fn bundle(
        self: &Arc<Self>,
        to: &Destination,
        key: &Key,
        request: &Request,
        part: &Arc<Part>,
    ) -> Option<impl Future<Output = Result<Response, Outcome>> + use<>> {
        let is_quick = match &request.wants {
            Wants::MethodTime(_)
            | Wants::Call { .. }
            | Wants::Delivery(_)
            | Wants::AttemptCall { .. }
            | Wants::Emit(_)
            | Wants::AttemptEnd { .. } => true,
            Wants::Query(query) => !query.waits(),
            Wants::Collect(_)
            | Wants::Operation(_)
            | Wants::WouldMigrate(_)
            | Wants::Turn
            | Wants::Statistics
            | Wants::Retry { .. }
            | Wants::Heartbeat(_) => false,
        };
        let lane = (OwnerId::from(to), discriminant(&request.wants));
        let fits = is_quick && part.json.len() <= MAX_PART_BYTES && request.within_ms >= MIN_WITHIN_MS;
        if !fits || lock(&self.bundles.is_supported).peek(&lane.0) != Some(&true) {
            return None;
        }
        let (reply, response) = oneshot::channel();
        let start = |lane: &Lane| {
            tokio::spawn(Arc::clone(self).send_waiting(lane.clone()));
            Bundle { to: to.clone(), key: key.clone(), parts: Vec::new() }
        };
        let mut lanes = lock(&self.bundles.waiting);
        let next = lanes.entry(lane.clone()).or_insert_with_key(start);
        next.parts.push((Arc::clone(part), reply));
        if next.parts.len() == MAX_BUNDLED
            && let Some(full) = lanes.remove(&lane)
        {
            tokio::spawn(Arc::clone(self).send_bundle(full));
        }
        Some(async { response.await.unwrap_or_else(|_| Err(Outcome::Unknown("this process is ending".to_owned()))) })
    }

    async fn send_waiting(self: Arc<Self>, lane: Lane) {
        // The requests that were made with the first are about to come.
        tokio::task::yield_now().await;
        let waiting = lock(&self.bundles.waiting).remove(&lane);
        if let Some(bundle) = waiting {
            self.send_bundle(bundle).await;
        }
    }

    /// It ends with the last of its attempts.
    async fn send_bundle(self: Arc<Self>, Bundle { to, key, parts }: Bundle) {
        let (parts, mut replies): (Vec<_>, Vec<_>) = parts.into_iter().unzip();
        let parts = Vec::from_iter(parts.iter().map(|it| &**it));
        let abandoned = async {
            for reply in &mut replies {
                reply.closed().await;
            }
        };
        let responses = tokio::select! {
            biased;
            () = abandoned => return,
            responses = self.post(&to, &key, true, &parts) => responses,
        };
        // An attempt that has ended needs no answer.
        replies.into_iter().zip(responses).for_each(|(reply, response)| drop(reply.send(response)));
    }
}
