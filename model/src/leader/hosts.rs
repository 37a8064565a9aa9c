//! What the leader does with the reports of hosts (E4). They are not stored: a new leader hears them with the next renewals.

use super::fleet::Fleet;
use super::{Effect, Leader, Note};
use crate::backoff;
use crate::host_report::HostReport;
use crate::ids::{ExecutorId, ShardId};
use crate::plan::{Placement, Plan, Planner};
use crate::program::Program;
use crate::state::ClusterState;
use crate::time::Tick;
use imbl::OrdSet;
use std::collections::BTreeMap;
use std::time::Duration;

/// What the leader remembers of refusals between passes.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Refused {
    offers: BTreeMap<ShardId, Offer>,
    /// The numbers last given in [`Note::Unable`].
    noted: (usize, usize),
}

/// The backoff of a shard that every taker has refused.
#[derive(Debug, Clone, Copy, Hash)]
struct Offer {
    pause: Duration,
    /// When it is offered next; `None` while an offer is out.
    due: Option<Tick>,
}

impl Refused {
    /// When a shard that all have refused is offered next.
    pub fn next_offer(&self, shard: ShardId) -> Option<Tick> {
        self.offers.get(&shard)?.due
    }
}

impl Leader {
    pub(super) fn fleet(&self, now: Tick) -> Fleet<'_> {
        Fleet {
            now,
            settings: &self.settings,
            state: &self.state,
            records: &self.records,
            leases: self.leases.executors(),
        }
    }

    pub(super) fn hear_program(&mut self, id: ExecutorId, program: &Program) {
        if let Some(record) = self.records.get_mut(id) {
            record.program.get_or_insert_with(|| Box::new(program.clone()));
        }
    }

    /// Takes in a report, unless a newer one is known. Returns whether a pass should see it.
    pub(super) fn hear_report(&mut self, id: ExecutorId, report: HostReport, out: &mut Vec<Effect>) -> bool {
        let Some(record) = self.records.get(id) else { return false };
        let known = record.report();
        let is_news = record.is_unreported() || report.number > known.map_or(0, |known| known.number);
        if !is_news {
            return false;
        }
        let summary = |report: &HostReport| (report.unfit.clone(), report.refusals.len());
        if known.map(summary).unwrap_or_default() != summary(&report) {
            let (unfit, refusals) = summary(&report);
            out.push(Effect::Note(Note::Reported { executor: id, unfit, refusals }));
        }
        self.records.set_report(id, report);
        self.planner.touch(id);
        true
    }

    pub(super) fn set_gone(&mut self, now: Tick, gone: OrdSet<ExecutorId>, out: &mut Vec<Effect>) {
        if self.records.gone != gone {
            self.records.gone.iter().chain(&gone).for_each(|id| self.planner.touch(*id));
            self.records.gone = gone;
            self.want_pass(now, out);
        }
    }

    /// Plans for `state`, and offers again the shards that all have refused when their time has come.
    pub(super) fn place(&mut self, now: Tick, state: &ClusterState, out: &mut Vec<Effect>) -> Plan {
        let mut placement = self.with_planner(now, Some(state), Planner::plan);
        self.announce(&mut placement, out);
        let Placement { mut plan, refused, .. } = placement;
        let fleet = Fleet {
            now,
            settings: &self.settings,
            state: &self.state,
            records: &self.records,
            leases: self.leases.executors(),
        };
        self.refused.offers.retain(|shard, _| !fleet.is_accepted(*shard));
        let unfit = self.records.reports().filter(|(_, report)| report.unfit.is_some()).count();
        let unable = (unfit, fleet.refused_by_all().len());
        if std::mem::replace(&mut self.refused.noted, unable) != unable {
            out.push(Effect::Note(Note::Unable { unfit, refused: unable.1 }));
        }
        plan.grants.extend(refused.into_iter().filter(|(shard, _)| self.take_offer(now, *shard, out)));
        plan.grants.sort_unstable();
        plan
    }

    /// Whether a shard that all have refused is offered now. Pauses double, from a sixth of a lease to two leases.
    fn take_offer(&mut self, now: Tick, shard: ShardId, out: &mut Vec<Effect>) -> bool {
        let lease = self.settings.lease.as_duration();
        let offer = self.refused.offers.entry(shard).or_insert(Offer { pause: lease / 6, due: None });
        let due = *offer.due.get_or_insert(now.plus(offer.pause));
        if now < due {
            self.arm(due, out);
            return false;
        }
        *offer = Offer { pause: backoff::doubled(offer.pause, 1, lease * 2), due: None };
        true
    }
}
