//! Connects the planner, which decides where shards go, with executors and operators.
//!
//! An executor tells the leader two things about moves. Its *report* says whether it is unfit and which shards it
//! refuses. Its *progress* says what it is loading or preparing, and whether it is stopping. This module passes both to
//! the planner, sends the planner's *advice* back, and takes the operator's requests to move or pin shards.

use super::fleet::Fleet;
use super::{Effect, Leader, Note, Purpose, RequestId};
use crate::command::Command;
use crate::error::Refusal;
use crate::health::{Bar, Objection};
use crate::history::Lapse;
use crate::host_report::HostReport;
use crate::ids::{ExecutorId, InvalidValue, Revision};
use crate::message::Push;
use crate::plan::{Input, Placement, Plan, Planner};
use crate::program::Program;
use crate::progress::{Advice, Progress};
use crate::protocol::Ending;
use crate::set::Claim;
use crate::state::ClusterState;
use crate::steering::{Request, Steer};
use crate::time::Tick;
use imbl::OrdSet;

/// The totals that were last sent to the metrics. A [`Note`] is sent only when they change.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Noted {
    moving: (usize, usize),
    unable: (usize, usize),
    set_aside: (usize, usize),
    /// When the executors' problems were last sent to the metrics. `None` if there were no problems.
    pub problems_at: Option<Tick>,
    /// What the log has last said of stored kinds that no executor declares.
    pub undeclared_kinds: Vec<String>,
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
            record.program.get_or_insert_with(|| Box::new(Program { partitions: None, ..program.clone() }));
            self.planner.hear_partitions(program.partitions);
        }
    }

    /// Records a report, unless it is not newer than the known one. Returns whether a pass should see it.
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

    /// Replaces the set of executors that have had no tunnel for the reconnect grace.
    pub(super) fn set_gone(&mut self, now: Tick, gone: OrdSet<ExecutorId>, out: &mut Vec<Effect>) {
        if self.records.gone != gone {
            for id in self.records.gone.iter().chain(&gone) {
                self.planner.touch(*id);
            }
            self.records.gone = gone;
            self.want_pass(now, out);
        }
    }

    /// `now` in Unix milliseconds.
    pub(super) fn unix_ms(&self, now: Tick) -> i64 {
        self.gateways.calendar.map_or(0, |calendar| calendar.unix_ms(now))
    }

    /// Calls `work` with the planner and its input at `now`. The input has `state`, or the committed state if that is
    /// `None`.
    pub(super) fn with_planner<T>(
        &mut self,
        now: Tick,
        state: Option<&ClusterState>,
        work: impl FnOnce(&mut Planner, &Input<'_>) -> T,
    ) -> T {
        let now_ms = self.unix_ms(now);
        let fleet = Fleet {
            now,
            settings: &self.settings,
            state: &self.state,
            records: &self.records,
            leases: self.leases.executors(),
        };
        work(&mut self.planner, &Input { state: state.unwrap_or(&self.state), hosts: &fleet, now, now_ms })
    }

    /// Records the progress in a registration or a renewal, unless it is not newer than the known one. Returns whether
    /// a pass should see it.
    pub(super) fn hear_progress(
        &mut self,
        now: Tick,
        id: ExecutorId,
        claim: Option<&Claim>,
        progress: Option<Progress>,
        out: &mut Vec<Effect>,
    ) -> bool {
        let Some(progress) = progress else { return false };
        let record = self.records.get(id);
        let known = record.and_then(|it| it.progress.as_deref());
        if known.is_some() && record.is_some_and(|it| it.progress_number >= progress.number) {
            return false;
        }

        let is_first = known.is_none();
        let differs = known.is_none_or(|it| {
            it.stopping != progress.stopping || it.failed != progress.failed || it.preparations != progress.preparations
        });
        // After a change of leader, the progress of every executor is new. If it shows no moves, it needs no pass.
        let needs_plan = differs && !(is_first && progress.is_at_rest());

        let awaited = self.with_planner(now, None, |planner, input| planner.hear_life(input, id, &progress));
        let served = match claim {
            Some(claim) => self.hear_served(now, id, claim, Some(&progress), out),
            None => false,
        };
        self.records.set_progress(id, progress);

        if is_first && let Some(progress) = self.records.get(id).and_then(|record| record.progress.clone()) {
            self.with_planner(now, None, |planner, input| planner.meet(input, id, &progress));
        }
        if differs {
            self.planner.touch(id);
        }
        self.arm_planner(out);
        awaited || served || needs_plan
    }

    /// Records whether `id`, which deregisters, has stopped or crashed. A crash counts against the shards that it was
    /// loading.
    pub(super) fn hear_ending(&mut self, now: Tick, id: ExecutorId, ending: &Ending) {
        let Some(record) = self.records.get_mut(id) else { return };
        record.stopped = Some(*ending == Ending::Stop);
        if let Ending::Crash { interrupted } = ending {
            let interrupted = interrupted.clone().unwrap_or_else(|| self.planner.harmed_by_crash(id));
            self.with_planner(now, None, |planner, input| {
                planner.crashed(input, id, Some(&interrupted), "its process ended")
            });
        }
    }

    /// Records which shards `id` serves. Returns whether any has come into service.
    pub(super) fn hear_served(
        &mut self,
        now: Tick,
        id: ExecutorId,
        claim: &Claim,
        progress: Option<&Progress>,
        out: &mut Vec<Effect>,
    ) -> bool {
        // The revisions of another manager say nothing about this one's grants.
        let applied = if claim.manager == self.manager { claim.applied } else { Revision(0) };
        let claim = Claim { applied, ..claim.clone() };
        let served = self.with_planner(now, None, |planner, input| planner.hear_claim(input, id, &claim, progress));
        self.note_moving(out);
        if served.is_empty() {
            return false;
        }
        out.push(self.served_effect(id, applied));

        // For the history: the shards that are back in service after a lapse of the lease.
        let lapsed = || served.iter().filter(|(_, arrival)| arrival.lapsed);
        if let Some(since) = lapsed().map(|(_, arrival)| arrival.since).min() {
            let shards = lapsed().map(|(shard, _)| *shard).collect();
            self.pass.lapses.push(Lapse { executor: id, shards, since, until: now });
        }
        true
    }

    pub(super) fn served_effect(&self, executor: ExecutorId, applied: Revision) -> Effect {
        let loading = self.planner.loading().at(executor).map(|(shard, _)| shard).collect();
        Effect::Served { executor, applied, loading }
    }

    /// The planner's advice for `id`. `None` until it has sent its progress to this leader.
    pub(super) fn advice_for(&self, id: ExecutorId) -> Option<Advice> {
        self.records.get(id)?.progress.as_ref().map(|_| self.planner.advice(id))
    }

    /// Plans moves for `state`. Executors whose advice has changed are asked to renew, because grants carry the advice.
    pub(super) fn place(&mut self, now: Tick, state: &ClusterState, out: &mut Vec<Effect>) -> Plan {
        let Placement { plan, advised, findings, alarm } = self.with_planner(now, Some(state), Planner::plan);
        for executor in advised {
            if let Some(row) = self.state.executor(executor) {
                out.push(Effect::Prompt(Push { executor, key_hash: row.key_hash, set: self.set_of(executor) }));
            }
        }

        out.extend(findings.into_iter().map(|finding| Effect::Note(Note::Found(finding))));
        self.note_moving(out);
        self.note_unable(now, out);
        self.arm_planner(out);
        self.arm(alarm, out);
        plan
    }

    /// Updates the metrics of unfit executors, and of refused, parked and bad shards.
    fn note_unable(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let health = self.planner.health();
        let unfit = self.records.reports().filter(|(_, report)| report.unfit.is_some()).count();
        let refused = self.fleet(now).refused_by_all(health).len();
        if self.noted.unable != (unfit, refused) {
            self.noted.unable = (unfit, refused);
            out.push(Effect::Note(Note::Unable { unfit, refused }));
        }

        let parked = health.parked(&self.state).count();
        let bad = health.bad().len();
        if self.noted.set_aside != (parked, bad) {
            self.noted.set_aside = (parked, bad);
            out.push(Effect::Note(Note::SetAside { parked, bad }));
        }
    }

    /// Arms the timer for the planner's next alarm. An alarm in the past needs no timer, because a pass is due anyway.
    fn arm_planner(&mut self, out: &mut Vec<Effect>) {
        let alarm = self.planner.next_alarm();
        if self.active < alarm {
            self.arm(alarm, out);
        }
    }

    /// Updates the metrics of the shards that are being loaded or prepared.
    pub(super) fn note_moving(&mut self, out: &mut Vec<Effect>) {
        let loading = self.planner.loading().total();
        let preparing = self.planner.count_preparing();
        if self.noted.moving != (loading, preparing) {
            self.noted.moving = (loading, preparing);
            out.push(Effect::Note(Note::Moving { loading, preparing }));
        }
    }

    /// Checks an operator's request, and stores it in the history (P9).
    ///
    /// A move to an executor that cannot take the shard is refused. A pin to such an executor is accepted, but has no
    /// effect until the executor can take the shard.
    pub(super) fn steer(
        &mut self,
        now: Tick,
        request: RequestId,
        steer: Steer,
        by: Option<String>,
        out: &mut Vec<Effect>,
    ) {
        if let Steer::Move(shard, to) = &steer
            && let Some((id, _)) = self.state.named(to)
            && let Some(objection) = self.view(now).objection(id, Some(*shard))
            && (objection.bar() == Bar::Keeping || matches!(objection, Objection::Refused(_)))
        {
            let accepted = format!("an executor that takes shards; this one {objection}");
            return Self::refuse(request, Refusal::InvalidField(InvalidValue::new("to", to, accepted)), out);
        }

        let mut commands = Vec::new();
        if let Steer::AcceptTimeline(number) = steer {
            match self.guard.accept(number) {
                Ok(era) => commands.push(Command::SetEra(era)),
                Err(refusal) => return Self::refuse(request, refusal, out),
            }
        }

        let asked = Request { steer, by, at_ms: self.unix_ms(now) };
        commands.push(Command::Steer(asked.clone()));
        self.commit(Purpose::Steer(request, Box::new(asked)), commands, out);
    }

    /// Acts on an operator's request that has been stored. A move begins only now, so that a failed request has no
    /// effect.
    pub(super) fn steered(&mut self, now: Tick, request: Request, out: &mut Vec<Effect>) {
        let Request { steer, by, .. } = request;
        if let Steer::Move(shard, to) = steer {
            self.planner.wish(now, shard, to, by);
        } else if let Steer::Unpark(shard) = steer {
            self.planner.unpark(&self.state, shard);
        } else if let Steer::AcceptTimeline(_) = steer {
            return self.end(format!("{steer}; the next leader waits for the leases of later timelines"), out);
        }
        self.want_pass(now, out);
    }
}
