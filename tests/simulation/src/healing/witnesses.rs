//! What one fault may cost a cluster with witnesses.

use super::{HEALED_WITHIN, LONGEST_PAUSE, TAKEN_OVER_WITHIN, healed, stands_still, violated};
use crate::chaos::{drain, order};
use crate::cluster::{CALLERS, Cluster, EXECUTORS, MANAGERS};
use crate::invariants::Violation;
use crate::storage::Cut;
use crate::witnesses::{Config, DEMOTION, RIDE_THROUGH, SHORT_LEASE};
use crate::world::{ELECTION_TTL, LEASE, TICK, lock, shards};
use std::time::Duration;

const VICTIM: &str = EXECUTORS[0];
const OTHERS: &[&str] = EXECUTORS.split_at(1).1;
/// A poll, a pass and a push.
const SLACK: Duration = Duration::from_secs(1);

/// Heals after the chaos, and then suffers the fault that `seed` picks.
pub fn after_faults(seed: u64, cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let fault = seed % 7;
    let config = if fault < 5 { Config::Usual } else { Config::Plain };
    config.roll_out(cluster);
    // The new leader may take a whole ride as granted.
    cluster.pass(TAKEN_OVER_WITHIN + RIDE_THROUGH)?;
    healed(cluster, EXECUTORS.len(), HEALED_WITHIN + LONGEST_PAUSE)?;
    cluster.pass(SHORT_LEASE)?;
    stands_still(cluster, SHORT_LEASE)?;
    let leader = cluster.world.leader().expect("a healed cluster has one");
    match fault {
        0 => store_outage(cluster, &leader)?,
        1 => stays_away(cluster, &leader)?,
        2 => two_primaries(cluster, &leader)?,
        3 => deaf_leader(cluster, &leader)?,
        4 => late_extensions(cluster, &leader).and_then(|()| changed_list(cluster, &leader))?,
        5 => two_primaries_without_witnesses(cluster, &leader)?,
        _ => switchover(cluster, &leader)?,
    }
    healed(cluster, EXECUTORS.len(), HEALED_WITHIN + LONGEST_PAUSE).map(drop)
}

fn standbys(leader: &str) -> Vec<&'static str> {
    MANAGERS.into_iter().filter(|host| *host != leader).collect()
}

/// L2: for `span`, these hosts admit what they admit now, under the same epochs. `midway` happens after half of it.
fn keep_serving(
    cluster: &mut Cluster<'_>,
    hosts: &[&str],
    span: Duration,
    midway: impl FnOnce(&mut Cluster<'_>),
) -> Result<(), Violation> {
    let (began, processes, mut midway) = (cluster.now(), cluster.world.processes(), Some(midway));
    let watched = processes.iter().filter(|process| hosts.contains(&process.host.as_str()));
    let served = Vec::from_iter(watched.flat_map(|it| shards().filter_map(move |shard| Some((it, it.admits(shard)?)))));
    while cluster.now() < began + span {
        if let Some(midway) = midway.take_if(|_| cluster.now() >= began + span / 2) {
            midway(cluster);
        }
        cluster.step()?;
        for (process, before) in &served {
            if process.admits(before.shard).is_none_or(|now| now.epoch != before.epoch) {
                return violated(
                    "L2",
                    format!("{} lost shard {} instead of riding through", process.host, before.shard),
                );
            }
        }
    }
    Ok(())
}

/// W2, W4: executors ride through, also past a restart of a witness. S5 checks that they stop in time.
fn store_outage(cluster: &mut Cluster<'_>, leader: &str) -> Result<(), Violation> {
    cluster.trace.say("no manager reaches the store, for longer than executors can ride through");
    MANAGERS.iter().for_each(|host| cluster.storage.cut(host, Cut::Requests));
    keep_serving(cluster, &EXECUTORS, RIDE_THROUGH - SHORT_LEASE, |cluster| cluster.restart(leader))?;
    cluster.pass(SHORT_LEASE)?;
    cluster.storage.heal();
    Ok(())
}

/// W3, W4, W6: a bare majority extends the lease while one of it restarts. Then the leader has it refused.
fn stays_away(cluster: &mut Cluster<'_>, leader: &str) -> Result<(), Violation> {
    cluster.trace.say(&format!("{VICTIM} is drained, and does not reach the leader {leader}"));
    cluster.sim.partition(VICTIM, leader);
    drain(cluster, VICTIM.to_owned(), true);
    keep_serving(cluster, &EXECUTORS, SHORT_LEASE * 5 / 4, |_| {})?;
    cluster.restart(standbys(leader)[0]);
    healed(cluster, OTHERS.len(), SHORT_LEASE * 2 + SLACK)?;
    cluster.sim.repair(VICTIM, leader);
    cluster.pass(SHORT_LEASE)?;
    drain(cluster, VICTIM.to_owned(), false);
    Ok(())
}

/// W9: shards move on a former primary, while a standby leads on the new one.
fn two_primaries(cluster: &mut Cluster<'_>, leader: &str) -> Result<(), Violation> {
    cluster.trace.say(&format!("the store fails over; {leader} stays on the former primary, and drains {VICTIM}"));
    cluster.storage.promote(leader);
    standbys(leader).iter().for_each(|standby| cluster.sim.partition(CALLERS, *standby));
    drain(cluster, VICTIM.to_owned(), true);
    keep_serving(cluster, OTHERS, DEMOTION * 2, |cluster| {
        cluster.trace.say("the former primary stops");
        cluster.storage.demote();
        standbys(leader).iter().for_each(|standby| cluster.sim.repair(CALLERS, *standby));
    })?;
    keep_serving(cluster, OTHERS, TAKEN_OVER_WITHIN, |_| {})?;
    cluster.invariants.forked = false;
    healed(cluster, EXECUTORS.len(), SLACK).map(drop)
}

/// A6: leases lapse while the former primary still commits, and no shard has two owners.
fn two_primaries_without_witnesses(cluster: &mut Cluster<'_>, leader: &str) -> Result<(), Violation> {
    cluster.trace.say(&format!("the store fails over; {leader} stays on the former primary with {VICTIM}"));
    cluster.storage.promote(leader);
    standbys(leader).iter().for_each(|standby| cluster.sim.partition(VICTIM, *standby));
    OTHERS.iter().for_each(|host| cluster.sim.partition(*host, leader));
    cluster.pass(DEMOTION)?;

    cluster.trace.say("the former primary stops");
    cluster.storage.demote();
    standbys(leader).iter().for_each(|standby| cluster.sim.repair(VICTIM, *standby));
    OTHERS.iter().for_each(|host| cluster.sim.repair(*host, leader));
    cluster.pass(TAKEN_OVER_WITHIN + LEASE)?;
    cluster.invariants.forked = false;
    Ok(())
}

/// A6: all is served again sooner than the wait after a failover would end.
fn switchover(cluster: &mut Cluster<'_>, leader: &str) -> Result<(), Violation> {
    cluster.trace.say("the store is switched over");
    cluster.storage.promote(leader);
    cluster.storage.demote();
    cluster.pass(LEASE + SLACK)?;
    healed(cluster, EXECUTORS.len(), DEMOTION - SLACK * 2)?;
    cluster.invariants.forked = false;
    Ok(())
}

/// W7: a standby takes over, and nobody loses a shard.
fn deaf_leader(cluster: &mut Cluster<'_>, leader: &str) -> Result<(), Violation> {
    cluster.trace.say(&format!("no executor reaches the leader {leader}, for longer than they can ride through"));
    EXECUTORS.iter().for_each(|host| cluster.sim.partition(*host, leader));
    keep_serving(cluster, &EXECUTORS, RIDE_THROUGH + SLACK, |_| {})?;
    EXECUTORS.iter().for_each(|host| cluster.sim.repair(*host, leader));
    Ok(())
}

/// W2, W3: witnesses answer just after the lapse, which stays one. The shards move a short lease after these answers.
fn late_extensions(cluster: &mut Cluster<'_>, leader: &str) -> Result<(), Violation> {
    cluster.trace.say(&format!("{VICTIM} does not reach the leader {leader}, and witnesses only after its lapse"));
    cluster.sim.partition(VICTIM, leader);
    // A majority is enough for the poll.
    cluster.sim.partition(leader, standbys(leader)[0]);
    order(cluster, VICTIM, |orders| orders.extends_late = true);
    cluster.pass(SHORT_LEASE / 4)?;
    let process = cluster.world.processes().into_iter().rfind(|process| process.host == VICTIM).expect("it runs");
    cluster.pass(process.lease_ends() - cluster.now() + TICK)?;
    order(cluster, VICTIM, |orders| orders.extends_late = false);
    healed(cluster, OTHERS.len(), SHORT_LEASE + SLACK)?;
    cluster.sim.repair(VICTIM, leader);
    cluster.sim.repair(leader, standbys(leader)[0]);
    healed(cluster, EXECUTORS.len(), HEALED_WITHIN + LONGEST_PAUSE).map(drop)
}

/// W5: the next leader lists only itself. An executor that does not reach it rides through on the earlier list.
fn changed_list(cluster: &mut Cluster<'_>, leader: &str) -> Result<(), Violation> {
    // Shards may still be going home.
    cluster.pass(SHORT_LEASE)?;
    let (next, other) = (standbys(leader)[0], standbys(leader)[1]);
    cluster.trace.say(&format!("{next} takes over as the only witness, and {VICTIM} does not reach it"));
    let listed = MANAGERS.iter().position(|host| *host == next).expect("it is a manager");
    *lock(&cluster.world.witness_config) = Config::Single(listed);
    cluster.sim.partition(VICTIM, next);
    for host in [next, other, leader] {
        cluster.restart(host);
        keep_serving(cluster, &EXECUTORS, ELECTION_TTL, |_| {})?;
    }
    keep_serving(cluster, &EXECUTORS, SHORT_LEASE * 3 / 2, |_| {})?;
    cluster.sim.repair(VICTIM, next);
    Ok(())
}
