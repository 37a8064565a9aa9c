//! What `leasehold-objects` and the holder (`shard-executor hold`) need from this crate, beyond a service's API.
//!
//! The traits are declared and documented in `leasehold_actors::extension`, so that this crate exports only what a
//! service needs.

use crate::member::Failed;
use crate::reporting::Reported;
use crate::scope::Scope;
use crate::{Handler, Lease, NotMine, Shards, lock};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use leasehold_actors::extension::{
    AnyEntry, Failure, Health, HeartbeatGate, KeyedRequest, LeaseExt, Membership, OpenProblem, Reach, Reporter,
    ShardsExt,
};
use leasehold_model::message::{Owner, RoutingTable};
use leasehold_model::problem::Problem;
use leasehold_model::timeline::Timeline;
use leasehold_model::unit::{End, MAX_KINDS};
use leasehold_model::{Address, ExecutorId, ShardId};
use prometheus_client::registry::Registry;
use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep_until;

impl<H: Handler> ShardsExt<Lease, NotMine> for Shards<H> {
    fn membership(&self) -> Box<dyn Membership<Lease, NotMine>> {
        Box::new(Untyped(Self::weak(Arc::clone(&self.host))))
    }

    fn has_leader(&self) -> bool {
        self.host.member.has_leader.load(Ordering::Relaxed)
    }

    fn proof_keys(&self) -> Option<Vec<String>> {
        self.host.member.security()?.proof_keys()
    }

    fn failed_with(&self, why: &str, failure: Option<Failure>) {
        self.set_unfit(Some(why.to_owned()), Some(Failed(failure)));
    }

    fn note_heartbeat(&self, number: u64, stall_timeout: Duration) {
        self.host.member.heartbeats.delegate(number, stall_timeout);
    }

    fn note_metrics(&self, text: String) {
        *lock(&self.host.member.delegated_metrics) = text;
    }
}

impl LeaseExt for Lease {
    fn report(&self, problem: Problem) -> impl OpenProblem + use<> {
        Reported::new(&self.0.member, problem)
    }

    fn delay_release(&self) -> impl Send + use<> {
        self.0.last_writes.token()
    }

    async fn half_the_grace(&self) {
        let grace_ends = *self.0.revoked.wait().await;
        sleep_until(grace_ends - self.0.grace / 2).await;
    }
}

/// A [`Shards`] behind the trait [`Membership`], which hides the handler's type.
struct Untyped<H: Handler>(Shards<H>);

impl<H: Handler> Membership<Lease, NotMine> for Untyped<H> {
    fn cluster(&self) -> &str {
        self.0.host.member.identity.cluster.as_str()
    }

    fn executor(&self) -> ExecutorId {
        self.0.host.member.life.read()
    }

    fn reach(&self) -> Option<Reach> {
        self.0.host.member.reach.clone()
    }

    fn shard_count(&self) -> u32 {
        self.0.shard_count()
    }

    fn shard_of(&self, key: &str) -> u32 {
        self.0.shard_of(key)
    }

    fn lease(&self, shard: u32) -> Option<Lease> {
        Some(self.0.host.assignment(ShardId(shard))?.lease.clone())
    }

    fn check(&self, shard: u32) -> Result<Lease, NotMine> {
        let Shards { host, request, .. } = &self.0;
        let reenter = || Scope::current(request)?.reenter(&host.member, ShardId(shard));
        let lease = host.enter(ShardId(shard)).or_else(reenter).map(|entry| entry.lease().clone());
        lease.ok_or_else(|| self.refusal(shard))
    }

    fn enter(&self, shard: u32) -> Result<AnyEntry, NotMine> {
        Ok(Box::new(self.0.enter_shard(shard)?))
    }

    fn enter_leaving(&self, shard: u32) -> Result<AnyEntry, NotMine> {
        let Shards { host, count, .. } = &self.0;
        let entry = host.enter(ShardId(shard)).or_else(|| host.slots.enter_leaving(ShardId(shard)));
        Ok(Box::new(entry.ok_or_else(|| NotMine::new(&host.member, ShardId(shard), *count))?))
    }

    fn note_call(&self) -> bool {
        Scope::current(&self.0.request).is_some_and(|request| request.record_call())
    }

    fn is_unrouted(&self) -> bool {
        Scope::current(&self.0.request).is_some_and(|request| request.is_unrouted())
    }

    fn keyed_request(&self) -> Option<Arc<KeyedRequest>> {
        Scope::current(&self.0.request)?.keyed.clone()
    }

    fn refusal(&self, shard: u32) -> NotMine {
        self.0.noted(NotMine::new(&self.0.host.member, ShardId(shard), self.0.count))
    }

    fn loaded(&self) -> BoxStream<'static, Lease> {
        let Shards { host, count, .. } = &self.0;

        // Subscribe before listing, so that no shard is missed. The channel needs no bound: each assignment sends only
        // one lease.
        let (observer, loaded_later) = futures::channel::mpsc::unbounded();
        lock(&host.member.observers).push(observer);

        let loaded = count.shards().filter(|shard| host.slots.is_loaded(*shard));
        let loaded_now: Vec<_> = loaded.filter_map(|shard| self.lease(shard.0)).collect();
        futures::stream::iter(loaded_now).chain(loaded_later).take_until(self.left()).boxed()
    }

    fn timeline(&self) -> watch::Receiver<Option<Timeline>> {
        self.0.host.member.timeline.subscribe()
    }

    fn name(&self) -> &str {
        self.0.host.member.identity.name.as_str()
    }

    fn routing_table(&self) -> Option<Arc<RoutingTable>> {
        Some(self.0.host.member.routing()?.table)
    }

    fn health(&self) -> Health {
        let member = &self.0.host.member;
        Health {
            valid_for: member.lease_left(),
            // `reach` is `None` only in the testkit, which always counts as having a leader.
            has_leader: self.0.has_leader() || member.reach.is_none(),
            has_failed: lock(&member.failed).is_some(),
            heartbeat: member.heartbeats.delegated(),
        }
    }

    fn awaiting_admission(&self) -> Option<Owner> {
        let member = &self.0.host.member;
        if member.awaits_admission.load(Ordering::Acquire) { Some(member.as_owner()) } else { None }
    }

    fn report_early_call(&self) {
        self.0.host.member.calls_early.set(()).ok();
    }

    fn report_failed_call(&self, address: &Address) {
        self.0.host.member.failed_calls.add(address);
    }

    fn end_by_unit(&self) -> BoxFuture<'static, End> {
        let member = Arc::clone(&self.0.host.member);
        async move { *member.end_by_unit.wait().await }.boxed()
    }

    fn note_culprit(&self, has_culprit: bool) {
        self.0.host.member.has_culprit.store(has_culprit, Ordering::Release);
    }

    fn note_strike(&self) {
        self.0.host.member.struck.set(()).ok();
    }

    fn note_blocker(&self, code: Option<String>) {
        *lock(&self.0.host.member.blocked_by) = code;
    }

    fn gate_heartbeats(&self, gate: HeartbeatGate) {
        self.0.host.member.heartbeats.add_gate(gate);
    }

    fn reporter(&self) -> Reporter {
        let member = Arc::clone(&self.0.host.member);
        Box::new(move |problem| Box::new(Reported::new(&member, problem)))
    }

    fn leaving(&self) -> BoxFuture<'static, Duration> {
        let member = Arc::clone(&self.0.host.member);
        Box::pin(async move {
            tokio::select! {
                _ = member.leaving.wait() => {}
                _ = member.left.wait() => {}
            }
            member.last_work_time
        })
    }

    fn delay_leave(&self) -> Box<dyn Send> {
        Box::new(self.0.host.member.last_work.token())
    }

    fn left(&self) -> BoxFuture<'static, ()> {
        let member = Arc::clone(&self.0.host.member);
        async move {
            member.left.wait().await;
        }
        .boxed()
    }

    fn declare_call_layer(&self) {
        self.0.host.member.has_call_layer.store(true, Ordering::Relaxed);
    }

    fn declare_partitions(&self, count: usize) {
        self.0.host.member.partitions.send_replace(u32::try_from(count).ok().and_then(NonZeroU32::new));
    }

    fn refuse_database(&self, why: Option<&str>) {
        self.0.host.member.refuse_database(why);
    }

    fn declare(&self, kind: &str) {
        self.0.host.member.kinds.send_if_modified(|kinds| {
            let is_new = kinds.len() < MAX_KINDS && !kinds.contains(kind);
            if is_new {
                kinds.insert(kind.to_owned());
            }
            is_new
        });
    }

    fn kinds(&self) -> watch::Receiver<BTreeSet<String>> {
        self.0.host.member.kinds.subscribe()
    }

    fn metrics(&self) -> MutexGuard<'_, Registry> {
        lock(&self.0.host.member.metrics)
    }

    fn boxed(&self) -> Box<dyn Membership<Lease, NotMine>> {
        Box::new(Self(self.0.clone()))
    }
}
