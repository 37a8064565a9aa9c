//! The event stream (O4). One task encodes the page's parts for all viewers, and runs only while there are any.
//! Each viewer is sent the parts that changed since its last message, so a slow one queues nothing.

use super::Page;
use super::parts::{Frame, HEARTBEAT, Parts};
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use leasehold_actors::manager::ManagerHandle;
use leasehold_gateway::problem::Problem;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::leader::ClusterOverview;
use leasehold_rpc::blocking;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The pause between two questions to the leader.
const TICK: Duration = Duration::from_millis(250);
/// In a large cluster the pause is this many times as long as the update took, up to [`HEARTBEAT`].
const PAUSE_PER_UPDATE: u32 = 9;
/// The pause between two questions to etcd about its members and the managers.
const ROSTER_TICK: Duration = Duration::from_secs(2);
const MAX_VIEWERS: usize = 1024;

pub(super) struct Feed {
    /// Alive while a viewer is.
    frames: Mutex<Weak<watch::Receiver<Frame>>>,
    limit: usize,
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
        Self { frames: Mutex::default(), limit: MAX_VIEWERS.min(connections / 2), stopping, viewers, updates }
    }
}

struct Viewer {
    _shared: Arc<watch::Receiver<Frame>>,
    frames: watch::Receiver<Frame>,
    sent: Frame,
    count: Gauge,
}

impl Viewer {
    fn join(page: &Arc<Page>) -> Result<Self, CallError> {
        let feed = &page.feed;
        let mut running = feed.frames.lock().unwrap_or_else(PoisonError::into_inner);
        if running.strong_count() >= feed.limit {
            let limit = feed.limit as u64;
            return Err(Refusal::Overloaded { resource: "viewers of the page".to_owned(), used: limit, limit }.into());
        }
        let shared = running.upgrade().unwrap_or_else(|| {
            let (sender, receiver) = watch::channel(Frame::new());
            tokio::spawn(produce(Arc::clone(page), sender));
            Arc::new(receiver)
        });
        *running = Arc::downgrade(&shared);
        feed.viewers.inc();
        Ok(Self { frames: (*shared).clone(), _shared: shared, sent: Frame::new(), count: feed.viewers.clone() })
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

impl Drop for Viewer {
    fn drop(&mut self) {
        self.count.dec();
    }
}

pub(super) async fn events(State(page): State<Arc<Page>>) -> Result<Response, Problem> {
    let messages = stream::unfold(Viewer::join(&page)?, |mut viewer| async { Some((viewer.next().await?, viewer)) });
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (HeaderName::from_static("x-accel-buffering"), "no")];
    Ok((headers, Body::from_stream(messages.flat_map(stream::iter).map(Ok::<_, Infallible>))).into_response())
}

/// `None` if no leader in this process answers. The next full report says why.
async fn overview(page: &Page) -> Option<(ManagerHandle, ClusterOverview)> {
    let leader = page.source.leader().ok()?;
    let overview = leader.cluster_overview().await.ok()?;
    Some((leader, overview))
}

async fn produce(page: Arc<Page>, frames: watch::Sender<Frame>) {
    let (roster, mut known) = watch::channel(None);
    // In a loop of its own, so that a member of etcd that hangs delays nothing else.
    let ask_roster = async {
        loop {
            roster.send_replace(Some(Arc::new(page.source.roster().await)));
            sleep(ROSTER_TICK).await;
        }
    };
    let ask_leader = async {
        let mut parts = Parts::default();
        while let Some(roster) = known.wait_for(Option::is_some).await.ok().and_then(|roster| roster.clone()) {
            page.feed.updates.inc();
            let (began, answer, page) = (Instant::now(), overview(&page).await, Arc::clone(&page));
            let executors = answer.as_ref().map_or(0, |(_, overview)| overview.state.executors().len());
            let frame;
            (frame, parts) = blocking::if_large(executors, move || (parts.update(&page, &roster, answer), parts)).await;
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
        () = ask_roster => {}
        () = ask_leader => {}
    }
}
