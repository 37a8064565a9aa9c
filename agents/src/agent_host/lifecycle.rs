//! Deletes agents, suspends them to make room or after a time without work, archives their entries, and lists them.

use super::super::agent::{Leave, Surroundings};
use super::super::agent_archive::RETRY_AFTER;
use super::super::agent_core::Work;
use super::super::ask::Ask;
use super::super::oplog_health::StoreCall;
use super::{AgentHost, SlotState, overloaded};
use actix::{ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseActFuture, ResponseFuture, WrapFuture};
use leasehold_model::agents::{AgentStanding, DeletionAnswer, ListedAgent, ShardsPage, ShardsQuery};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::fence::Admitted;
use leasehold_model::{AgentId, Tick};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// The most agents that may be leaving memory at once. They do not count against the limit on agents, so memory can
/// hold this many more.
pub(super) const MAX_LEAVING: usize = 64;
/// The shortest and the longest interval between checks for idle agents. Within them, the interval is a quarter of
/// [`HostLimits::idle_after`].
const LOOK_AT_IDLE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// The shortest and the longest interval between checks of [`AgentHost::aging`]. Within them, the interval is a quarter
/// of the age at which entries are archived.
const LOOK_AT_AGING: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(60));

/// Entries of suspended agents, which the host archives once they are old.
#[derive(Debug, Clone)]
pub(super) struct Aging {
    since: Tick,
    pub(super) held: Admitted,
    /// The agent, or `None` for every suspended agent of the shard.
    agent: Option<AgentId>,
}

/// Deletes an agent, after the jobs that it was given before. The fence has admitted the call.
#[derive(Debug, Message)]
#[rtype(result = "Result<DeletionAnswer, CallError>")]
pub struct Delete {
    /// Which agent.
    pub agent: AgentId,
    /// The shard and the epoch under which the call was admitted.
    pub admitted: Admitted,
    /// When the caller stops waiting. The deletion does not begin after that.
    pub until: Tick,
    /// Its place in the [`super::HostQueue`].
    pub place: OwnedSemaphorePermit,
}

/// Lists the agents of some shards.
#[derive(Debug, Message)]
#[rtype(result = "Result<ShardsPage, CallError>")]
pub struct ListAgents {
    /// The shards, and the page that is asked for.
    pub query: ShardsQuery,
    /// Its place in the [`super::HostQueue`].
    pub place: OwnedSemaphorePermit,
}

impl AgentHost {
    /// Makes sure that one more agent fits, by suspending the one that has been idle longest. A recovery suspends no
    /// agent, and is refused if memory is full.
    pub(super) fn make_room(&mut self, is_recovery: bool) -> Result<(), Refusal> {
        let limit = self.parts.limits.agents;
        let used = self.slots.len().saturating_sub(self.leaving);
        if used < limit {
            return Ok(());
        }

        let full = overloaded("agents in memory".to_owned(), used, limit);
        if is_recovery || self.leaving >= MAX_LEAVING {
            return Err(full);
        }
        let Some(longest) = self.idle.first_key_value().map(|(_, agent)| agent.clone()) else { return Err(full) };
        self.parts.around.metrics.suspensions.inc();
        self.let_go(&longest);
        Ok(())
    }

    /// Lets an idle agent leave memory.
    pub(super) fn let_go(&mut self, agent: &AgentId) {
        let slot = self.slots.get_mut(agent).expect("an idle agent has a slot");
        slot.state = SlotState::Leaving;
        slot.addr.do_send(Leave);
        self.leaving += 1;
        self.update_activity(agent);
    }

    /// Suspends the agents that have been idle for `after`, and schedules the next check.
    pub(super) fn look_at_idle(&mut self, after: Duration, ctx: &mut Context<Self>) {
        let now = self.parts.around.clock.now();
        while self.leaving < MAX_LEAVING
            && let Some(longest) = self.idle.first_key_value().map(|(_, agent)| agent.clone())
            && self.slots.get(&longest).and_then(|slot| slot.idle).is_some_and(|(_, since)| now.since(since) >= after)
        {
            self.parts.around.metrics.suspensions.inc();
            self.let_go(&longest);
        }

        let (least, most) = LOOK_AT_IDLE;
        ctx.run_later((after / 4).clamp(least, most), move |host, ctx| host.look_at_idle(after, ctx));
    }

    /// Schedules the entries of `agent`, or of all suspended agents of a gained shard, for archiving once they are old.
    ///
    /// If too many wait already, an agent's entries stay in the primary layer until it is called or its shard moves.
    pub(super) fn let_age(&mut self, held: Admitted, agent: Option<AgentId>) {
        let wanted = self.parts.limits.agent.archive.is_some() && self.parts.around.archiver.is_some();
        if wanted && (agent.is_none() || self.aging.len() < self.parts.limits.agents) {
            self.aging.push_back(Aging { since: self.parts.around.clock.now(), held, agent });
        }
    }

    /// Archives the entries of one agent or shard that has been suspended for `after`, and schedules the next check.
    pub(super) fn archive_aged(&mut self, after: Duration, ctx: &mut Context<Self>) {
        let now = self.parts.around.clock.now();
        // Agents that are in memory again archive their entries themselves.
        let back = |aging: &Aging| aging.agent.as_ref().is_some_and(|agent| self.slots.contains_key(agent));
        while self.aging.front().is_some_and(back) {
            self.aging.pop_front();
        }

        let Some(aging) = self.aging.pop_front_if(|aging| now.since(aging.since) >= after) else {
            let (least, most) = LOOK_AT_AGING;
            ctx.run_later((after / 4).clamp(least, most), move |host, ctx| host.archive_aged(after, ctx));
            return;
        };

        let around = self.parts.around.clone();
        let held = aging.held;
        let agent = aging.agent.clone();
        let moving = async move { around.archive_suspended(held, agent).await };
        ctx.spawn(moving.into_actor(self).map(move |moved, host, ctx| {
            if moved {
                host.archive_aged(after, ctx);
            } else {
                host.aging.push_front(aging);
                ctx.run_later(RETRY_AFTER, move |host, ctx| host.archive_aged(after, ctx));
            }
        }));
    }

    /// Schedules a sweep of the held shards' archive. The next one is scheduled when that has ended.
    pub(super) fn sweep_archive_later(&mut self, after: Duration, ctx: &mut Context<Self>) {
        ctx.run_later(after, |host, ctx| {
            let held = host.held.iter().map(|(shard, epoch)| Admitted { shard: *shard, epoch: *epoch }).collect();
            let around = host.parts.around.clone();
            let swept = async move { around.sweep_archive(held).await };
            ctx.spawn(swept.into_actor(host).map(|(), host, ctx| {
                host.sweep_archive_later(host.parts.limits.sweep_archive_every, ctx);
            }));
        });
    }

    /// The status of `agent` for a list. `running` says whether the store has marked it as running.
    fn listed(&self, agent: AgentId, running: bool) -> ListedAgent {
        let standing = match self.slots.get(&agent) {
            Some(slot) if slot.outstanding > 0 => AgentStanding::Working,
            Some(_) => AgentStanding::Idle,
            None if running => AgentStanding::Unloaded,
            None => AgentStanding::Suspended,
        };
        ListedAgent { agent, standing }
    }
}

impl Handler<Delete> for AgentHost {
    type Result = ResponseFuture<Result<DeletionAnswer, CallError>>;

    fn handle(&mut self, Delete { agent, admitted, until, place }: Delete, ctx: &mut Self::Context) -> Self::Result {
        let (ask, pending) = Ask::new(admitted, self.job(Work::Delete, until), Some(place));
        match self.admits(admitted) {
            Ok(()) => self.ask(&agent, ask, ctx),
            Err(refusal) => ask.refuse(refusal),
        }

        let host = ctx.address();
        let executor = self.parts.name.clone();
        let metrics = self.parts.around.metrics.clone();
        Box::pin(async move {
            let answer = pending.answer(&agent, &host).await;
            metrics.count_deletion(answer.as_ref().map_or_else(CallError::reason, |_| "deleted"));
            let Admitted { shard, epoch } = admitted;
            answer.map(|_| {
                tracing::info!(%agent, shard = shard.0, epoch = epoch.get(), "agent deleted");
                DeletionAnswer { shard, epoch, executor }
            })
        })
    }
}

impl Handler<ListAgents> for AgentHost {
    type Result = ResponseActFuture<Self, Result<ShardsPage, CallError>>;

    fn handle(&mut self, ListAgents { query, place }: ListAgents, _: &mut Self::Context) -> Self::Result {
        drop(place);
        let around = self.parts.around.clone();
        let stored = async move {
            // One agent beyond the limit is read, to learn in which shard the next page begins.
            let asked = around.store.agents_of(&query.shards, query.after.as_ref(), query.limit + 1);
            let stored = Surroundings::timed(around.store_timeout, asked).await;
            if let Some(first) = query.shards.first() {
                around.note(StoreCall::Agents, *first, None, stored.as_ref().map(drop));
            }
            (stored, query)
        };

        Box::pin(stored.into_actor(self).map(|(stored, query), host, _| {
            let mut stored = stored.map_err(|error| Refusal::StoreUnavailable { why: error.to_string() })?;
            let next = stored.get(query.limit as usize).map(|(shard, ..)| *shard);
            let finished = query.shards.partition_point(|shard| next.is_none_or(|next| *shard < next));
            stored.truncate(query.limit as usize);
            let agents = stored.into_iter().map(|(shard, agent, running)| (shard, host.listed(agent, running)));
            Ok(ShardsPage { agents: agents.collect(), finished: u32::try_from(finished).unwrap_or(u32::MAX) })
        }))
    }
}
