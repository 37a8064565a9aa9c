//! The stream of server-sent events that keeps the page up to date.
//!
//! The leader's work must not grow with the number of viewers. So a single task gathers and encodes the page's *parts*
//! (see [`super::parts`]), and it runs only while there are viewers. It publishes a *frame*, the newest event of each
//! part. Each viewer is sent the parts that changed since its last frame, so nothing queues up for a slow viewer.

use super::parts::{Frame, HEARTBEAT, Parts};
use super::{Page, forward};
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use futures::future::ready;
use futures::{StreamExt, stream};
use leasehold_actors::manager::ManagerHandle;
use leasehold_gateway::problem::Problem;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::leader::ClusterOverview;
use leasehold_rpc::blocking;
use leasehold_rpc::manager::Manager;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep};

/// The shortest pause between two polls of the leader.
const TICK: Duration = Duration::from_millis(250);
/// In a large cluster an update is slow, so the pause after it grows: it is this many times the update's duration, but
/// at most [`HEARTBEAT`].
const PAUSE_PER_UPDATE: u32 = 9;
/// The pause between two polls of the store for its members and the managers.
const PEERS_TICK: Duration = Duration::from_secs(2);
/// The pause between two polls of the quotas.
const QUOTAS_TICK: Duration = Duration::from_secs(1);
const MAX_VIEWERS: usize = 1024;

pub(super) struct Feed {
    /// The frames of the task that produces them. Only viewers keep this alive, and the task ends with the last of
    /// them.
    frames: Mutex<Weak<watch::Receiver<Frame>>>,
    limit: usize,
    slots: Arc<Semaphore>,
    stopping: watch::Receiver<bool>,
    viewers: Gauge,
    updates: Counter,
}

impl Feed {
    pub(super) fn new(connections: usize, stopping: watch::Receiver<bool>, registry: &mut Registry) -> Self {
        let viewers = Gauge::default();
        let updates = Counter::default();
        registry.register("leasehold_page_viewers", "Open event streams of the page", viewers.clone());
        registry.register("leasehold_page_updates", "Times the page's data was gathered", updates.clone());

        // Viewers may use at most half of the connections, so that health probes still get through.
        let limit = MAX_VIEWERS.min(connections / 2);
        Self { frames: Mutex::default(), limit, slots: Arc::new(Semaphore::new(limit)), stopping, viewers, updates }
    }

    fn admit(&self) -> Result<Slot, CallError> {
        let limit = self.limit as u64;
        let full = |_| Refusal::Overloaded { resource: "viewers of the page".to_owned(), used: limit, limit };
        let permit = Arc::clone(&self.slots).try_acquire_owned().map_err(full)?;
        self.viewers.inc();
        Ok(Slot { _permit: permit, viewers: self.viewers.clone() })
    }
}

/// Counts one open stream, whether it is made here or passed on from the leader.
struct Slot {
    _permit: OwnedSemaphorePermit,
    viewers: Gauge,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.viewers.dec();
    }
}

struct Viewer {
    /// Keeps [`Feed::frames`] alive.
    _shared: Arc<watch::Receiver<Frame>>,
    frames: watch::Receiver<Frame>,
    sent: Frame,
}

impl Viewer {
    fn join(page: &Arc<Page>) -> Self {
        let mut running = page.feed.frames.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = running.upgrade().unwrap_or_else(|| {
            let (sender, receiver) = watch::channel(Frame::new());
            tokio::spawn(produce(Arc::clone(page), sender));
            Arc::new(receiver)
        });
        *running = Arc::downgrade(&shared);
        Self { frames: (*shared).clone(), _shared: shared, sent: Frame::new() }
    }

    async fn next(&mut self) -> Option<Vec<Bytes>> {
        self.frames.changed().await.ok()?;
        let frame = self.frames.borrow_and_update().clone();

        // An unchanged part keeps its allocation, so comparing pointers is enough.
        let mut changed = Vec::new();
        for (name, part) in &frame {
            if self.sent.get(*name).is_none_or(|sent| sent.as_ptr() != part.as_ptr()) {
                changed.push(part.clone());
            }
        }
        self.sent = frame;
        Some(changed)
    }
}

/// The leader's stream, from this process or another. It ends when the leader changes, and the page then asks again.
pub(super) async fn events(State(page): State<Arc<Page>>, request: Request) -> Result<Response, Problem> {
    let slot = page.feed.admit()?;
    let leader = page.source.other_leader();
    let request = request.into_parts().0;

    // A request that another standby has passed on is not passed on again.
    let answer = match &leader {
        Some(leader) if forward::origin(&request.headers).is_none() => forward::events(&page, leader, &request).await,
        Some(_) | None => {
            let messages =
                stream::unfold(Viewer::join(&page), |mut viewer| async { Some((viewer.next().await?, viewer)) });
            Response::new(Body::from_stream(messages.flat_map(stream::iter).map(Ok::<_, Infallible>)))
        }
    };
    if !answer.status().is_success() {
        return Ok(answer);
    }

    let is_current = move |_: &_| {
        // The stream holds the slot until it is dropped.
        let _slot = &slot;
        ready(page.source.other_leader() == leader && !*page.feed.stopping.borrow())
    };
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (HeaderName::from_static("x-accel-buffering"), "no")];
    Ok((headers, answer.map(|body| Body::from_stream(body.into_data_stream().take_while(is_current)))).into_response())
}

/// The leader and its overview, or `None` if no leader in this process answers. [`super::Source::peers`] says why.
async fn overview(page: &Page) -> Option<(ManagerHandle, ClusterOverview)> {
    let leader = page.source.leader().ok()?;
    let overview = leader.overview().await.ok()?;
    Some((leader, overview))
}

/// Publishes frames until the last viewer has left, or the process stops.
async fn produce(page: Arc<Page>, frames: watch::Sender<Frame>) {
    let (peers, mut known) = watch::channel(None);
    // The store is asked in a loop of its own, so that the other updates go on if one of the store's servers hangs.
    let ask_peers = async {
        loop {
            peers.send_replace(Some(Arc::new(page.source.peers().await)));
            sleep(PEERS_TICK).await;
        }
    };

    let ask_leader = async {
        let mut parts = Parts::default();
        let mut quotas_due = Instant::now();
        while let Some(peers) = known.wait_for(Option::is_some).await.ok().and_then(|peers| peers.clone()) {
            page.feed.updates.inc();
            let began = Instant::now();
            let answer = overview(&page).await;
            if began >= quotas_due
                && let Some((leader, _)) = &answer
                && let Ok(quotas) = leader.quotas(None).await
            {
                parts.set_quotas(&quotas);
                quotas_due = began + QUOTAS_TICK;
            }

            // The encoding may move to another thread, so `parts` goes there and comes back.
            let executors = answer.as_ref().map_or(0, |(_, overview)| overview.state.executors().len());
            let page = Arc::clone(&page);
            let update = move || (parts.update(&page, &peers, answer), parts);
            let (frame, updated) = blocking::if_large(executors, update).await;
            parts = updated;
            if let Some(frame) = frame {
                frames.send_replace(frame);
            }

            sleep((began.elapsed() * PAUSE_PER_UPDATE).clamp(TICK, HEARTBEAT)).await;
        }
    };

    let mut stopping = page.feed.stopping.clone();
    tokio::select! {
        biased;
        () = frames.closed() => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
        () = ask_peers => {}
        () = ask_leader => {}
    }
}
