//! A manager's calls to the listed witnesses, whether it leads or not.

use futures::future::join_all;
use leasehold_model::error::CallError;
use leasehold_model::witness::{Poll, PollAnswer, Terms};
use leasehold_model::{Address, ShardCount};
use leasehold_rpc::witness::Witnesses;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long a witness may take to answer an empty poll, which only checks that it is there.
const DEADLINE: Duration = Duration::from_secs(1);

/// The witnesses of this manager's settings.
#[derive(Clone)]
pub struct Peers {
    pub(super) terms: Terms,
    pub(super) shard_count: ShardCount,
    client: Arc<dyn Witnesses>,
}

/// Polls one witness, for at most `within`.
pub(super) async fn poll(client: &dyn Witnesses, poll: Poll, within: Duration) -> Result<PollAnswer, CallError> {
    let late = |_| Err(CallError::Unknown(format!("no answer within {within:?}")));
    timeout(within, client.poll(poll)).await.unwrap_or_else(late)
}

impl Peers {
    /// `None` if `settings` list no witnesses.
    #[must_use]
    pub fn new(settings: &super::Settings, client: Arc<dyn Witnesses>) -> Option<Self> {
        Some(Self { terms: settings.leader.witnesses.clone()?, shard_count: settings.shard_count, client })
    }

    pub(super) fn addresses(&self) -> &[Address] {
        self.terms.managers.addresses()
    }

    async fn ask(&self, witness: &Address) -> Result<PollAnswer, CallError> {
        poll(self.client.as_ref(), Poll::empty(witness.clone(), self.terms.lease), DEADLINE).await
    }

    /// The witnesses that do not answer now.
    pub(super) async fn missing(&self) -> Vec<(&Address, CallError)> {
        let checks = self.addresses().iter().map(async |witness| Some((witness, self.ask(witness).await.err()?)));
        join_all(checks).await.into_iter().flatten().collect()
    }

    /// Asks `witness` until it answers. Gives up after `ride_through`, because every lease that was granted before this
    /// call has ended by then.
    pub(super) async fn first_answer(&self, witness: &Address) -> Result<PollAnswer, CallError> {
        let terms = &self.terms;
        let end = Instant::now() + terms.ride_through.as_duration();
        loop {
            match self.ask(witness).await {
                Err(_) if Instant::now() < end => sleep(terms.lease.as_duration() / 3).await,
                answer => return answer,
            }
        }
    }
}
