//! W2: only a leader's grant revives a lease that has lapsed.

use super::{Invariant, View};
use crate::clock;
use crate::quotas::Use;
use crate::world::{Event, Process, World};
use leasehold_model::ExecutorId;
use leasehold_model::state::{ClusterState, ShardState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub struct StaysLapsed {
    world: Arc<World>,
    /// The lives that have not lapsed since they last heard a grant, each with the time by which that grant is over.
    granted: BTreeMap<ExecutorId, Duration>,
}

impl StaysLapsed {
    pub const fn new(world: Arc<World>) -> Self {
        Self { world, granted: BTreeMap::new() }
    }

    fn rides_through(&self, process: &Process) -> bool {
        self.granted.get(&process.life.read()).is_some_and(|until| *until < clock::now())
    }

    fn note_coverage(&self, rider: ExecutorId, state: &ClusterState) {
        if state.shards().any(|(_, row)| matches!(row.state, ShardState::Releasing { from, .. } if from == rider)) {
            self.world.reach("riding through: in a hand-over");
        }
        if state.witnessed_lease(rider).is_some_and(|lease| lease.terms.len() > 1) {
            self.world.reach("riding through: while lengths or lists change");
        }
    }
}

impl Invariant for StaysLapsed {
    fn id(&self) -> &'static str {
        "W2"
    }

    fn hear(&mut self, _: Duration, event: &Event, view: &View) -> Result<(), String> {
        match event {
            Event::GrantHeard { by, until } => drop(self.granted.insert(*by, *until)),
            Event::Quota(Use::Step { process, .. }) if self.rides_through(&view.processes[*process]) => {
                self.world.reach("riding through: a quota is used");
            }
            _ => {}
        }
        Ok(())
    }

    fn look(&mut self, view: &View) -> Result<(), String> {
        for process in view.processes.iter().filter(|process| process.alive()) {
            let life = process.life.read();
            if !process.has_lease() {
                self.granted.remove(&life);
            } else if !self.granted.contains_key(&life) {
                return Err(format!("{} had lapsed, and has a lease again without a grant", process.host));
            } else if let Some(state) = view.state.as_ref().filter(|_| self.rides_through(process)) {
                self.note_coverage(life, state);
            }
        }
        Ok(())
    }
}
