//! `rebalance plan`: shows what placement would do, without doing it.
//!
//! A copy of the leader's planner plans on a draft of the state, with no limit on moves. Its moves are reported, and
//! dropped.

use super::{By, Hosts, Input, Planner};
use crate::command::{Command, Draft, Outcome};
use crate::error::Refusal;
use crate::health::Objection;
use crate::host_report::HostReport;
use crate::ids::{ExecutorId, ExecutorName, InvalidValue, ShardId};
use crate::progress::Progress;
use crate::steering::{Request, Steer};
use serde::Serialize;
use std::collections::BTreeMap;

/// The most moves for load that a preview looks for.
const MOST_FOR_LOAD: usize = 1024;

/// The assumptions of a preview.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Question {
    /// What to even out. `None` uses the manager's setting.
    pub by: Option<By>,
    /// Assume that this executor is drained (`true`) or undrained (`false`).
    pub draining: Option<(ExecutorName, bool)>,
}

/// The moves that would follow if balancing were not paused, those under way included.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Preview {
    /// What was evened out.
    pub by: By,
    /// Whether there is enough load to place shards by. Otherwise, counts decide.
    pub has_load: bool,
    /// The moves, grouped.
    pub moves: Vec<PlannedMoves>,
    /// The spread now.
    pub before: Evenness,
    /// The spread after the moves.
    pub after: Evenness,
    /// Why executors get no moves now, one sentence each.
    pub objections: Vec<String>,
}

/// Shards that would go from one executor to another for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlannedMoves {
    /// `None` if they have no owner.
    pub from: Option<ExecutorName>,
    /// Their target.
    pub to: ExecutorName,
    /// Why, for people.
    pub why: String,
    /// The shards, ascending.
    pub shards: Vec<ShardId>,
}

/// How evenly shards and load are spread over the executors that have or take shards.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Evenness {
    /// The shards of the executor that has fewest.
    pub fewest_shards: u32,
    /// The shards of the executor that has most.
    pub most_shards: u32,
    /// The highest load per weight of any executor, divided by the mean load per weight. `None` if no load is known.
    pub busiest_to_mean: Option<f64>,
}

/// Hides the hosts' progress, so that the planner does not pace moves. The progress of a stopping host stays visible,
/// because that is how the host asks for a drain.
struct Unpaced<'a>(&'a dyn Hosts);

impl Hosts for Unpaced<'_> {
    fn objection(&self, id: ExecutorId) -> Option<Objection> {
        self.0.objection(id)
    }

    fn report(&self, id: ExecutorId) -> Option<&HostReport> {
        self.0.report(id)
    }

    fn progress(&self, id: ExecutorId) -> Option<&Progress> {
        self.0.progress(id).filter(|progress| progress.stopping)
    }

    fn all_reported(&self) -> bool {
        self.0.all_reported()
    }
}

impl Planner {
    /// Answers `question` with this copy of the leader's planner. `configured` is what the leader places by.
    pub(crate) fn preview(
        mut self,
        input: &Input<'_>,
        configured: By,
        question: &Question,
    ) -> Result<Preview, Refusal> {
        let mut draft = Draft::on(input.state);
        let _: Outcome = draft.apply(&Command::Steer(Request { steer: Steer::Resume, by: None, at_ms: 0 }))?;
        if let Some((name, draining)) = &question.draining {
            let unknown = |_| Refusal::InvalidField(InvalidValue::new("executor", name, "a registered executor"));
            let _: Outcome = draft.apply(&Command::SetDraining(name.clone(), *draining)).map_err(unknown)?;
        }

        let supposed = Input { state: draft.state(), hosts: &Unpaced(input.hosts), ..*input };
        let by = question.by.unwrap_or(configured);
        self.plan_everything(&supposed, by, MOST_FOR_LOAD);
        let targets = self.moves();

        Ok(Preview {
            by,
            has_load: self.snapshot().estimates.is_significant(input.state.executors().len()),
            moves: group_moves(input, &targets),
            objections: Vec::new(),
            before: self.evenness(input, |_| None),
            after: self.evenness(&supposed, |shard| targets.get(&shard).map(|(to, _)| *to)),
        })
    }

    /// How even the spread would be if each shard for which `target` names an executor were there.
    fn evenness(&self, input: &Input<'_>, target: impl Fn(ShardId) -> Option<ExecutorId>) -> Evenness {
        let estimates = self.snapshot().estimates;
        let takers = input.state.executors().filter(|(_, row)| row.takes_shards());
        let mut sums: BTreeMap<_, (u32, f64)> = takers.map(|(id, _)| (id, (0, 0.0))).collect();
        for (shard, row) in input.state.shards() {
            if let Some(id) = target(shard).or(row.state.executor()) {
                let (count, load) = sums.entry(id).or_default();
                *count += 1;
                *load += estimates.share(shard).mean;
            }
        }

        let weight = |id| input.state.executor(id).map_or(1.0, |row| f64::from(row.weight.get()));
        let mean = sums.values().map(|(_, load)| load).sum::<f64>() / sums.keys().map(|id| weight(*id)).sum::<f64>();
        let busiest = sums.iter().map(|(id, (_, load))| load / weight(*id)).fold(0.0, f64::max);
        let counts = || sums.values().map(|(count, _)| *count);
        Evenness {
            fewest_shards: counts().min().unwrap_or(0),
            most_shards: counts().max().unwrap_or(0),
            busiest_to_mean: if mean > 0.0 { Some(busiest / mean) } else { None },
        }
    }
}

/// Groups the planner's moves by owner, target and reason.
fn group_moves(input: &Input<'_>, targets: &BTreeMap<ShardId, (ExecutorId, &'static str)>) -> Vec<PlannedMoves> {
    let mut groups = BTreeMap::<_, Vec<ShardId>>::new();
    for (shard, (to, why)) in targets {
        let Some(to) = input.name(*to) else { continue };
        let from = input.state.shard(*shard).and_then(|row| row.state.executor()).and_then(|id| input.name(id));
        groups.entry((from, to, *why)).or_default().push(*shard);
    }

    let mut moves = Vec::new();
    for ((from, to, why), shards) in groups {
        moves.push(PlannedMoves { from: from.cloned(), to: to.clone(), why: why.to_owned(), shards });
    }
    moves
}
