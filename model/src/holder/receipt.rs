//! Applies the leader's sets of shards, and handles the start and end of a lease.
//!
//! A set arrives in a grant or in a push, and both take the same path. Shards that the set lacks are closed and swept.
//! Shards that it adds are opened and recovered, once the lease is live.

use super::event::{Effect, Exit, Ignored, Loss, Note, Purpose, WorkId};
use super::leaving::Manner;
use super::{Holder, Phase};
use crate::error::{CallError, Refusal};
use crate::follow::ExecutorKind;
use crate::ids::{ShardCount, ShardEpoch, ShardId};
use crate::lease::{HolderLease, holder_deadline};
use crate::message::{Push, PushAnswer};
use crate::refusal::{Credential, Mismatch};
use crate::set::ShardSet;
use crate::time::Tick;
use std::time::Duration;

/// The longest delay of a renewal that is sent to find out who leads.
const FOREIGN_PUSH_SPREAD: Duration = Duration::from_secs(1);

impl Holder {
    /// Handles a push, and returns the answer with the current claim. A push never extends the lease.
    pub(super) fn pushed(
        &mut self,
        now: Tick,
        proven: bool,
        push: &Push,
        out: &mut Vec<Effect>,
    ) -> Result<PushAnswer, Refusal> {
        let manager = push.set.manager;
        let revision = push.set.revision;
        let verdict = self.judge(proven, push);
        match verdict {
            Ok(()) => {
                out.push(Effect::Note(Note::PushApplied { revision }));
                self.apply(&push.set, out);
                self.open_waiting(out);
            }
            Err(why) => out.push(Effect::Note(Note::PushIgnored { manager, revision, why })),
        }

        match verdict {
            Err(Ignored::OtherLife) => return Err(Refusal::UnknownExecutor),
            Err(Ignored::Unproven) => return Err(Refusal::BadCredential(Credential::LeaseKey)),
            Err(Ignored::ShardCount) => {
                let refusal = self.other_count(push.set.shard_count);
                self.refuse_count(now, push.set.shard_count, out);
                return Err(refusal);
            }
            Err(Ignored::Foreign) => self.look_for_leader(now, out),
            // A library host gets pushes on a stream that carries no answers, so it sends its claim with a renewal.
            Ok(()) | Err(Ignored::Stale) if self.life.kind == ExecutorKind::Follower => self.call_at_once(now, out),
            Ok(()) | Err(Ignored::TooEarly | Ignored::Stale | Ignored::Leaving) => {}
        }
        Ok(PushAnswer { applied: verdict.is_ok(), claim: self.claim() })
    }

    /// Looks for the leader after the stream of sets has ended.
    pub(super) fn stream_ended(&mut self, now: Tick, out: &mut Vec<Effect>) {
        // The answer to a call in flight may be older than the stream's end, so it does not show who leads now.
        if self.call.is_some() {
            self.must_call_again = true;
        }
        self.look_for_leader(now, out);
    }

    /// Schedules an early renewal, because its answer shows which manager leads.
    fn look_for_leader(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let thirtieth = self.ttl.map_or(FOREIGN_PUSH_SPREAD, |ttl| ttl.as_duration() / 30);
        // A whole fleet may have lost its leader. With witnesses there is time to spread its calls.
        let spread = self.witnessed_lease().map_or(thirtieth, |lease| lease / 6);
        self.call_soon(now, spread.min(FOREIGN_PUSH_SPREAD), out);
    }

    /// Decides whether a push is applied, or why it is ignored.
    fn judge(&self, proven: bool, push: &Push) -> Result<(), Ignored> {
        if push.executor != self.life.executor || self.phase == Phase::Gone {
            return Err(Ignored::OtherLife);
        }
        if !proven {
            return Err(Ignored::Unproven);
        }
        if self.is_leaving() && !self.keeps_quotas() {
            return Err(Ignored::Leaving);
        }
        let following = self.following.ok_or(Ignored::TooEarly)?;
        if following.manager != push.set.manager {
            return Err(Ignored::Foreign);
        }
        if self.is_other_count(push.set.shard_count) {
            return Err(Ignored::ShardCount);
        }
        if push.set.revision < following.applied {
            return Err(Ignored::Stale);
        }
        Ok(())
    }

    /// Applies a set from the manager that this executor follows. Shards that the set lacks are closed and swept.
    /// Shards that it adds are opened later by [`Holder::open_waiting`], once the lease is known to be live.
    pub(super) fn apply(&mut self, set: &ShardSet, out: &mut Vec<Effect>) {
        let Some(following) = &mut self.following else { return };
        if set.revision < following.applied {
            out.push(Effect::Note(Note::SetStale { revision: set.revision, applied: following.applied }));
            return;
        }
        following.applied = set.revision;

        let shards = &set.shards;
        let lost = |shard, epoch| match shards.epoch_of(shard) {
            Some(told) if told == epoch => None,
            Some(_) => Some(Loss::EpochChanged),
            None => Some(Loss::Narrowed),
        };
        self.tell_lost(Loss::EpochChanged, |shard, epoch| lost(shard, epoch) == Some(Loss::EpochChanged), out);
        self.lose(self.settings.handoff_grace, lost, out);

        if self.is_leaving() {
            return;
        }
        self.shards.assign(shards);
        self.floors.retain(|shard, floor| shards.epoch_of(*shard).is_some_and(|epoch| epoch <= *floor));
        self.fenced.retain(|shard, held| shards.epoch_of(*shard) == Some(*held));
    }

    /// Closes the open shards for which `lost` returns a cause, and asks for their sweep. They stay claimed until the
    /// sweep is over. If `grace` is zero, shards that are being swept already lose the rest of their grace too.
    pub(super) fn lose(
        &mut self,
        grace: Duration,
        lost: impl Fn(ShardId, ShardEpoch) -> Option<Loss>,
        out: &mut Vec<Effect>,
    ) {
        let id = self.next_work_id();
        let mut swept = if grace.is_zero() { self.shards.hurry(id) } else { Vec::new() };
        let closed = self.shards.close(id, !grace.is_zero(), lost);
        swept.extend(closed.iter().map(|(shard, epoch, _)| (*shard, *epoch)));
        if swept.is_empty() {
            return;
        }

        if !self.settings.reuse_epochs {
            self.used.extend(closed.iter().map(|(shard, epoch, _)| (*shard, *epoch)));
        }

        let revision = self.applied();
        out.extend(closed.iter().map(|(shard, _, _)| Effect::CloseShard(*shard)));
        let note = |&(shard, epoch, cause)| Effect::Note(Note::ShardClosed { shard, epoch, revision, cause });
        out.extend(closed.iter().map(note));
        out.push(Effect::Sweep { id, shards: swept, grace });
    }

    /// Opens and recovers each assigned shard that is neither open nor draining.
    ///
    /// Without a live lease, the shards keep waiting. Every grant calls this again, even if its set is unchanged.
    pub(super) fn open_waiting(&mut self, out: &mut Vec<Effect>) {
        if !self.live || self.keep_only || self.phase != Phase::Active {
            return;
        }
        let is_used = |shard, epoch| self.used.get(&shard).is_some_and(|used| epoch <= *used);
        let barred = |shard, epoch| self.report.rules_out(shard, epoch) || is_used(shard, epoch);
        let shards = self.shards.open_waiting(barred);
        if shards.is_empty() {
            return;
        }

        let id = self.next_work_id();
        self.recovering.insert(id, shards.len());
        out.push(Effect::Recover { id, shards: shards.clone() });
        let revision = self.applied();
        for (shard, epoch) in shards {
            out.push(Effect::OpenShard(shard, epoch));
            out.push(Effect::Note(Note::ShardGained { shard, epoch, revision }));
        }
    }

    /// Releases `shards`, which have been swept while the rest of their sweep still runs.
    ///
    /// A leaving process gives all shards back together instead. The leader has not asked for these shards. If they
    /// were missing from the claim, the leader would conclude that its pushes do not arrive.
    pub(super) fn cleared(&mut self, now: Tick, id: WorkId, shards: &[ShardId], out: &mut Vec<Effect>) {
        if !self.is_leaving() {
            let cleared = self.shards.cleared(id, shards);
            self.let_go(now, &cleared, out);
        }
    }

    /// A sweep is over.
    pub(super) fn swept(&mut self, now: Tick, id: WorkId, out: &mut Vec<Effect>) {
        let swept = self.shards.swept(id);
        self.let_go(now, &swept, out);
    }

    /// Finishes with shards whose sweep is over. One that has been assigned again is opened at its new epoch. The
    /// others leave the claim, and the manager is told at once.
    fn let_go(&mut self, now: Tick, swept: &[(ShardId, ShardEpoch)], out: &mut Vec<Effect>) {
        out.extend(swept.iter().map(|&(shard, epoch)| Effect::Note(Note::ShardSwept { shard, epoch })));
        self.open_waiting(out);

        // A process that is about to deregister need not send its claim.
        let will_renew = self.following.is_some() && (!self.is_leaving() || self.keeps_quotas());
        if will_renew && swept.iter().any(|&(shard, epoch)| self.shards.assigned(shard) != Some(epoch)) {
            self.call_at_once(now, out);
        }
    }

    /// Handles a write under the epoch `held` that storage refused, because it has `recorded` another epoch.
    ///
    /// The recorded epoch becomes a floor, which every renewal carries until the shard is assigned at a higher one.
    pub(super) fn ask_for_higher_epoch(
        &mut self,
        now: Tick,
        shard: ShardId,
        held: ShardEpoch,
        recorded: Option<ShardEpoch>,
        out: &mut Vec<Effect>,
    ) {
        let Some(assigned) = self.shards.assigned(shard) else { return };

        // A write under an earlier epoch may have been refused only because this executor has since recorded its
        // current epoch. That case needs no floor.
        if let Some(recorded) = recorded
            && (recorded > assigned || (recorded == assigned && held == assigned))
        {
            let floor = self.floors.entry(shard).or_insert(recorded);
            *floor = recorded.max(*floor);
        }

        // Renew at once, but only once for each shard and epoch.
        if assigned == held {
            let earlier = self.fenced.insert(shard, held);
            if earlier != Some(held) {
                self.call_at_once(now, out);
            }
        }
    }

    /// Gives the lease's deadline to the fence and to the timers.
    pub(super) fn arm(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let deadline = self.lease.deadline();
        if !self.lease.is_live(now) {
            return self.notice_lapse(now, out);
        }

        out.push(Effect::ArmFence(deadline));
        out.push(Effect::Arm { purpose: Purpose::Lapse, at: deadline });
        self.arm_witnesses(out);
        if !self.live {
            self.live = true;
            out.push(Effect::Note(Note::LeaseLive { deadline }));
        }
    }

    /// Sweeps every shard if the lease has just lapsed. The fence has already stopped admitting, by its own clock.
    pub(super) fn notice_lapse(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if !self.live || self.lease.is_live(now) {
            return;
        }

        let deadline = self.lease.deadline();
        if self.is_riding_through() {
            // Witnesses are not asked after a lapse, so they cannot report that a leader is back.
            self.look_for_leader(now, out);
        }

        self.live = false;
        out.push(Effect::CloseFence);
        out.push(Effect::Note(Note::LeaseLapsed { deadline }));
        self.tell_lost(Loss::Lapsed, |_, _| true, out);
        self.lose(self.settings.handoff_grace, |_, _| Some(Loss::Lapsed), out);

        // If the process has slept, the call in flight may be so old that its grant would be expired. Replace that
        // call.
        let over = |noted| self.ttl.is_some_and(|ttl| holder_deadline(noted, ttl, self.settings.allowance) <= now);
        if self.call.is_some_and(|call| over(call.noted)) && !matches!(self.phase, Phase::Deregistering(_)) {
            self.call = None;
            out.push(Effect::CancelCall);
            self.call(now, out);
        }
    }

    /// Ends the lease now, before its deadline.
    pub(super) fn end_lease(&mut self, out: &mut Vec<Effect>) {
        self.live = false;
        self.extensions = None;
        if self.lease != HolderLease::default() {
            self.lease = HolderLease::default();
            out.push(Effect::CloseFence);
        }
    }

    pub(super) fn size_fence(&mut self, count: ShardCount, out: &mut Vec<Effect>) {
        if !self.is_fence_sized {
            self.is_fence_sized = true;
            self.shard_count = Some(count);
            out.push(Effect::SizeFence(count));
        }
    }

    pub(super) fn is_other_count(&self, count: ShardCount) -> bool {
        self.shard_count.is_some_and(|ours| ours != count)
    }

    fn other_count(&self, theirs: ShardCount) -> Refusal {
        Refusal::Mismatch {
            what: Mismatch::ShardCount,
            expected: theirs.to_string(),
            actual: self.shard_count.map_or_else(|| "none".to_owned(), |ours| ours.to_string()),
        }
    }

    /// Leaves because a set has another shard count. Such a set belongs to another cluster.
    pub(super) fn refuse_count(&mut self, now: Tick, theirs: ShardCount, out: &mut Vec<Effect>) {
        let why = format!("a set was refused: {}", CallError::from(self.other_count(theirs)));
        self.leave(now, Exit { code: 78, why }, Manner::at_once(true), out);
    }
}
