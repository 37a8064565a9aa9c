//! Sends the requests that are made at the same moment for one owner as one HTTP request, a *bundle*. That costs the
//! owner's application far less than an HTTP request for each.
//!
//! Each request keeps its own id and deadline, and is repeated separately.

use super::Shared;
use super::post::{Destination, Part};
use crate::wire::{MAX_BUNDLED, Request, Response, Wants};
use leasehold_gateway::direct::Reuse;
use leasehold_gateway::router::policy::Outcome;
use leasehold_model::ExecutorId;
use leasehold_objects_storage::lock;
use ring::hmac::Key;
use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

/// A larger request is sent alone.
const MAX_PART_BYTES: usize = 4096;
/// A request with less time left than this is sent alone. In a bundle, the owner's refusal would wait for the other
/// responses, and might arrive too late.
const MIN_WITHIN_MS: u64 = 1000;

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

/// The requests that may share a bundle: those of one sort for one owner. Calls, reads and deliveries take different
/// times, so they would hold each other up.
type Lane = (OwnerId, Discriminant<Wants>);

type Reply = oneshot::Sender<Result<Response, Outcome>>;

struct Bundle {
    to: Destination,
    key: Key,
    parts: Vec<(Arc<Part>, Reply)>,
}

/// The bundles that are being filled.
#[derive(Default)]
pub(super) struct Bundles(Mutex<HashMap<Lane, Bundle>>);

impl Shared {
    /// Adds `part`, the encoded `request`, to the next bundle for `to`. Returns its future response, or `None` if it
    /// must be sent alone.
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
            | Wants::Rows { .. }
            | Wants::Import(_)
            | Wants::AttemptEnd { .. } => true,
            Wants::Query(query) => !query.waits(),
            Wants::Collect(_)
            | Wants::Operation(_)
            | Wants::Stage(_)
            | Wants::WouldMigrate(_)
            | Wants::MigrateBy { .. }
            | Wants::Turn
            | Wants::Statistics
            | Wants::Ends
            | Wants::LastErrors(_)
            | Wants::LiveSummary
            | Wants::Rooms(_)
            | Wants::LiveStatus
            | Wants::Retry { .. }
            | Wants::Heartbeat(_) => false,
        };
        let lane = (OwnerId::from(to), discriminant(&request.wants));
        let fits = is_quick && part.json.len() <= MAX_PART_BYTES && request.within_ms >= MIN_WITHIN_MS;
        if !fits {
            return None;
        }

        let (reply, response) = oneshot::channel();
        let start = |lane: &Lane| {
            tokio::spawn(Arc::clone(self).send_waiting(lane.clone()));
            Bundle { to: to.clone(), key: key.clone(), parts: Vec::new() }
        };
        let mut lanes = lock(&self.bundles.0);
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
        // Let the other tasks that are ready add their requests first.
        tokio::task::yield_now().await;
        let waiting = lock(&self.bundles.0).remove(&lane);
        if let Some(bundle) = waiting {
            self.send_bundle(bundle).await;
        }
    }

    /// Sends a bundle, and gives each request its response. Gives up once no request waits for one any more.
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
            responses = self.post(&to, &key, Reuse::Pooled, &parts) => responses,
        };

        for (reply, response) in replies.into_iter().zip(responses) {
            // Sending fails only if the request's attempt has already ended, and so needs no answer.
            reply.send(response).ok();
        }
    }
}
