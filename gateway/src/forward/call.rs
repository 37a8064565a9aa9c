//! A forwarded request as the retry policy sees it.

use super::access_log::Visit;
use super::replay::Replay;
use super::{Forwarder, Port};
use crate::direct::hop::Destination;
use crate::direct::owners::Owners;
use crate::direct::verdict;
use crate::http::IDEMPOTENCY_KEY;
use crate::retry::{Call, Deadline, Repeat, Target};
use crate::router::Attempts;
use crate::router::policy::Outcome;
use axum::http::{Method, Response, StatusCode};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::{ExecutorId, ShardId};
use leasehold_rpc::middleware::MEMBER;
use leasehold_rpc::tunnel::Body;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

pub(super) struct Forwarded<'a> {
    forwarder: &'a Forwarder,
    port: Port,
    key: Option<&'a str>,
    request: Replay,
    visit: &'a mut Visit,
    shard: Option<ShardId>,
    /// Who was chosen last.
    owner: Option<ExecutorId>,
    /// Who has failed under it, and when.
    failed: Option<(ExecutorId, Instant)>,
    may_have_run: bool,
}

impl<'a> Forwarded<'a> {
    pub(super) fn new(
        forwarder: &'a Forwarder,
        port: Port,
        key: Option<&'a str>,
        request: Replay,
        visit: &'a mut Visit,
    ) -> Self {
        Self { forwarder, port, key, request, visit, shard: None, owner: None, failed: None, may_have_run: false }
    }

    fn owners(&self) -> Option<Owners> {
        let (routing, _) = self.forwarder.router.routing()?;
        Owners::new(routing, self.forwarder.hops.reaches_addresses() && self.port == Port::Http)
    }

    fn destination(&mut self, owners: &Owners) -> Result<Destination, CallError> {
        let tried = self.owner.take();
        // U1: only at the first attempt, since the unit may not know yet that its executor has failed.
        let is_first_without_key = self.shard.is_none() && tried.is_none();
        let own = self.forwarder.unit.as_ref().filter(|_| is_first_without_key).and_then(|unit| (unit.executor)());
        let owner = match (self.shard, &own) {
            (Some(shard), _) => owners.of(shard)?,
            (None, Some(own)) => own,
            (None, None) => owners.any(&self.forwarder.retrier.places, tried)?,
        };
        self.owner = Some(owner.executor);
        owners.destination(&self.forwarder.router, owner, self.failed)
    }

    /// Sets `sent` before anything of the request can leave.
    async fn send(&mut self, to: &Destination, sent: &mut bool) -> Result<Response<Body>, CallError> {
        // The last try must not meet a pooled connection that the service is just closing.
        let way = tokio::select! {
            biased;
            way = self.forwarder.hops.open(to, !self.may_have_run) => way?,
            () = async { Box::pin(self.rerouted()).await } => {
                return Err(CallError::Unreachable(format!("{} lost the shard before it was reached", to.owner.name)));
            }
        };
        let mut request = self.request.request();
        request.headers_mut().insert(MEMBER, to.host.member.clone());
        *sent = true;
        self.forwarder.hops.send(to, way, request).await
    }

    /// Notes what an attempt has shown of its host. `ended` is `None` if it was cut off.
    fn note(&self, to: &Destination, ended: Option<&Result<Response<Body>, CallError>>, began: Instant) {
        let calls = &to.host.calls;
        match (ended, self.shard) {
            (Some(Ok(answer)), shard) if verdict::of(answer, to, shard) == Some(verdict::Verdict::Stranger) => {
                calls.not_connected("another member answers at its address");
            }
            (Some(Ok(_)), _) => calls.answered(),
            (None, Some(shard)) => calls.timed_out(shard, began.elapsed()),
            // The leader knows of a tunnel that broke.
            _ if to.has_tunnel => {}
            (Some(Err(CallError::Unreachable(why))), _) => calls.not_connected(why),
            (Some(Err(CallError::Unknown(why))), Some(shard)) => calls.broken(shard, why),
            (Some(Err(_)) | None, _) => {}
        }
    }
}

impl Call for Forwarded<'_> {
    type Way = Destination;
    type Answer = (Response<Body>, Destination);

    /// F2: a request that kills its owner must not go on to kill them all.
    fn repeats_after_unknown(&self) -> u32 {
        let head = &self.request.head;
        u32::from(matches!(head.method, Method::GET | Method::HEAD) || head.headers.contains_key(IDEMPOTENCY_KEY))
    }

    fn locate(&mut self) -> (Target, Result<Destination, Outcome>) {
        let Some(owners) = self.owners() else {
            let why = self.forwarder.router.not_ready().unwrap_or("the gateway has no routing table yet");
            return (Target::default(), Err(Outcome::Unreachable(why.to_owned())));
        };
        self.shard = self.key.map(|key| owners.shard_of(key));
        self.visit.located(self.shard);
        let to = self.destination(&owners);
        let owner = to.as_ref().ok().map(|to| to.owner.clone());
        (Target { shard: self.shard, owner, may_burst: owners.routing.table.owners.len() == 1 }, to.map_err(Into::into))
    }

    async fn attempt(&mut self, to: Destination, deadline: &Deadline) -> Result<Self::Answer, Outcome> {
        self.visit.attempted(&to.owner);
        let (name, began, mut sent) = (&to.owner.name, Instant::now(), false);
        let ended = {
            let sending = pin!(self.send(&to, &mut sent));
            tokio::select! {
                biased;
                ended = deadline.limit(sending) => ended,
                () = to.failed() => None,
            }
        };
        self.note(&to, ended.as_ref(), began);
        let Some(response) = ended.transpose()? else {
            let why = if to.has_failed() {
                self.failed = Some((to.owner.executor, Instant::now()));
                format!("{name} lapsed or crashed before it answered")
            } else {
                format!("{name} did not answer within {:?}", deadline.within())
            };
            return Err(if sent { Outcome::Unknown(why) } else { Outcome::Unreachable(why) });
        };
        if response.status() == StatusCode::EXPECTATION_FAILED && self.request.stop_expecting() {
            return Err(Outcome::Unreachable("the service does not know `Expect: 100-continue`".to_owned()));
        }
        // Another gateway's refusal must not hide that an earlier attempt may have run.
        if self.may_have_run && Forwarder::is_own_error(&response) {
            return Err(Outcome::Unreachable(format!("the gateway of {name} answered {}", response.status())));
        }
        let Some(verdict) = verdict::of(&response, &to, self.shard) else { return Ok((response, to)) };
        // F1: this cannot be mended by sending the request again, whatever its method.
        if verdict == verdict::Verdict::RefusedAnotherShard {
            self.request.forbid_repeats();
        }
        Err(Box::pin(verdict.explain(response, &to.owner, self.shard)).await)
    }

    fn repeat(&mut self, outcome: &Outcome, attempts: &Attempts, _: Duration) -> Repeat {
        self.may_have_run = attempts.may_have_run;
        let passes = |refusal: &Refusal| {
            use Refusal::{HandoffInProgress, ShardUnassigned, ShardingNotReady};
            matches!(refusal, HandoffInProgress { .. } | ShardUnassigned { .. } | ShardingNotReady { .. })
        };
        if matches!(outcome, Outcome::Refused(refusal) if !passes(refusal)) || !self.request.rewind() {
            return Repeat::Never;
        }
        self.forwarder.router.refresh();
        Repeat::After(Duration::ZERO)
    }

    async fn rerouted(&self) {
        let mut tables = self.forwarder.router.subscribe();
        let is_news = |owners: Owners| match self.key {
            Some(key) => owners.of(owners.shard_of(key)).is_ok_and(|owner| Some(owner.executor) != self.owner),
            None => false,
        };
        while !self.owners().is_some_and(is_news) {
            tables.changed().await.expect("the sender lives as long as the router");
        }
    }
}
