//! What must hold of gateways and tunnels once nothing fails any more.

use super::{epochs, state, violated};
use crate::chaos::order;
use crate::cluster::{Cluster, EXECUTORS, GATEWAYS};
use crate::invariants::Violation;
use crate::process::gateway::MEMBERSHIP;
use std::collections::BTreeMap;

/// G11: the members are the gateways that run, and the records name exactly the tunnels that the executors have.
fn records_are_true(cluster: &Cluster<'_>) -> Result<(), Violation> {
    let Some(state) = state(cluster) else { return violated("G11", "nothing is stored".to_owned()) };
    if state.members().gateways.len() != GATEWAYS.len() {
        return violated("G1", format!("the members are {:?}", state.members().gateways));
    }
    let held = state.members().tunnels.iter().filter(|(_, record)| record.holder().is_some());
    let recorded: BTreeMap<_, _> = held.map(|(id, record)| (*id, record.address.clone())).collect();
    let alive = cluster.world.processes().into_iter().filter(|process| process.alive());
    let open: BTreeMap<_, _> = alive.map(|it| (it.life.read(), cluster.world.gateway_of(&it.host))).collect();
    if recorded != open {
        return violated("G11", format!("the executors have {open:?}, the records say {recorded:?}"));
    }
    Ok(())
}

/// G4: a rolling restart of the gateways leaves nobody without a tunnel. G11: neither that nor an outage moves a shard.
pub fn restarts(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    records_are_true(cluster)?;
    let before = state(cluster).map(|state| epochs(&state));
    for gateway in GATEWAYS {
        cluster.trace.say(&format!("{gateway} is restarted, and nothing else happens"));
        order(cluster, gateway, |orders| orders.stop = true);
        let until = cluster.now() + MEMBERSHIP.liveness / 2;
        while cluster.now() < until {
            cluster.step()?;
            if let Some(id) =
                state(cluster).and_then(|it| it.executors().map(|(id, _)| id).find(|id| it.lacks_tunnel(*id)))
            {
                return violated("G4", format!("{id} has no tunnel while {gateway} restarts"));
            }
        }
        records_are_true(cluster)?;
    }
    outage(cluster)?;
    if state(cluster).map(|state| epochs(&state)) != before {
        return violated("G11", "shards moved although only gateways failed".to_owned());
    }
    records_are_true(cluster)
}

/// G2, G5: all gateways are reaped, and one tunnel ends meanwhile. They return before that executor does.
fn outage(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let executor = &EXECUTORS[..1];
    let links = |hosts: &'static [&'static str]| hosts.iter().flat_map(|host| GATEWAYS.map(|gateway| (*host, gateway)));
    cluster.trace.say(&format!("the gateways are cut off from the managers and from {executor:?}"));
    links(cluster.managers()).chain(links(executor)).for_each(|(host, gateway)| cluster.sim.partition(host, gateway));
    cluster.pass(MEMBERSHIP.liveness + MEMBERSHIP.heartbeat)?;
    for hosts in [cluster.managers(), executor] {
        cluster.trace.say(&format!("the gateways reach {hosts:?} again"));
        links(hosts).for_each(|(host, gateway)| cluster.sim.repair(host, gateway));
        cluster.pass(MEMBERSHIP.liveness)?;
    }
    Ok(())
}
