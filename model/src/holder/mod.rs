//! The executor's side of the lease protocol: registering, renewing, receiving sets of shards, and leaving.
//!
//! An executor may serve a shard only while the leader assigns it and the lease is live. [`Holder`], the lease holder,
//! is the state machine that ensures this. [`Holder::step`] takes an event and the present instant, and returns effects
//! for the shell to perform. The holder counts a lease from the step that asked for it, which is before the request is
//! sent. So the lease never ends later here than at the leader.
//!
//! - The *host* is the part of the executor that loads and serves shards. The *fence* admits its work.
//! - A shard is *open* while the fence admits work for it, and *closed* otherwise.
//! - To *recover* a shard is to load it. To *sweep* a shard is to stop its work and unload it.
//! - A *floor* is an epoch that the leader must exceed when it assigns the shard again.
//!
//! ```text
//! New ─Started─▶ Active ⇄ (registration gone: asks for a new life) Unborn
//!                  │ Shutdown, after its drain; or a refusal that is final
//!                  ▼
//!               Leaving ─all swept─▶ Deregistering ─▶ Gone
//! ```

mod calls;
mod event;
mod host;
mod leaving;
mod receipt;
mod shards;
mod stopping;
mod witnesses;

pub use event::{
    Attempt, Effect, Event, Exit, Identity, Ignored, Life, Loss, Note, Purpose, Request, Token, WitnessCall, WorkId,
};
pub use host::HostEvent;
pub use leaving::{DEREGISTER_LIMIT, SWEEP_SLACK};

use crate::fence::Fence;
use crate::host_report::HostReport;
use crate::ids::{ExecutorId, GrantSeq, ManagerId, Revision, ShardCount, ShardEpoch, ShardId};
use crate::lease::{Allowance, HolderLease, Jitter};
use crate::message::{Condition, Inspection};
use crate::progress::Advice;
use crate::set::Claim;
use crate::time::{Tick, Ttl};
use shards::Shards;
use std::collections::BTreeMap;
use std::time::Duration;

/// What an executor is configured with.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Settings {
    /// How long running invocations may take when a shard is given up. Zero stops them at once.
    pub handoff_grace: Duration,
    /// How long a process that is asked to stop keeps serving while the leader drains it. With zero, it leaves at once.
    pub stop_drain: Duration,
    /// The shortest timeout of a call to a manager.
    pub call_deadline_floor: Duration,
    /// How long a first registration is tried before the process gives up.
    pub registration_patience: Duration,
    /// How much the rates of two clocks may differ.
    pub allowance: Allowance,
    /// Whether a shard that was closed may be opened again under the same epoch. That is safe only if storage checks
    /// more than the epoch, as it does for agents. Otherwise the executor asks for a higher epoch first.
    pub reuse_epochs: bool,
    /// The managers' addresses, as text for error messages.
    pub managers: String,
}

/// The manager whose sets this executor applies: the one that granted last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Following {
    manager: ManagerId,
    /// The revision of the last set applied from that manager.
    applied: Revision,
    /// The highest number of a grant received from that manager.
    heard: GrantSeq,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Phase {
    /// Before [`Event::Started`].
    New,
    /// Registering or renewing.
    Active,
    /// The registration is gone, and the shell has been asked for a new life.
    Unborn,
    /// Waiting for sweeps.
    Leaving(leaving::Leaving),
    /// Everything is swept, and is being given back.
    Deregistering(Exit),
    /// [`Effect::Exit`] has been emitted.
    Gone,
}

/// The executor's side of the lease protocol.
#[derive(Debug, Clone, Hash)]
pub struct Holder {
    settings: Settings,
    identity: Identity,
    life: Life,
    /// The life whose registration was lost last.
    previous_life: Option<ExecutorId>,
    phase: Phase,
    random: Random,
    /// The count that was configured or first received. It never changes once it is known.
    shard_count: Option<ShardCount>,
    /// Whether the fence has been told the shard count.
    is_fence_sized: bool,
    /// `None` until this life's registration is answered.
    following: Option<Following>,
    lease: HolderLease,
    /// The length of the last grant that the lease accepted.
    ttl: Option<Ttl>,
    /// `None` if the last grant named no witnesses.
    extensions: Option<witnesses::Extensions>,
    /// The PostgreSQL timeline of the last grant that named one. It is kept when the executor registers anew.
    timeline: Option<crate::timeline::Timeline>,
    /// Whether the last grant forbade opening shards.
    keep_only: bool,
    /// Whether the lease was live when it was last looked at.
    live: bool,
    shards: Shards,
    /// The epochs that the leader is asked to exceed, because storage has recorded them or the host has used them.
    floors: BTreeMap<ShardId, ShardEpoch>,
    /// For each shard, the last epoch at which a fenced write caused an immediate renewal. Only the first fenced write
    /// of an epoch does so, or else repeated refusals would cause a busy loop.
    fenced: BTreeMap<ShardId, ShardEpoch>,
    /// The highest epoch at which each shard was closed, in any life. Empty with [`Settings::reuse_epochs`].
    used: BTreeMap<ShardId, ShardEpoch>,
    /// What the host cannot serve.
    report: HostReport,
    /// The leader's advice about moves, from the newest grant. `None` if that grant had none.
    advice: Option<Advice>,
    /// `Some` once a stop has begun with a drain.
    stopping: Option<stopping::Stopping>,
    /// See [`HostEvent::NeedsQuotas`].
    needs_quotas: bool,
    /// See [`HostEvent::StepsAside`].
    steps_aside: bool,
    /// The call in flight: at most one.
    call: Option<Attempt>,
    /// How many calls have been started.
    attempts: u64,
    /// Failed attempts in a row.
    failures: u32,
    last_failure: Option<String>,
    /// Something happened while a call was in flight that the manager should hear of at once.
    must_call_again: bool,
    next_call: Option<Tick>,
    /// Whether the next call, or the one in flight, is a renewal at its usual time.
    is_on_schedule: bool,
    /// Whether this life ever asked to be registered.
    has_asked_to_register: bool,
    /// Whether this process has ever received a grant. After that, `registration_patience` no longer applies.
    ever_granted: bool,
    /// When the process gives up, unless it has received a grant.
    patience_until: Tick,
    /// Whether an overloaded manager has refused a registration since the last grant.
    was_shed: bool,
    /// When a leaving process stops waiting.
    leave_until: Tick,
    /// The number of shards in each recovery that is running.
    recovering: BTreeMap<WorkId, usize>,
    /// The last [`WorkId`] that was given out.
    last_work_id: u64,
}

impl Holder {
    /// An executor without a lease or shards. It does nothing before [`Event::Started`].
    #[must_use]
    pub fn new(settings: Settings, identity: Identity, life: Life) -> Self {
        Self {
            shard_count: identity.shard_count,
            settings,
            identity,
            life,
            previous_life: None,
            phase: Phase::New,
            random: Random(0),
            is_fence_sized: false,
            following: None,
            lease: HolderLease::default(),
            ttl: None,
            extensions: None,
            timeline: None,
            keep_only: false,
            live: false,
            shards: Shards::default(),
            floors: BTreeMap::new(),
            fenced: BTreeMap::new(),
            used: BTreeMap::new(),
            report: HostReport::default(),
            advice: None,
            stopping: None,
            needs_quotas: false,
            steps_aside: false,
            call: None,
            attempts: 0,
            failures: 0,
            last_failure: None,
            must_call_again: false,
            next_call: None,
            is_on_schedule: false,
            has_asked_to_register: false,
            ever_granted: false,
            patience_until: Tick::NEVER,
            was_shed: false,
            leave_until: Tick::NEVER,
            recovering: BTreeMap::new(),
            last_work_id: 0,
        }
    }

    /// Handles an event that happened at `now`, and appends the effects to `out` in the order in which to perform them.
    ///
    /// # Panics
    /// If an invariant is broken. That is a bug, and stopping is safer than going on.
    pub fn step(&mut self, now: Tick, event: Event, out: &mut Vec<Effect>) {
        self.notice_lapse(now, out);

        match event {
            Event::Started { seed } => self.start(now, seed, out),
            Event::Timer(purpose) => self.timer(now, purpose, out),
            Event::Answered { attempt, result } => self.answered(now, attempt, result, out),
            Event::Witnessed(call, answer) => self.witnessed(now, call, answer, out),
            Event::Deregistered { attempt, result } => self.deregistered(now, attempt, result, out),
            Event::Pushed { token, proven, push } => {
                let answer = self.pushed(now, proven, &push, out);
                out.push(Effect::AnswerPush { token, answer });
            }
            Event::Cleared { id, shards } => self.cleared(now, id, &shards, out),
            Event::Swept(id) => self.swept(now, id, out),
            Event::Recovered(id) => {
                if let Some(shards) = self.recovering.remove(&id) {
                    out.push(Effect::Note(Note::RecoveryDone { shards }));
                }
            }
            Event::Fenced { shard, held, recorded } => {
                out.push(Effect::Note(Note::WriteFenced { shard, held, recorded }));
                self.ask_for_higher_epoch(now, shard, held, recorded, out);
            }
            Event::Host(event) => self.on_host_event(now, event, out),
            Event::StreamEnded => self.stream_ended(now, out),
            Event::RenewNow => self.call_at_once(now, out),
            Event::NewIdentity(life) => self.begin_life(now, life, out),
            Event::HostGone => self.host_gone(out),
            Event::Shutdown => self.shutdown(now, out),
        }

        self.end_drain_if_over(now, out);
        self.finish(now, out);
        self.ask_for_unused_epochs(now, out);
        self.shards.check();
    }

    fn start(&mut self, now: Tick, seed: u64, out: &mut Vec<Effect>) {
        if self.phase != Phase::New {
            return;
        }

        self.phase = Phase::Active;
        self.random = Random(seed);
        self.patience_until = now.plus(self.settings.registration_patience);
        out.push(Effect::Arm { purpose: Purpose::Patience, at: self.patience_until });
        self.call(now, out);
    }

    fn timer(&mut self, now: Tick, purpose: Purpose, out: &mut Vec<Effect>) {
        match purpose {
            Purpose::Call if self.next_call.is_none_or(|at| now < at) => {}
            Purpose::Call if matches!(self.phase, Phase::Deregistering(_)) => self.deregister(now, out),
            Purpose::Call => self.call(now, out),
            // `step` has already checked for a lapse.
            Purpose::Lapse => {}
            Purpose::Patience => self.lose_patience(now, out),
            Purpose::Witnesses => self.ask_witnesses(now, out),
            Purpose::Leave => self.stop_waiting(now, out),
        }
    }

    /// What this executor holds, as it tells managers. `None` before the first grant of this life.
    #[must_use]
    pub fn claim(&self) -> Option<Claim> {
        let Following { manager, applied, .. } = self.following?;
        Some(Claim { manager, applied, shards: self.shards.claimed() })
    }

    /// Revision of the last set applied; 0 before the first grant of this life.
    #[must_use]
    pub fn applied(&self) -> Revision {
        self.following.map_or(Revision(0), |following| following.applied)
    }

    /// This executor's answer to an inspection. The shards and the deadline come from `fence`, because the fence
    /// decides what callers get.
    #[must_use]
    pub fn inspection(&self, now: Tick, fence: &Fence, condition: Condition) -> Inspection {
        let left = fence.deadline().since(now).as_millis();
        Inspection {
            executor: self.life.executor,
            name: self.identity.name.clone(),
            manager: self.following.map(|following| following.manager),
            applied: self.applied(),
            lease_remaining_ms: u64::try_from(left).unwrap_or(u64::MAX),
            held: fence.held(),
            draining: self.shards.draining(),
            condition,
        }
    }

    /// What the leader said about moves with its newest grant.
    #[must_use]
    pub const fn advice(&self) -> Option<&Advice> {
        self.advice.as_ref()
    }

    /// The settings that it was created with.
    #[must_use]
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The current life.
    #[must_use]
    pub const fn life(&self) -> &Life {
        &self.life
    }

    /// When the lease ends; [`Tick::ZERO`] without one.
    #[must_use]
    pub const fn deadline(&self) -> Tick {
        self.lease.deadline()
    }

    /// Whether the executor has begun to leave, or has exited. This is still `false` during the drain before a stop.
    #[must_use]
    pub const fn is_leaving(&self) -> bool {
        match self.phase {
            Phase::New | Phase::Active | Phase::Unborn => false,
            Phase::Leaving(_) | Phase::Deregistering(_) | Phase::Gone => true,
        }
    }

    fn next_work_id(&mut self) -> WorkId {
        self.last_work_id += 1;
        WorkId(self.last_work_id)
    }
}

/// A small generator of jitter (splitmix64), so that one seed explains a whole run.
#[derive(Debug, Clone, Hash)]
struct Random(u64);

impl Random {
    fn jitter(&mut self) -> Jitter {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        // The last step, `mixed ^= mixed >> 31`, leaves the bits taken here as they are.
        Jitter::new(u16::try_from(mixed >> 48).expect("16 bits are left"))
    }
}

#[cfg(test)]
mod tests {
    use super::{Jitter, Random};

    /// Jitter comes from a seed alone, so a run that is repeated on another build must draw the same. The vector is the published
    /// one of splitmix64 for the seed 1234567, of which a jitter is the upper 16 bits.
    #[test]
    fn one_seed_draws_the_same_jitter_on_every_build() {
        let published: [u64; 5] = [
            6_457_827_717_110_365_317,
            3_203_168_211_198_807_973,
            9_817_491_932_198_370_423,
            4_593_380_528_125_082_431,
            16_408_922_859_458_223_821,
        ];
        let mut random = Random(1_234_567);
        for number in published {
            assert_eq!(random.jitter(), Jitter::new(u16::try_from(number >> 48).unwrap()));
        }
    }
}
