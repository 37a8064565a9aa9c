//! What the leader does with the reports of hosts (E4), and how it shows them (E9). Reports are not stored: a new leader
//! hears them with the next renewals.

use super::{Effect, Leader, Note};
use crate::host_report::{HostReport, ShardRefusal};
use crate::ids::{ExecutorId, ExecutorName, ShardId};
use crate::plan::refusals::{Placement, place};
use crate::plan::{self, Limits, Plan};
use crate::state::{ClusterState, ShardState};
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many shards, ranges of shards or reasons `status` lists in one place.
const LISTED: usize = 8;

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

impl Leader {
    /// Takes in a report, unless a newer one is known. Returns whether a pass should see it.
    pub(super) fn hear_report(&mut self, id: ExecutorId, report: HostReport, out: &mut Vec<Effect>) -> bool {
        let Some(record) = self.standings.get_mut(&id) else { return false };
        let is_news = match &record.report {
            Some(known) => report.number > known.number,
            None => id.is_follower() || report.number > 0,
        };
        if !is_news {
            return false;
        }
        let summary = |report: &HostReport| (report.unfit.clone(), report.refusals.len());
        if record.report.as_deref().map(summary).unwrap_or_default() != summary(&report) {
            let (unfit, refusals) = summary(&report);
            out.push(Effect::Note(Note::Reported { executor: id, unfit, refusals }));
        }
        record.report = Some(Box::new(report));
        true
    }

    /// The reports that restrict placement.
    pub(super) fn reports(&self) -> impl Iterator<Item = (ExecutorId, &HostReport)> {
        let known = self.standings.iter().filter_map(|(id, record)| Some((*id, record.report.as_deref()?)));
        known.filter(|(_, report)| !report.is_clear())
    }

    pub(super) fn on_gone(&mut self, now: Tick, gone: BTreeSet<ExecutorId>, out: &mut Vec<Effect>) {
        if self.gone != gone {
            self.gone = gone;
            self.want_pass(now, out);
        }
    }

    /// Plans for `state`: by quotas if every host is known to take any shard, else by what the hosts have reported.
    pub(super) fn place(&mut self, now: Tick, state: &ClusterState, mut limits: Limits, out: &mut Vec<Effect>) -> Plan {
        self.note_unable(out);
        self.gone.retain(|id| state.lacks_tunnel(*id));
        let mut reports: BTreeMap<_, _> = self.reports().collect();
        let unreported = self.standings.iter().filter(|(id, record)| id.is_follower() && record.report.is_none());
        let unreported: Vec<_> = unreported.map(|(id, _)| *id).collect();
        if reports.is_empty() && unreported.is_empty() && self.gone.is_empty() {
            self.refused.offers.clear();
            return plan::plan(state, &limits);
        }
        limits.keep_only.extend(unreported);
        // An executor that is gone counts as unfit while another can take its shards.
        let unfit = HostReport { unfit: Some("it has no tunnel".to_owned()), ..HostReport::default() };
        if state
            .executors()
            .any(|(id, row)| row.takes_shards() && !limits.keep_only.contains(&id) && !self.is_unfit(id))
        {
            reports.extend(self.gone.iter().map(|id| (*id, &unfit)));
        }
        let Placement { mut plan, refused } = place(state, &limits, &reports);
        let mut offers = std::mem::take(&mut self.refused.offers);
        offers.retain(|shard, _| !self.is_accepted(*shard));
        self.refused.offers = offers;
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
        *offer = Offer { pause: (offer.pause * 2).min(lease * 2), due: None };
        true
    }

    fn note_unable(&mut self, out: &mut Vec<Effect>) {
        let unfit = self.reports().filter(|(_, report)| report.unfit.is_some()).count();
        let refused = self.refused_by_all().len();
        if std::mem::replace(&mut self.refused.noted, (unfit, refused)) != (unfit, refused) {
            out.push(Effect::Note(Note::Unable { unfit, refused }));
        }
    }

    fn report_of(&self, id: ExecutorId) -> Option<&HostReport> {
        self.standings.get(&id)?.report.as_deref()
    }

    fn has_refused(&self, id: ExecutorId, shard: ShardId) -> bool {
        self.report_of(id).is_some_and(|report| report.refusals.contains_key(&shard))
    }

    pub(super) fn is_unfit(&self, id: ExecutorId) -> bool {
        self.report_of(id).is_some_and(|report| report.unfit.is_some())
    }

    /// Whether `shard` has an owner that has not refused it.
    fn is_accepted(&self, shard: ShardId) -> bool {
        self.state.shard(shard).and_then(|row| row.state.owner()).is_some_and(|owner| !self.has_refused(owner, shard))
    }

    /// The shards that nobody serves because every taker has refused them, also while one of them tries again.
    pub(super) fn refused_by_all(&self) -> Vec<ShardId> {
        let may_gain = |id| self.standings.get(&id).is_some_and(|record| !record.kept_only) && !self.is_unfit(id);
        let takers = || self.state.executors().filter(|(id, row)| row.takes_shards() && may_gain(*id));
        let first = takers().next().and_then(|(id, _)| self.report_of(id));
        let shards = first.into_iter().flat_map(|report| report.refusals.keys().copied());
        let unserved = shards.filter(|shard| self.state.shard(*shard).is_some() && !self.is_accepted(*shard));
        unserved.filter(|shard| takers().all(|(id, _)| self.has_refused(id, *shard))).collect()
    }

    fn named_reports(&self) -> Vec<(&ExecutorName, &HostReport)> {
        let named = self.reports().filter_map(|(id, report)| Some((&self.state.executor(id)?.name, report)));
        let mut named: Vec<_> = named.collect();
        named.sort_by_key(|(name, _)| *name);
        named
    }

    fn refusals_of(&self, shard: ShardId) -> impl Iterator<Item = (&ExecutorName, &ShardRefusal)> {
        self.named_reports().into_iter().filter_map(move |(name, report)| Some((name, report.refusals.get(&shard)?)))
    }

    fn unfit_hosts(&self) -> impl Iterator<Item = String> {
        self.named_reports().into_iter().filter_map(|(name, report)| {
            Some(format!("{name} is unfit: {}; it is given no shards until it is fit again", report.unfit.as_ref()?))
        })
    }

    /// For `status`: the shards that all have refused, then the unfit hosts.
    pub(super) fn reported_troubles(&self) -> Vec<String> {
        let refused = self.refused_by_all();
        let (listed, more) = refused.split_at(refused.len().min(LISTED));
        let sentence = |shard: &ShardId| {
            let reasons = self.refusals_of(*shard).map(|(name, refusal)| format!("{name}: {}", refusal.reason));
            format!("shard {shard} is refused by every executor that could take it: {}", list(reasons, "; "))
        };
        let mut troubles: Vec<String> = listed.iter().map(sentence).collect();
        if !more.is_empty() {
            let shards = ranges(more.iter().copied());
            troubles.push(format!("shards {shards} are refused too: `shard-manager explain SHARD` gives the reasons"));
        }
        troubles.extend(self.unfit_hosts());
        troubles
    }

    /// For `explain`: every refusal of `shard`. If nobody serves it, also who is unfit and when it is offered next.
    pub(super) fn explain_reports(&self, now: Tick, shard: ShardId) -> Vec<String> {
        let sentence = |(name, ShardRefusal { epoch, reason }): (&ExecutorName, &ShardRefusal)| {
            format!("{name} refused it at epoch {epoch}: {reason}")
        };
        let mut because: Vec<String> = self.refusals_of(shard).map(sentence).collect();
        if !self.is_accepted(shard) {
            because.extend(self.unfit_hosts());
            let due = self.refused.offers.get(&shard).and_then(|offer| offer.due).filter(|due| now < *due);
            because.extend(due.map(|due| format!("it is offered again in {} ms", due.since(now).as_millis())));
        }
        because
    }

    /// The shards without an owner, as `0-5, 9`.
    pub(super) fn unassigned_shards(&self) -> String {
        ranges(self.state.shards().filter(|(_, row)| row.state == ShardState::Unassigned).map(|(shard, _)| shard))
    }
}

fn ranges(ascending: impl Iterator<Item = ShardId>) -> String {
    let shards: Vec<ShardId> = ascending.collect();
    let range = |run: &[ShardId]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    list(shards.chunk_by(|one, next| one.0 + 1 == next.0).map(range), ", ")
}

/// The first [`LISTED`] of `items`.
pub(super) fn list(mut items: impl Iterator<Item = String>, separator: &str) -> String {
    let mut listed: Vec<String> = items.by_ref().take(LISTED).collect();
    listed.extend(items.next().map(|_| "and more".to_owned()));
    listed.join(separator)
}
