//! G2, G5, G11: a record's number never falls, only its own clean-up ends a tunnel, and a departure keeps its date.

use super::{Invariant, View};
use crate::world::{Event, World};
use leasehold_model::membership::TunnelState::{Awaited, Departed, Held};
use leasehold_model::membership::{TunnelNumber, TunnelRecord};
use leasehold_model::state::ClusterState;
use leasehold_model::{ExecutorId, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

type Tunnel = (ExecutorId, TunnelNumber);

pub struct TunnelRecords {
    world: Arc<World>,
    /// Each record, and the revision that last changed it.
    known: BTreeMap<ExecutorId, (TunnelRecord, Revision)>,
    /// The memberships under which each tunnel was claimed.
    claims: BTreeMap<Tunnel, BTreeSet<Revision>>,
    clean_ups: BTreeSet<Tunnel>,
}

impl TunnelRecords {
    pub const fn new(world: Arc<World>) -> Self {
        Self { world, known: BTreeMap::new(), claims: BTreeMap::new(), clean_ups: BTreeSet::new() }
    }

    /// What is wrong with a changed record, if anything.
    fn fault(&self, state: &ClusterState, id: ExecutorId, record: &TunnelRecord) -> Option<&'static str> {
        let (before, changed_at) = self.known.get(&id)?;
        if record.number < before.number {
            return Some("the number fell");
        }
        let tunnel = (id, record.number);
        let ended = matches!(record.state, Departed { ended: true, .. });
        if ended && !self.clean_ups.contains(&tunnel) && state.executor(id).is_some() {
            return Some("a tunnel was ended without its clean-up");
        }
        if record.number > before.number {
            self.world.reach("tunnel: a newer one is recorded");
            return None;
        }
        // One write may hold a new claim and the departure after it.
        let claimed_again = self.claims.get(&tunnel).and_then(BTreeSet::last) >= Some(changed_at);
        self.world.reach(match (before.state, record.state) {
            (Departed { ended: true, .. }, _) => return Some("an ended tunnel changed"),
            (Departed { since_ms: first, .. }, Departed { since_ms, .. }) if first != since_ms && !claimed_again => {
                return Some("a departure was dated twice");
            }
            (Departed { .. }, Departed { .. }) => "tunnel: cleaned up after its gateway was reaped",
            (Departed { .. }, Held(_)) => "tunnel: claimed again",
            (Held(_), Departed { ended: true, .. }) => "tunnel: cleaned up",
            (Held(_), Departed { ended: false, .. }) => "tunnel: cleared with its gateway",
            (Held(_), Held(_)) | (Awaited, _) | (_, Awaited) => return Some("a record changed without a new tunnel"),
        });
        None
    }

    fn check(&mut self, state: &ClusterState) -> Result<(), String> {
        for (id, record) in state.members().tunnels.iter() {
            if let Held(gateway) = record.state {
                let membership = state.members().gateways.get(&gateway).map(|row| row.membership);
                let claims = self.claims.get(&(*id, record.number));
                if !claims.zip(membership).is_some_and(|(claims, membership)| claims.contains(&membership)) {
                    return Err(format!("no present member has claimed {record:?}"));
                }
            }
            if self.known.get(id).is_none_or(|(known, _)| known != record) {
                if let Some(fault) = self.fault(state, *id, record) {
                    return Err(format!("{fault}: {:?} became {record:?}", self.known[id].0));
                }
                self.known.insert(*id, (record.clone(), state.revision));
            }
        }
        Ok(())
    }
}

impl Invariant for TunnelRecords {
    fn id(&self) -> &'static str {
        "tunnels"
    }

    fn hear(&mut self, _: Duration, event: &Event, _: &View) -> Result<(), String> {
        match event {
            Event::Beat(beat) => {
                for notice in &beat.notices {
                    let tunnel = (notice.executor, notice.number);
                    if self.known.get(&notice.executor).is_some_and(|(record, _)| record.number > notice.number) {
                        self.world.reach(if notice.ended { "tunnel: a late clean-up" } else { "tunnel: a late claim" });
                    }
                    if notice.ended {
                        self.clean_ups.insert(tunnel);
                    } else {
                        self.claims.entry(tunnel).or_default().insert(beat.member.membership);
                    }
                }
            }
            Event::Committed { state } => self.check(state)?,
            Event::Restored { .. } => self.known.clear(),
            _ => {}
        }
        Ok(())
    }
}
