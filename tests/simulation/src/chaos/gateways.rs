//! Faults of gateways and tunnels.

use super::{Chaos, Undo, order};
use crate::cluster::{Cluster, GATEWAYS};
use crate::net::host;
use crate::process::gateway::MEMBERSHIP;
use crate::world::lock;
use rand::Rng;
use rand::seq::IndexedRandom;

impl Chaos {
    /// One fault of an executor's tunnel or of the gateway that holds it. A copy of an old beat arrives too.
    pub(super) fn trouble_tunnel(&mut self, cluster: &mut Cluster<'_>) {
        *lock(&cluster.world.late_beat) = lock(&cluster.world.beats).choose(&mut self.rng).cloned();
        let Some(executor) = self.one_of(&cluster.executors()) else { return };
        let gateway = cluster.world.gateway_of(&executor).as_ref().map(host);
        let Some(gateway) = gateway.filter(|gateway| cluster.runs(gateway)) else { return };
        let span = self.span(MEMBERSHIP.liveness / 2, MEMBERSHIP.liveness * 2);
        match self.rng.random_range(0..10) {
            0 => {
                cluster.trace.say(&format!("{gateway} crashes; back in {span:?}"));
                cluster.crash(&gateway);
                self.later(cluster, span, Undo::Begin(gateway));
            }
            1 => {
                cluster.trace.say(&format!("{gateway} is told to stop"));
                order(cluster, &gateway, |orders| orders.stop = true);
            }
            2 | 3 => self.cut(cluster, &executor, &[&gateway], span),
            kind @ 4..7 => {
                // While the gateway is reaped, the executor stays, moves, or has no tunnel at all.
                self.cut(cluster, &gateway, cluster.managers(), span);
                match kind {
                    4 => {}
                    5 => self.cut(cluster, &executor, &[&gateway], span),
                    _ => self.cut(cluster, &executor, &GATEWAYS, span + MEMBERSHIP.liveness),
                }
            }
            _ => {}
        }
    }
}
