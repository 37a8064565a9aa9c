//! The exchange with the host, which loads and serves the shards.
//!
//! The host reports the shards that it cannot serve and whether it is fit, and renewals pass that on to the leader. In
//! turn, the host is told when it has lost shards.

use super::Holder;
use super::event::{Effect, Loss};
use crate::host_report::{HostReport, ShardRefusal, valid_reason};
use crate::ids::{ShardEpoch, ShardId};
use crate::time::Tick;

/// Beyond this many refusals the reasons are left out, so that a renewal fits one message even if all shards are
/// refused.
const MAX_REASONS: usize = 1024;

/// What a host tells the lease holder. An event about an epoch that is not assigned any more is ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostEvent {
    /// The host serves the shard. This withdraws its refusal of an earlier offer.
    Accepted {
        /// Which shard.
        shard: ShardId,
        /// The epoch of the assignment.
        epoch: ShardEpoch,
    },
    /// The host cannot serve the shard. The shard is closed and swept.
    Refused {
        /// Which shard.
        shard: ShardId,
        /// The epoch of the assignment.
        epoch: ShardEpoch,
        /// Why, for people.
        reason: String,
    },
    /// The host has dropped the shard, although it is still assigned. It needs a higher epoch to load the shard again.
    Dropped {
        /// Which shard.
        shard: ShardId,
        /// The epoch of the assignment.
        epoch: ShardEpoch,
    },
    /// The host can serve nothing, for this reason. The leader then takes its shards back by ordinary hand-overs.
    Unfit(String),
    /// The host can serve again.
    Fit,
    /// Whether the host is running work that belongs to no shard but may use quotas. Quotas need a live lease, so an
    /// orderly stop keeps the lease until that work has ended. The host must therefore limit how long the work runs.
    NeedsQuotas(bool),
    /// Whether the host has stepped aside, so that other hosts serve its shards. It then asks no witness to extend its
    /// lease. So the lease ends and the shards move, even if the host cannot reach the leader.
    StepsAside(bool),
    /// The number of partitions in the host's database of objects.
    Partitions(std::num::NonZeroU32),
}

impl Holder {
    /// What the host cannot do. Every registration and renewal carries it.
    #[must_use]
    pub const fn report(&self) -> &HostReport {
        &self.report
    }

    /// Makes the first registration say that the host is unfit, so that it gets no shard until [`HostEvent::Fit`]. Call
    /// this before [`Event::Started`](super::Event::Started).
    pub fn begin_unfit(&mut self, reason: &str) {
        self.report.unfit = Some(valid_reason(reason));
        self.report.number += 1;
    }

    pub(super) fn on_host_event(&mut self, now: Tick, event: HostEvent, out: &mut Vec<Effect>) {
        let changed = match event {
            HostEvent::Accepted { shard, epoch } | HostEvent::Refused { shard, epoch, .. }
                if self.shards.assigned(shard) != Some(epoch) =>
            {
                false
            }
            HostEvent::Accepted { shard, epoch } => {
                self.report.refused_at(shard) != Some(epoch) && self.report.refusals.remove(&shard).is_some()
            }
            HostEvent::Refused { shard, epoch, reason } => self.refuse_shard(shard, epoch, &reason, out),
            HostEvent::Dropped { shard, epoch } => {
                return self.ask_for_higher_epoch(now, shard, epoch, Some(epoch), out);
            }
            HostEvent::Unfit(reason) => {
                let before = self.report.unfit.replace(valid_reason(&reason));
                before != self.report.unfit
            }
            HostEvent::Partitions(count) => {
                self.identity.program.partitions = Some(count);
                return;
            }
            HostEvent::StepsAside(steps_aside) => {
                self.steps_aside = steps_aside;
                return self.arm_witnesses(out);
            }
            HostEvent::NeedsQuotas(needs) => {
                self.needs_quotas = needs;
                return;
            }
            HostEvent::Fit => self.report.unfit.take().is_some(),
        };

        if changed {
            self.report.number += 1;
            self.open_waiting(out);
            self.call_at_once(now, out);
        }
    }

    /// Records the host's refusal of a shard, and closes the shard. Returns whether the refusal is new.
    fn refuse_shard(&mut self, shard: ShardId, epoch: ShardEpoch, reason: &str, out: &mut Vec<Effect>) -> bool {
        let refusals = &mut self.report.refusals;
        let reason = match refusals.get(&shard) {
            Some(earlier) if earlier.epoch == epoch => return false,
            _ if refusals.len() < MAX_REASONS => valid_reason(reason),
            Some(earlier) => earlier.reason.clone(),
            None => "see its log".to_owned(),
        };
        refusals.insert(shard, ShardRefusal { epoch, reason });
        self.lose(self.settings.handoff_grace, |open, _| (open == shard).then_some(Loss::Refused), out);
        true
    }

    /// Asks for a higher epoch for each shard that is assigned at an epoch which this executor has already used.
    ///
    /// A write of the earlier assignment may still be in the network, and storage could not tell it from a write of the
    /// new one. So the shard stays closed, and the used epoch is reported as a floor.
    pub(super) fn ask_for_unused_epochs(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.used.is_empty() {
            return;
        }

        let mut raised = false;
        for (shard, epoch) in self.shards.closed() {
            let Some(&used) = self.used.get(&shard).filter(|used| epoch <= **used) else { continue };
            // Do not ask if the host is unfit or has refused this epoch. A higher epoch would only offer it the same
            // shard again.
            if !self.report.rules_out(shard, epoch) && self.floors.get(&shard).is_none_or(|floor| *floor < used) {
                self.floors.insert(shard, used);
                raised = true;
            }
        }

        if raised {
            self.call_at_once(now, out);
        }
    }

    /// Tells the host that it has lost the shards that `which` selects, including any that it is handing over.
    pub(super) fn tell_lost(&self, why: Loss, which: impl Fn(ShardId, ShardEpoch) -> bool, out: &mut Vec<Effect>) {
        let shards: Vec<_> = self.shards.at_host().filter(|(shard, epoch)| which(*shard, *epoch)).collect();
        if !shards.is_empty() {
            out.push(Effect::Lost { shards, why });
        }
    }
}
