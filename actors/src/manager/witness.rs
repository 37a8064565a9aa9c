//! Makes this process a witness, which extends executors' leases while no leader can renew them.
//!
//! The rules are in `leasehold_model::witness`. A witness answers on the caller's thread, and waits for neither the leader
//! nor the store.

use super::front::LeaderStatus;
use super::peers::Peers;
use crate::clock::SharedClock;
use crate::lease_key::key_hash;
use async_trait::async_trait;
use futures::future::join_all;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::witness::{self, ExtensionAnswer, ExtensionRequest, Poll, PollAnswer, RidingThrough};
use leasehold_model::{Address, Tick};
use leasehold_rpc::witness::Witnesses;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::fmt;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

/// This process's witness. Clones are the same witness.
#[derive(Clone)]
pub struct Witness {
    /// `None` once the process stops.
    core: Arc<Mutex<Option<witness::Witness>>>,
    pub(super) address: Address,
    /// `None` if this manager's own settings list no witnesses.
    pub(super) peers: Option<Peers>,
    clock: SharedClock,
    status: watch::Receiver<LeaderStatus>,
    extended: Counter,
    refused: Counter,
    polls: Counter,
}

impl Witness {
    /// Starts the witness at `address`, on the granter's clock. Its port must be bound already, which proves that the
    /// previous witness at this address has stopped.
    pub fn start(
        address: Address,
        clock: SharedClock,
        status: watch::Receiver<LeaderStatus>,
        peers: Option<Peers>,
        registry: &mut Registry,
    ) -> Self {
        let requests = Family::<[(&str, &str); 1], Counter>::default();
        let [extended, refused, polls] =
            ["extended", "refused", "poll"].map(|kind| requests.get_or_create(&[("kind", kind)]).clone());

        let core = Arc::new(Mutex::new(Some(witness::Witness::start(address.clone(), clock.now()))));
        let witness = Self { core, address, peers, clock, status, extended, refused, polls };

        registry.register(
            "leasehold_witness_requests",
            "Answers as a witness, by kind: extended, refused, poll",
            requests,
        );
        registry.register_collector(Box::new(witness.clone()));
        witness
    }

    /// Learns from the other witnesses which timelines of the store this witness may have seen before its restart.
    ///
    /// Run it once, at the start, if timelines are binding.
    pub async fn recover(self) {
        let Some(peers) = &self.peers else { return };
        let learn = async |witness: &Address| {
            let noted = peers.first_answer(witness).await.and_then(|answer| {
                self.with_core(|core, _| {
                    for timeline in answer.timelines {
                        core.note(timeline);
                    }
                    Ok(())
                })
            });
            noted.inspect_err(|error| tracing::warn!(%witness, %error, "a witness has not told its timelines")).is_ok()
        };

        let learnt = join_all(peers.addresses().iter().filter(|witness| **witness != self.address).map(learn)).await;
        if !learnt.contains(&false) {
            tracing::info!("this witness has learnt the timelines of the others");
        }
    }

    /// Stops answering. Call it before the port is closed: open connections outlast the port, and a successor may bind it.
    pub fn stop(&self) {
        self.core.lock().unwrap_or_else(abort_or_recover).take();
    }

    /// The executors whose leases it has extended lately.
    #[must_use]
    pub fn riding_through(&self) -> Option<RidingThrough> {
        self.with_core(|core, now| Ok(core.riding_through(now))).ok()?
    }

    /// Reads the clock under the lock, so that the core never sees time go back from one request to the next.
    fn with_core<T>(
        &self,
        work: impl FnOnce(&mut witness::Witness, Tick) -> Result<T, Refusal>,
    ) -> Result<T, CallError> {
        let mut core = self.core.lock().unwrap_or_else(abort_or_recover);
        let core = core.as_mut().ok_or_else(|| CallError::unreachable("this manager is stopping"))?;
        Ok(work(core, self.clock.now())?)
    }
}

#[async_trait]
impl Witnesses for Witness {
    async fn extend(&self, request: ExtensionRequest) -> Result<ExtensionAnswer, CallError> {
        let key_hash = key_hash(&request.lease_key);
        let extended = self.with_core(|core, now| core.extend(now, &request, key_hash))?;
        let counter = if extended { &self.extended } else { &self.refused };
        counter.inc();

        let status = self.status.borrow();
        Ok(ExtensionAnswer { extended, has_leader: status.leadership().is_some() || status.leader().is_some() })
    }

    async fn poll(&self, poll: Poll) -> Result<PollAnswer, CallError> {
        let answer = self.with_core(|core, now| core.poll(now, &poll))?;
        // An empty poll is not counted, because it comes from an operator's `status` or from a witness that starts.
        self.polls.inc_by(u64::from(!poll.executors.is_empty() || poll.timeline.is_some()));
        Ok(PollAnswer { is_standby: self.status.borrow().leader().is_some(), ..answer })
    }
}

impl fmt::Debug for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Witness").finish_non_exhaustive()
    }
}

impl Collector for Witness {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let executors = self.riding_through().map_or(0, |riding| riding.executors);
        let gauge = ConstGauge::new(i64::try_from(executors).unwrap_or(i64::MAX));
        let help = "Executors whose last extension by this witness still runs";
        gauge.encode(encoder.encode_descriptor("leasehold_witness_riding_through", help, None, gauge.metric_type())?)
    }
}
