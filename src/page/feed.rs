//! The event stream (O4). One task encodes the page's parts for all viewers, and runs only while there are any.
//! Each viewer is sent the parts that changed since its last message, so a slow one queues nothing.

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

/// The pause between two questions to the leader.
const TICK: Duration = Duration::from_millis(250);
/// In a large cluster the pause is this many times as long as the update took, up to [`HEARTBEAT`].
const PAUSE_PER_UPDATE: u32 = 9;
/// The pause between two questions to the store about its members and the managers.
const PEERS_TICK: Duration = Duration::from_secs(2);
/// The pause between two questions about quotas.
const QUOTAS_TICK: Duration = Duration::from_secs(1);
const MAX_VIEWERS: usize = 1024;

pub(super) struct Feed {
    /// Alive while a viewer is.
    frames: Mutex<Weak<watch::Receiver<Frame>>>,
    limit: usize,
    slots: Arc<Semaphore>,
    stopping: watch::Receiver<bool>,
    viewers: Gauge,
    updates: Counter,
}

impl Feed {
    pub(super) fn new(connections: usize, stopping: watch::Receiver<bool>, registry: &mut Registry) -> Self {
        let (viewers, updates) = (Gauge::default(), Counter::default());
        registry.register("leasehold_page_viewers", "Open event streams of the page", viewers.clone());
        registry.register("leasehold_page_updates", "Times the page's data was gathered", updates.clone());
        // Viewers must leave connections for probes.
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

/// Counts one open stream, be it this process's own or the leader's.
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
        // An unchanged part keeps its allocation.
        let changed =
            frame.iter().filter(|(name, part)| self.sent.get(*name).is_none_or(|sent| sent.as_ptr() != part.as_ptr()));
        let changed = changed.map(|(_, part)| part.clone()).collect();
        self.sent = frame;
        Some(changed)
    }
}

/// The leader's stream, from this process or another. It ends when the leader changes, and the page then asks again.
pub(super) async fn events(State(page): State<Arc<Page>>, request: Request) -> Result<Response, Problem> {
    let (slot, leader, request) = (page.feed.admit()?, page.source.other_leader(), request.into_parts().0);
    let answer = match leader.as_ref().filter(|_| forward::origin(&request.headers).is_none()) {
        Some(leader) => forward::events(&page, leader, &request).await,
        None => {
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

/// `None` if no leader in this process answers. The next full report says why.
async fn overview(page: &Page) -> Option<(ManagerHandle, ClusterOverview)> {
    let leader = page.source.leader().ok()?;
    let overview = leader.cluster_overview().await.ok()?;
    Some((leader, overview))
}

async fn produce(page: Arc<Page>, frames: watch::Sender<Frame>) {
    let (peers, mut known) = watch::channel(None);
    // In a loop of its own, so that a member of the store that hangs delays nothing else.
    let ask_peers = async {
        loop {
            peers.send_replace(Some(Arc::new(page.source.peers().await)));
            sleep(PEERS_TICK).await;
        }
    };
    let ask_leader = async {
        let (mut parts, mut quotas_due) = (Parts::default(), Instant::now());
        while let Some(peers) = known.wait_for(Option::is_some).await.ok().and_then(|peers| peers.clone()) {
            page.feed.updates.inc();
            let (began, answer, page) = (Instant::now(), overview(&page).await, Arc::clone(&page));
            if let Some((leader, _)) = answer.as_ref().filter(|_| began >= quotas_due)
                && let Ok(quotas) = leader.quotas(None).await
            {
                parts.set_quotas(&quotas);
                quotas_due = began + QUOTAS_TICK;
            }
            let executors = answer.as_ref().map_or(0, |(_, overview)| overview.state.executors().len());
            let frame;
            (frame, parts) = blocking::if_large(executors, move || (parts.update(&page, &peers, answer), parts)).await;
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
