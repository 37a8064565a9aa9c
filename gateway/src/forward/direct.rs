//! Reaches the middleware of a key's owner from a process that is no gateway, by a gateway's routing.

use super::hop::{Destination, Hops};
use super::owners::Owners;
use super::services::Services;
use super::{Forwarder, verdict};
use crate::retry::{Deadline, Target};
use crate::router::policy::Outcome;
use crate::router::{Router, RouterSettings};
use axum::http::{Request, Response};
use leasehold_model::error::CallError;
use leasehold_model::{Address, ClusterName, ExecutorId};
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::middleware::MEMBER;
use leasehold_rpc::tunnel::Body;
use std::pin::pin;
use std::sync::Arc;
use tokio::time::Instant;

/// The routing table of one process, and its connections to owners.
pub struct Direct {
    router: Router,
    hops: Hops,
}

/// Where the attempts of one request have gone.
pub struct Course<'a> {
    direct: &'a Direct,
    key: &'a str,
    /// Whether the executor that is handing the shard over will do.
    takes_leaving: bool,
    /// Who was chosen last.
    owner: Option<ExecutorId>,
    /// Who has failed under it, and when.
    failed: Option<(ExecutorId, Instant)>,
}

/// The executor that an attempt is for.
pub struct Chosen(Destination);

impl Direct {
    /// `gateways` reaches the gateways that hold tunnels, and `services` every other executor.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    #[must_use]
    pub fn new(cluster: ClusterName, managers: Managers, gateways: Dialer, services: Dialer) -> Self {
        let no_agents = |_: &Address| Err(CallError::Unreachable("this process calls no agents".to_owned()));
        let settings = RouterSettings { cluster: Some(cluster), ..RouterSettings::default() };
        let router = Router::new(managers, Arc::new(no_agents), settings);
        Self { hops: Hops::new(router.clone(), gateways, Some(Services::new(services, false))), router }
    }

    /// Begins a request for `key`.
    #[must_use]
    pub const fn course<'a>(&'a self, key: &'a str, takes_leaving: bool) -> Course<'a> {
        Course { direct: self, key, takes_leaving, owner: None, failed: None }
    }
}

impl Course<'_> {
    fn owners(&self) -> Option<Owners> {
        Owners::new(self.direct.router.routing()?.0, true)
    }

    /// Where the next attempt goes, or why none can be made now.
    pub fn locate(&mut self) -> (Target, Result<Chosen, Outcome>) {
        let router = &self.direct.router;
        let Some(owners) = self.owners() else {
            let why = router.not_ready().unwrap_or("this process has no routing table yet");
            return (Target::default(), Err(Outcome::Unreachable(why.to_owned())));
        };
        let shard = owners.shard_of(self.key);
        let owner = owners.leaving(shard).filter(|_| self.takes_leaving).map_or_else(|| owners.of(shard), Ok);
        self.owner = owner.as_ref().ok().map(|owner| owner.executor);
        let to = owner.and_then(|owner| owners.destination(router, owner, self.failed));
        let owner = to.as_ref().ok().map(|to| to.owner.clone());
        let target = Target { shard: Some(shard), owner, may_burst: owners.routing.table.owners.len() == 1 };
        (target, to.map(Chosen).map_err(Into::into))
    }

    /// Makes one attempt, which ends by the deadline. It includes `read`, which gets any answer of the executor's own server.
    ///
    /// # Errors
    /// How it ended without an answer, or what `read` says.
    pub async fn attempt<T, F: Future<Output = Result<T, Outcome>>>(
        &mut self,
        (Chosen(to), deadline): (Chosen, &Deadline),
        mut request: Request<Body>,
        is_last_try: bool,
        read: impl FnOnce(Response<Body>) -> F,
    ) -> Result<T, Outcome> {
        let (hops, name, mut sent) = (&self.direct.hops, &to.owner.name, false);
        request.headers_mut().insert(MEMBER, to.host.member.clone());
        let exchange = async {
            // The last try must not meet a pooled connection that the executor is just closing.
            let way = tokio::select! {
                biased;
                way = hops.open(&to, !is_last_try) => way?,
                () = self.rerouted() => return Err(Outcome::Unreachable(format!("{name} lost the shard before it was reached"))),
            };
            sent = true;
            let response = hops.send(&to, way, request).await?;
            if Forwarder::is_own_error(&response) {
                return Err(Outcome::Unreachable(format!("the gateway of {name} answered {}", response.status())));
            }
            match verdict::of(&response, &to, None) {
                Some(stranger @ verdict::Verdict::Stranger) => Err(stranger.explain(response, &to.owner, None).await),
                Some(_) | None => read(response).await,
            }
        };
        let ended = {
            let exchange = pin!(exchange);
            tokio::select! {
                biased;
                ended = deadline.limit(exchange) => ended,
                () = to.failed() => None,
            }
        };
        ended.unwrap_or_else(|| {
            let why = if to.has_failed() {
                self.failed = Some((to.owner.executor, Instant::now()));
                format!("{name} lapsed or crashed before it answered")
            } else {
                format!("{name} did not answer within {:?}", deadline.within())
            };
            Err(if sent { Outcome::Unknown(why) } else { Outcome::Unreachable(why) })
        })
    }

    /// Whether the table names no executor at all.
    #[must_use]
    pub fn finds_nobody(&self) -> bool {
        self.owners().is_some_and(|owners| owners.routing.table.owners.is_empty())
    }

    /// Asks a manager for the table, and does not wait for it.
    pub fn refresh(&self) {
        self.direct.router.refresh();
    }

    /// Resolves when the table names an owner, and another than was chosen last.
    pub async fn rerouted(&self) {
        let mut tables = self.direct.router.subscribe();
        let is_news =
            |owners: Owners| owners.of(owners.shard_of(self.key)).is_ok_and(|it| Some(it.executor) != self.owner);
        while !self.owners().is_some_and(is_news) {
            tables.changed().await.expect("the sender lives as long as the router");
        }
    }
}
