//! Opens the agents of gained shards that the store has marked as running, a bounded number at a time.
//!
//! An agent that cannot be opened is logged and counted, and never holds up the rest. Its next invocation tries again.

use super::agent::Surroundings;
use super::agent_host::{AgentHost, Open};
use super::oplog_health::StoreCall;
use actix::Addr;
use futures::StreamExt;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::fence::Admitted;
use leasehold_model::{AgentId, ShardEpoch, ShardId};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Agents per page of the store's list.
const PAGE: u32 = 256;
/// How often a page is asked for. The pause after an attempt is [`PAGE_PAUSE`] times the attempt's number.
const PAGE_ATTEMPTS: u32 = 5;
const PAGE_PAUSE: Duration = Duration::from_millis(200);
/// Progress is logged each time this many more agents have been recovered.
const PROGRESS: u64 = 1000;
/// Only this many failures of one recovery are logged. The rest are just counted.
const SHOWN_FAILURES: u64 = 20;

/// How far a recovery has come.
#[derive(Default)]
struct Progress {
    recovered: Cell<u64>,
    failed: Cell<u64>,
    /// Agents of types that this executor does not know, by type.
    unknown: RefCell<BTreeMap<String, u64>>,
    /// Shards that were swept meanwhile.
    lost: RefCell<BTreeSet<ShardId>>,
}

/// Recovers the running agents of `shards`, as many at a time as there are `places`.
pub(super) async fn recover(
    host: Addr<AgentHost>,
    around: Surroundings,
    places: Arc<Semaphore>,
    shards: Vec<(ShardId, ShardEpoch)>,
) {
    let count = shards.len();
    let progress = Progress::default();

    futures::stream::iter(shards)
        .flat_map(|(shard, epoch)| agents_of(Admitted { shard, epoch }, &around, &progress))
        .then(|found| async { (found, places.acquire().await) })
        .for_each_concurrent(None, |((agent, held), place)| {
            let host = &host;
            let around = &around;
            let progress = &progress;
            async move {
                // The permit is held until the agent is open. The semaphore is never closed, so this is no error.
                let _place = place;
                let opened = host.send(Open { agent: agent.clone(), held }).await;
                let opened = opened.unwrap_or_else(|lost| Err(CallError::unreachable(lost)));
                progress.note(&agent, held, opened, around);
            }
        })
        .await;

    for (kind, agents) in progress.unknown.take() {
        tracing::warn!(
            kind,
            agents,
            "this executor does not know the agent type: its agents stay as they are, unserved until an executor that knows \
             the type owns their shards"
        );
    }

    let recovered = progress.recovered.get();
    let failed = progress.failed.get();
    if recovered + failed > 0 {
        tracing::info!(shards = count, recovered, failed, "recovered the agents of gained shards");
    }
}

impl Progress {
    fn note(&self, agent: &AgentId, held: Admitted, opened: Result<(), CallError>, around: &Surroundings) {
        match opened {
            Ok(()) => {
                self.recovered.set(self.recovered.get() + 1);
                if self.recovered.get().is_multiple_of(PROGRESS) {
                    tracing::info!(recovered = self.recovered.get(), failed = self.failed.get(), "recovering agents");
                }
            }
            // This is no failure: the shard has moved on, and its next owner recovers the agents.
            Err(CallError::Refused(Refusal::HandoffInProgress { .. })) => {
                self.lost.borrow_mut().insert(held.shard);
            }
            // The agent's type is unknown here. Its oplog was not claimed, so another executor can serve it.
            Err(CallError::Refused(Refusal::UnknownMethod { .. })) => {
                around.metrics.unknown_types.inc();
                *self.unknown.borrow_mut().entry(agent.kind().to_owned()).or_default() += 1;
            }
            Err(error) => {
                around.metrics.recovery_failures.inc();
                self.failed.set(self.failed.get() + 1);
                if self.failed.get() <= SHOWN_FAILURES {
                    let Admitted { shard, epoch } = held;
                    tracing::warn!(%agent, shard = shard.0, epoch = epoch.get(), %error, "not recovered now; its next invocation tries again");
                }
            }
        }
    }
}

/// The running agents of one shard, page after page.
fn agents_of<'a>(
    held: Admitted,
    around: &'a Surroundings,
    progress: &'a Progress,
) -> impl futures::Stream<Item = (AgentId, Admitted)> + 'a {
    // The stream's state: the rest of the present page, the last agent given out, and whether this page is the last.
    let start = (VecDeque::new(), None::<AgentId>, false);
    Box::pin(futures::stream::unfold(start, move |(mut page, mut after, mut last)| async move {
        if page.is_empty() && !last && !progress.lost.borrow().contains(&held.shard) {
            page = next_page(held, after.as_ref(), around).await;
            last = page.len() < PAGE as usize;
        }
        if progress.lost.borrow().contains(&held.shard) {
            return None;
        }
        let agent = page.pop_front()?;
        after = Some(agent.clone());
        Some(((agent, held), (page, after, last)))
    }))
}

async fn next_page(held: Admitted, after: Option<&AgentId>, around: &Surroundings) -> VecDeque<AgentId> {
    for attempt in 1..=PAGE_ATTEMPTS {
        let asked = around.store.running(held.shard, after, PAGE);
        let page = Surroundings::timed(around.store_timeout, asked).await;
        around.note(StoreCall::Running, held.shard, None, page.as_ref().map(drop));
        let why = match page {
            Ok(page) => return page.into(),
            Err(error) => error.to_string(),
        };
        let Admitted { shard, epoch } = held;
        tracing::warn!(shard = shard.0, epoch = epoch.get(), attempt, why, "cannot list the shard's running agents");
        tokio::time::sleep(PAGE_PAUSE * attempt).await;
    }
    VecDeque::new()
}
