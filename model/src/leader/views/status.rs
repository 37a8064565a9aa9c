//! The status of the cluster, and why a shard is as it is.

use super::{View, millis};
use crate::follow::ExecutorKind;
use crate::health::{Bar, Objection};
use crate::ids::{ExecutorId, ShardId};
use crate::message::{Condition, ShardExplanation};
use crate::state::{Executor, ShardState};
use crate::status::{ClusterStatus, ExecutorStatus, NOBODY_TAKES};
use std::fmt;
use std::time::Duration;

/// The trouble of an executor whose storage fails. The leader does not know the error, so it points to the executor's
/// log.
fn oplogs_fail(kind: ExecutorKind, name: impl fmt::Display, condition: Condition) -> String {
    let ms = condition.oplog_failing_ms;
    if kind == ExecutorKind::Follower {
        return format!("{name} cannot write: its storage has been failing for {ms} ms; see its log, or drain it");
    }
    format!(
        "{name} cannot use its oplog store or its archive: it has been failing for {ms} ms, and calls fail with it; see {name}'s log"
    )
}

/// Explains why an executor gets no grant although it renews. The leader does not remove an executor in that state.
pub(super) const UNCONFIRMED: &str = "its renewal waits until the store confirms that this manager leads";

/// How long a refused write is shown if no other write follows. The leader does not write just to test the store.
const REFUSED_SHOWN: Duration = Duration::from_secs(60);

/// Orders troubles, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Store,
    NobodyTakes,
    Reported,
    Loading,
    NotFound,
    NoTunnel,
    Silent,
    Unreachable,
    Oplogs,
    Lagging,
    Wedged,
    Superseded,
    Problem,
}

/// `status` with its executors in the order of their names.
pub(super) fn sorted(mut status: ClusterStatus) -> ClusterStatus {
    status.executors.sort_unstable_by(|a, b| (&a.name, a.superseded, a.id).cmp(&(&b.name, b.superseded, b.id)));
    status
}

impl View {
    /// A short account of the cluster.
    #[must_use]
    pub fn status(&self) -> ClusterStatus {
        sorted(self.status_by_id())
    }

    /// Like [`View::status`], but with the executors in the order of their ids. In that order, looking each of them up
    /// is several times as fast.
    pub(super) fn status_by_id(&self) -> ClusterStatus {
        let totals = self.state.totals();
        let mut executors: Vec<_> = self.state.executors().map(|(id, row)| self.executor_status(id, row)).collect();
        for (_, id) in self.preparing_shards() {
            if let Ok(at) = executors.binary_search_by_key(&id, |it| it.id) {
                executors[at].preparing += 1;
            }
        }

        let mut status = ClusterStatus {
            totals,
            unassigned_because: (totals.unassigned > 0)
                .then(|| format!("{} (shards {})", self.why_unassigned(None), self.unassigned_shards())),
            executors,
            set_aside: self.count_set_aside(),
            problems: self.problems(),
            leading_ms: millis(self.now.since(self.began)),
            ..ClusterStatus::new(self.state.cluster.clone(), self.manager, self.state.revision, self.state.shard_count)
        };
        status.troubles = self.troubles(&status);
        status
    }

    /// Adds the oplog store, the programs, placement and notes.
    pub(super) fn add_details(&self, status: &mut ClusterStatus) {
        status.oplog_store = self.state.oplog_store().cloned();
        status.notes.extend(self.guard.warning().into_iter().chain(self.cut_off_note()));
        status.notes.extend(self.reported_notes());
        self.add_programs(status);
        self.add_placement(status);
    }

    fn executor_status(&self, id: ExecutorId, row: &Executor) -> ExecutorStatus {
        let record = self.records.get(id);
        let held = self.state.held_by(id);
        let count = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
        ExecutorStatus {
            id,
            name: row.name.clone(),
            address: self.state.address_of(id, row).clone(),
            zone: row.zone.clone(),
            weight: row.weight,
            owned: count(held.owned.len()),
            releasing: count(held.releasing.len()),
            loading: count(self.placement.loading.count(id)),
            preparing: 0,
            load_per_min: self.load_of(id),
            lease_remaining_ms: self.lease_remaining_ms(id),
            draining: row.draining || record.and_then(|it| it.progress.as_ref()).is_some_and(|it| it.stopping),
            superseded: row.superseded,
            lagging_ms: record.and_then(|record| record.lagging_since).map(|since| millis(self.now.since(since))),
            condition: record.map(|record| record.condition()).unwrap_or_default(),
            registered_at_ms: row.registered_at_ms,
            kind: record.map(|record| record.kind).unwrap_or_default(),
            objection: self.objection(id, None).map(|it| it.to_string()),
        }
    }

    fn store_troubles(&self) -> Vec<(Severity, String)> {
        let store =
            self.pass_trouble.iter().map(|why| (Severity::Store, format!("the store does not take writes: {why}")));
        let mut troubles: Vec<(Severity, String)> = store.collect();
        troubles.extend(self.reconciling().map(|told| (Severity::Store, told)));
        if self.pass_trouble.is_none()
            && let Some((at, why)) = &self.refused_write
            && self.now.since(*at) < REFUSED_SHOWN
        {
            let ms = millis(self.now.since(*at));
            troubles.push((
                Severity::Store,
                format!("the store did not take a write {ms} ms ago: {why}; whoever asked for it was told"),
            ));
        }
        troubles
    }

    fn troubles(&self, status: &ClusterStatus) -> Vec<String> {
        let mut troubles = self.store_troubles();
        if status.nobody_takes() {
            troubles.push((Severity::NobodyTakes, NOBODY_TAKES.to_owned()));
        }

        let troubled = status.executors.iter().map(|it| (it, self.executor_troubles(it)));
        let mut troubled: Vec<_> = troubled.filter(|(_, told)| !told.is_empty()).collect();
        troubled.sort_by_key(|(it, _)| &it.name);
        troubles.extend(troubled.into_iter().flat_map(|(_, told)| told));

        troubles.extend(self.reported_troubles().into_iter().map(|told| (Severity::Reported, told)));
        troubles.extend(self.problem_troubles(&status.problems).into_iter().map(|told| (Severity::Problem, told)));
        troubles.sort_by_key(|(severity, _)| *severity);
        troubles.into_iter().map(|(_, told)| told).collect()
    }

    fn executor_troubles(&self, executor: &ExecutorStatus) -> Vec<(Severity, String)> {
        let ExecutorStatus { id, name, address, condition, .. } = executor;
        if executor.superseded {
            return vec![(Severity::Superseded, format!("{name} ({id}) was superseded by a newer process"))];
        }

        let mut troubles = Vec::new();
        if self.records.get(*id).is_some_and(|record| record.is_found() == Some(false)) && self.fleet().renews(*id) {
            let told = format!(
                "{name} renews its lease, but does not answer at {address}, where callers look for it: check executor.address, and what is between"
            );
            troubles.push((Severity::NotFound, told));
        }
        if self.state.lacks_tunnel(*id) {
            let told = format!(
                "{name} has no tunnel and is given no new shards: check that it reaches a gateway, or drain it"
            );
            troubles.push((Severity::NoTunnel, told));
        }
        troubles.extend(self.unreachable_trouble(executor).map(|told| (Severity::Unreachable, told)));

        troubles.extend(self.stuck_loading(*id).map(|told| (Severity::Loading, told)));
        if self.guard.is_open() {
            troubles.extend(self.lease_trouble(executor));
        }

        if condition.oplog_failing_ms > 0 {
            troubles.push((Severity::Oplogs, oplogs_fail(executor.kind, name, *condition)));
        }
        if let Some(other) = self.records.with_another_store(condition.oplog_store)
            && let Some(row) = self.state.executor(other)
            && *name < row.name
        {
            let told = format!(
                "{name} and {} keep oplogs in different stores: agents that move between them lose their state; give all executors one oplog.url",
                row.name
            );
            troubles.push((Severity::Oplogs, told));
        }

        if let Some(lag) = executor.lagging_ms.filter(|lag| *lag > millis(self.settings.lag_after())) {
            let told = format!("{name} is lagging: it has not acknowledged its newest set for {lag} ms");
            troubles.push((Severity::Lagging, told));
        }
        if condition.oldest_running_ms > millis(self.settings.wedged_after()) {
            let told =
                format!("{name} looks wedged: an invocation has been running for {} ms", condition.oldest_running_ms);
            troubles.push((Severity::Wedged, told));
        }
        troubles
    }

    fn lease_trouble(&self, executor: &ExecutorStatus) -> Option<(Severity, String)> {
        let name = &executor.name;
        let left = executor.lease_remaining_ms;
        Some(if let Some(ms) = self.fleet().deaf_for(executor.id).map(millis) {
            (Severity::Silent, format!("{name} talks but does not hear: its grants have gone unheard for {ms} ms"))
        } else if left >= millis(self.fleet().lease_length(executor.id) / 2) {
            (Severity::Silent, format!("{name} {}", self.overdue_report(executor.id)?))
        } else if self.asking.contains(&executor.id) {
            (Severity::Store, format!("{name}: {UNCONFIRMED}"))
        } else if let Some(extension) = self.extension(executor.id) {
            (Severity::Silent, format!("{name} {extension}"))
        } else if left == 0 {
            (Severity::Silent, format!("{name} is silent: its lease has lapsed; {}", self.removal()))
        } else {
            (Severity::Silent, format!("{name} is silent: its lease ends in {left} ms unless it renews"))
        })
    }

    /// Says when an executor whose lease has lapsed will be removed.
    const fn removal(&self) -> &'static str {
        match self.pass_trouble {
            Some(_) => "it is removed, and its shards go to others, once the store takes writes again",
            None => "it is about to be removed, and its shards go to others",
        }
    }

    /// Why `shard` has no owner. If `shard` is `None`, the answer is about all shards without an owner.
    pub(super) fn why_unassigned(&self, shard: Option<ShardId>) -> String {
        if let Some(why) = self.why_withheld(shard) {
            return why;
        }
        if self.state.executors().len() == 0 {
            return "no executor is registered".to_owned();
        }
        if let Some(why) = self.reconciling() {
            return why;
        }
        if let Some(until) = self.settle_until.filter(|until| self.now < *until) {
            return format!("the cluster is new and waits {} ms for more executors", millis(until.since(self.now)));
        }
        if let Some(trouble) = &self.pass_trouble {
            return format!("the store does not take the assignment: {trouble}");
        }

        // Take the kinds of objection in turn, and drop from `rest` the executors that each kind applies to. Once no
        // executor is left, report the kind that removed the last ones.
        let mut rest: Vec<_> = self.state.executors().map(|(id, _)| self.objection(id, None)).collect();
        let mut covers_the_rest = |covers: fn(&Objection) -> bool| {
            rest.retain(|objection| !objection.as_ref().is_some_and(covers));
            rest.is_empty()
        };
        if covers_the_rest(|it| matches!(it, Objection::Draining | Objection::Stopping | Objection::Superseded)) {
            return "every registered executor is draining or superseded".to_owned();
        }
        if covers_the_rest(|it| matches!(it, Objection::Unfit(_))) {
            return "every executor that could take it is unfit".to_owned();
        }
        if self.refused_by_all().into_iter().any(|refused| shard.is_none_or(|shard| shard == refused)) {
            return "every executor that could take it has refused it".to_owned();
        }
        if covers_the_rest(|it| matches!(it, Objection::NoTunnel | Objection::Gone)) {
            return "no executor that could take it has a tunnel".to_owned();
        }
        if covers_the_rest(|it| matches!(it, Objection::Silent | Objection::Lagging | Objection::Unreported)) {
            return "every executor that could take it is silent or lagging".to_owned();
        }
        if covers_the_rest(|it| it.bar() >= Bar::Gaining) {
            return format!("no executor may take it: {}", self.objections(None).join("; "));
        }
        "the next pass assigns it".to_owned()
    }

    /// One shard's row, and why it is as it is. `None` if there is no such shard.
    pub(super) fn explain(&self, shard: ShardId) -> Option<ShardExplanation> {
        let row = self.state.shard(shard)?;
        let executor = row.state.executor();
        let owner = executor.and_then(|id| self.state.owner(id));
        let record = executor.and_then(|id| self.records.get(id));
        let remaining = executor.map(|id| self.lease_remaining_ms(id));
        let name = owner.as_ref().map(|owner| owner.name.to_string()).unwrap_or_default();
        let left = remaining.unwrap_or(0);
        let asks = executor.is_some_and(|id| self.asking.contains(&id));
        let removal = if asks { UNCONFIRMED } else { self.removal() };
        let extension = executor.and_then(|id| self.extension(id)).map(|extension| format!("{name} {extension}"));

        let mut because = Vec::new();
        if let Some(why) = self.reconciling()
            && self.withheld().any(|it| it == shard)
        {
            because.push(why);
        }

        let state = match row.state {
            ShardState::Unassigned => {
                because.push(self.why_unassigned(Some(shard)));
                "unassigned"
            }
            ShardState::Owned(_) => {
                let lease = match left {
                    0 => extension.unwrap_or_else(|| format!("its lease has lapsed; {removal}")),
                    left => format!("its lease ends in {left} ms unless renewed"),
                };
                because.push(format!("{name} owns it at epoch {}; {lease}", row.epoch));
                if record.is_some_and(|record| record.lagging_since.is_some()) {
                    because.push(format!("{name} has not acknowledged its newest set yet"));
                }
                if let Some(record) = record.filter(|record| record.condition().oplog_failing_ms > 0) {
                    because.push(oplogs_fail(record.kind, &name, record.condition()));
                }
                "owned"
            }
            ShardState::Releasing { since, .. } => {
                because.push(format!("{name} was told at revision {since} to let go"));
                because.push(match left {
                    0 => extension.unwrap_or_else(|| format!("the lease of {name} has lapsed; {removal}")),
                    left => format!(
                        "it goes to its next owner when {name} proves that it let go, or in {left} ms when its lease ends"
                    ),
                });
                "releasing"
            }
        };

        because.extend(self.explain_reports(shard));
        Some(ShardExplanation {
            shard,
            epoch: row.epoch,
            state: state.to_owned(),
            owner,
            lease_remaining_ms: remaining,
            because,
        })
    }
}
