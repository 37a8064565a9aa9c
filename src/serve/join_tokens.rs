//! Keeps a manager out of the election of another cluster that has the same store and name.
//!
//! Each manager with join tokens lists their fingerprints in the store while it runs. A starting manager takes no part
//! in the election until it shares a token with every listed manager. Managers without tokens list nothing.
//!
//! A *stranger* is a listed manager that shares no token with this one.

use async_trait::async_trait;
use leasehold_config::{Loaded, ManagerConfig};
use leasehold_model::backoff::jittered;
use leasehold_model::election::{CandidacyId, Kept, Leading};
use leasehold_model::{Address, ClusterName, ShardCount, Ttl};
use leasehold_persistence::cluster::{Error, StateStore};
use leasehold_persistence::election::{Elections, JoinTokens, Roster};
use leasehold_rpc::security::Security;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep, timeout};

/// This manager normally renews its entry after two such pauses. If the last renewal has failed, or the tokens have
/// changed, it renews after one.
const RENEW_EVERY: Duration = Duration::from_secs(1);
/// The longest pause between two comparisons.
const PAUSE: Duration = Duration::from_millis(500);
/// How long another manager must stay listed to count as live. The entry of a killed manager expires sooner.
const PATIENCE: Duration = JoinTokens::LISTED_FOR.saturating_add(Duration::from_secs(2));
/// How many times the list of tokens may be unusable while the store is otherwise healthy. After that, the manager
/// starts without the check.
const MAX_FAILURES: u32 = 10;

/// Whether this manager may take part, or why not.
type Verdict = Arc<SetOnce<Result<(), String>>>;

/// Compares this manager's join tokens with those of the others, and keeps its own listed.
pub(super) struct TokenCheck {
    cluster: ClusterName,
    shard_count: ShardCount,
    is_enforced: bool,
    address: Address,
    security: Security,
    elections: Arc<dyn Elections>,
    roster: Arc<dyn Roster>,
    verdict: Verdict,
}

impl TokenCheck {
    pub(super) fn new(
        loaded: &Loaded<ManagerConfig>,
        security: &Security,
        address: &Address,
        elections: Arc<dyn Elections>,
        roster: Arc<dyn Roster>,
    ) -> Self {
        Self {
            cluster: loaded.config.cluster.clone(),
            shard_count: loaded.config.shard_count,
            is_enforced: loaded.config.check_join_tokens,
            address: address.clone(),
            security: security.clone(),
            elections,
            roster,
            verdict: Verdict::default(),
        }
    }

    /// Returns the election, wrapped so that it waits for the check, and a task for the caller to spawn. The task makes
    /// the check, and then keeps this manager listed until `stop`.
    pub(super) fn start(self, stop: impl Future<Output = ()>) -> (Arc<dyn Elections>, impl Future<Output = ()>) {
        let has_tokens = !self.own().fingerprints.is_empty();
        if !has_tokens || !self.is_enforced {
            self.verdict.set(Ok(())).expect("nothing has run yet");
        }

        let checked = Checked { inner: Arc::clone(&self.elections), verdict: Arc::clone(&self.verdict) };
        let run = async move {
            if !has_tokens {
                return;
            }
            tokio::select! {
                never = self.run() => match never {},
                () = stop => {}
            }
            if let Err(error) = self.roster.unlist_join_tokens().await {
                tracing::warn!(%error, "this manager's join tokens stay listed for a few seconds");
            }
        };
        (Arc::new(checked), run)
    }

    fn own(&self) -> JoinTokens {
        JoinTokens { address: self.address.clone(), fingerprints: self.security.join_token_fingerprints(&self.cluster) }
    }

    async fn run(&self) -> Infallible {
        if self.is_enforced {
            self.verdict.set(self.judge().await).expect("there is one check");
        }
        if self.verdict.wait().await.is_err() {
            return pending().await;
        }

        let mut was_listed = true;
        loop {
            let own = self.own();
            let listed = self.roster.list_join_tokens(&own).await;
            if was_listed && let Err(error) = &listed {
                tracing::warn!(%error, "this manager's join tokens are not listed for starting managers; trying again");
            }
            was_listed = listed.is_ok();

            sleep(RENEW_EVERY).await;
            if was_listed && self.own().fingerprints == own.fingerprints {
                sleep(RENEW_EVERY).await;
            }
        }
    }

    /// Decides whether this manager may join the election. It may not if a stranger stays listed for [`PATIENCE`].
    async fn judge(&self) -> Result<(), String> {
        let mut failures = 0;
        let mut first_seen = None;
        loop {
            match self.enter().await {
                Ok(None) => return Ok(()),
                Ok(Some(stranger)) => {
                    let since = first_seen.get_or_insert_with(|| {
                        tracing::warn!(manager = %stranger, "a manager with other join tokens is listed; waiting to see if it is live");
                        Instant::now()
                    });
                    if since.elapsed() >= PATIENCE {
                        return Err(self.refusal(&stranger));
                    }
                }
                // The store is down, which the election reports. After the outage, the wait for a stranger starts anew.
                Err(_) if self.elections.check(&self.cluster, self.shard_count).await.is_err() => {
                    failures = 0;
                    first_seen = None;
                }
                Err(error) if failures == MAX_FAILURES => {
                    tracing::warn!(%error, "the join tokens of other managers cannot be compared; starting without that check");
                    return Ok(());
                }
                Err(_) => failures += 1,
            }
            sleep(jittered(PAUSE, rand::random())).await;
        }
    }

    /// Lists this manager, unless there is a stranger. Returns the stranger's address if there is one.
    ///
    /// It looks for strangers again after listing this manager. So if two managers with different tokens start at the
    /// same time, at least one sees the other and removes its own entry.
    async fn enter(&self) -> Result<Option<Address>, Error> {
        let own = self.own();
        let mut stranger = self.stranger(&own).await?;
        if stranger.is_none() {
            self.roster.list_join_tokens(&own).await?;
            stranger = self.stranger(&own).await?;
        }
        if stranger.is_some() {
            self.roster.unlist_join_tokens().await?;
        }
        Ok(stranger)
    }

    async fn stranger(&self, own: &JoinTokens) -> Result<Option<Address>, Error> {
        let shares = |other: &JoinTokens| other.fingerprints.iter().any(|it| own.fingerprints.contains(it));
        Ok(self.roster.join_tokens().await?.into_iter().find(|other| !shares(other)).map(|other| other.address))
    }

    fn refusal(&self, stranger: &Address) -> String {
        format!(
            "the manager at {stranger} runs with cluster.name = {} in this store, and shares no join token with this one. \
             For a second cluster, set another cluster.name. For the same cluster, correct cluster.join_token_file. To \
             replace a leaked token, set leadership.check_join_tokens = false",
            self.cluster
        )
    }
}

/// An election that is neither joined nor observed before the verdict. So a refused manager never turns ready, never shows
/// in the other cluster's `status`, and never sends its token to that cluster's leader.
struct Checked {
    inner: Arc<dyn Elections>,
    verdict: Verdict,
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Elections for Checked {
    async fn check(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<(), Error> {
        self.inner.check(cluster, shard_count).await?;
        let undecided = |_| Error::Unavailable("the join tokens of other managers are still being compared".to_owned());
        timeout(PAUSE, self.verdict.wait()).await.map_err(undecided)?.clone().map_err(Error::Incompatible)
    }

    async fn observe(&self, known: Option<&Leading>) -> Result<Option<Leading>, Error> {
        self.verdict.wait().await.clone().map_err(Error::Incompatible)?;
        self.inner.observe(known).await
    }

    async fn join(&self, ttl: Ttl) -> Result<(CandidacyId, Ttl), Error> {
        self.inner.join(ttl).await
    }

    async fn enlist(&self, id: CandidacyId, address: &Address) -> Result<Kept<()>, Error> {
        self.inner.enlist(id, address).await
    }

    async fn keep_alive(&self, id: CandidacyId) -> Result<Kept<Ttl>, Error> {
        self.inner.keep_alive(id).await
    }

    fn store(&self, leading: &Leading) -> Arc<dyn StateStore> {
        self.inner.store(leading)
    }

    async fn leave(&self, id: CandidacyId) -> Result<(), Error> {
        self.inner.leave(id).await
    }
}
