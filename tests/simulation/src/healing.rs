//! L1, L2, L3: what must come about once nothing fails any more.

pub mod hosts;
pub mod tunnels;
pub mod witnesses;

use crate::cluster::{Cluster, EXECUTORS, JOINER};
use crate::invariants::Violation;
use crate::storage::Weather;
use crate::world::{ELECTION_TTL, LEASE, SHARDS, shards};
use leasehold_model::state::{ClusterState, ShardState};
use leasehold_model::{ExecutorId, ShardEpoch, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// L1 after any number of faults at once: an election (a candidacy that nobody keeps, then a pause before the next attempt), the leases of
/// the dead in full from then on (R39), a call that was under way and stalls once more, a pass, and a push or a renewal.
const HEALED_WITHIN: Duration =
    Duration::from_millis(ELECTION_TTL.as_millis() as u64 + 3 * LEASE.as_millis() as u64 + 4_000);
/// A call of a process that ended for good may still arrive, within its deadline and a stall, and registers it once more: for one lease.
const LAST_OF_THE_DEAD: Duration = Duration::from_millis(LEASE.as_millis() as u64 + 2_000);
/// Moves to a host that has failed wait for this long at most (P2). Service does not.
const LONGEST_PAUSE: Duration = LEASE.saturating_mul(2);
/// A failover alone.
const TAKEN_OVER_WITHIN: Duration = Duration::from_millis(ELECTION_TTL.as_millis() as u64 + 2_000);
/// The callers' last answers.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

fn violated<T>(id: &'static str, what: String) -> Result<T, Violation> {
    Err(Violation { id, what })
}

fn state(cluster: &Cluster<'_>) -> Option<Arc<ClusterState>> {
    cluster.invariants.view(cluster.now()).state
}

fn epochs(state: &ClusterState) -> BTreeMap<ShardId, ShardEpoch> {
    state.shards().map(|(shard, row)| (shard, row.epoch)).collect()
}

fn owned(state: &ClusterState) -> BTreeMap<ExecutorId, u32> {
    let mut owned: BTreeMap<_, _> = state.executors().map(|(id, _)| (id, 0)).collect();
    for (_, row) in state.shards() {
        if let ShardState::Owned(owner) = row.state {
            *owned.entry(owner).or_default() += 1;
        }
    }
    owned
}

fn unserved(cluster: &Cluster<'_>) -> Vec<ShardId> {
    let processes = cluster.world.processes();
    shards().filter(|shard| !processes.iter().any(|process| process.admits(*shard).is_some())).collect()
}

/// What is still missing, if anything.
fn missing(cluster: &Cluster<'_>, executors: usize) -> Option<String> {
    let unserved = unserved(cluster);
    if !unserved.is_empty() {
        return Some(format!("shards {unserved:?} are served by nobody"));
    }
    let Some(state) = state(cluster) else { return Some("nothing is stored".to_owned()) };
    let owned = owned(&state);
    if owned.len() != executors || owned.values().sum::<u32>() != SHARDS {
        return Some(format!("{executors} executors should have {SHARDS} shards, stored is {owned:?}"));
    }
    let (least, most) = (owned.values().min().copied(), owned.values().max().copied());
    (most.unwrap_or_default() > least.unwrap_or_default() + 1).then(|| format!("it is not balanced: {owned:?}"))
}

/// L1: every shard is served and the load is even. Returns how long that took.
fn healed(cluster: &mut Cluster<'_>, executors: usize, within: Duration) -> Result<Duration, Violation> {
    let began = cluster.now();
    while let Some(missing) = missing(cluster, executors) {
        let took = cluster.now() - began;
        if took > within {
            return violated("L1", format!("{missing}, {took:?} after the last fault"));
        }
        cluster.step()?;
    }
    Ok(cluster.now() - began)
}

/// L2: nothing moves, nothing is written.
fn stands_still(cluster: &mut Cluster<'_>, span: Duration) -> Result<(), Violation> {
    let before = state(cluster).map(|state| state.revision);
    cluster.pass(span)?;
    let after = state(cluster).map(|state| state.revision);
    if before != after {
        return violated("L2", format!("at rest the state went from revision {before:?} to {after:?}"));
    }
    Ok(())
}

/// After the chaos.
pub fn after_faults(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let began = cluster.now();
    while let unserved @ [_, ..] = unserved(cluster).as_slice() {
        if cluster.now() - began > HEALED_WITHIN {
            return violated(
                "L1",
                format!("shards {unserved:?} are served by nobody, {HEALED_WITHIN:?} after the last fault"),
            );
        }
        cluster.step()?;
    }
    let left = (HEALED_WITHIN + LONGEST_PAUSE).saturating_sub(cluster.now() - began);
    healed(cluster, EXECUTORS.len(), left)?;
    let took = cluster.now() - began;
    cluster.trace.say(&format!("healed after {took:?}"));
    // What was under way when the last fault ended may still be refused, and then asked for again.
    cluster.pass(LAST_OF_THE_DEAD + LONGEST_PAUSE)?;
    healed(cluster, EXECUTORS.len(), Duration::ZERO)?;
    stands_still(cluster, LEASE + LEASE / 2)
}

/// L2: a failover moves no shard of an executor that keeps answering.
pub fn failover(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let Some((leader, before)) = cluster.world.leader().zip(state(cluster)) else { return Ok(()) };
    cluster.trace.say(&format!("the leader {leader} crashes, and nothing else happens"));
    cluster.crash(&leader);
    let began = cluster.now();
    while cluster.world.leader().as_ref() == Some(&leader) {
        if cluster.now() - began > TAKEN_OVER_WITHIN {
            return violated("L1", format!("nobody took over within {TAKEN_OVER_WITHIN:?}"));
        }
        cluster.step()?;
        healed(cluster, EXECUTORS.len(), Duration::ZERO)?;
    }
    cluster.begin(&leader);
    for _ in 0..(LEASE.as_millis() / 10) {
        cluster.step()?;
        healed(cluster, EXECUTORS.len(), Duration::ZERO)?;
    }
    cluster.pass(LEASE)?;
    let after = state(cluster).map(|state| epochs(&state));
    if after != Some(epochs(&before)) {
        return violated("L2", format!("a failover moved shards: {:?} became {after:?}", epochs(&before)));
    }
    stands_still(cluster, LEASE)
}

/// L2: a store that is slow for longer than leases last, so that no grant is heard in time, costs nobody a shard. Afterwards everybody goes on.
pub fn slow_store(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let Some(before) = state(cluster) else { return Ok(()) };
    cluster.trace.say("the stores' answers take half a second, and nothing else happens");
    let (least, longest) = (Duration::from_millis(500), Duration::from_millis(560));
    cluster.storage.weather(Weather { stall: 1000, least, longest, ..Weather::default() });
    cluster.pass(LEASE * 3)?;
    if let Some(process) = cluster.world.processes().iter().find(|process| process.has_lease()) {
        return violated("L2", format!("the stores were not slow enough: {} heard a grant in time", process.host));
    }
    cluster.storage.heal();
    healed(cluster, EXECUTORS.len(), LEASE)?;
    // The history gets the time that each lease had lapsed (P1).
    cluster.pass(LEASE / 3)?;
    let after = state(cluster).map(|state| epochs(&state));
    if after != Some(epochs(&before)) {
        return violated("L2", format!("a slow store moved shards: {:?} became {after:?}", epochs(&before)));
    }
    stands_still(cluster, LEASE)
}

/// L3: a join moves what the new balance requires and no more.
pub fn join(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    cluster.trace.say(&format!("{JOINER} joins, and nothing else happens"));
    let executors = EXECUTORS.len() + 1;
    joins(cluster, JOINER, executors, u64::from(SHARDS) / executors as u64)
}

fn joins(cluster: &mut Cluster<'_>, host: &str, executors: usize, due: u64) -> Result<(), Violation> {
    let Some(before) = state(cluster) else { return Ok(()) };
    cluster.begin(host);
    healed(cluster, executors, LEASE + Duration::from_secs(2))?;
    cluster.pass(LEASE)?;
    let Some(after) = state(cluster) else { return Ok(()) };
    let moved = moves(&before, &after);
    if moved != due {
        return violated("L3", format!("{moved} shards moved where {due} were enough"));
    }
    stands_still(cluster, LEASE)
}

/// How often a shard got another owner: each new one has an epoch of its own.
fn moves(before: &ClusterState, after: &ClusterState) -> u64 {
    before.shards().zip(after.shards()).map(|((_, old), (_, new))| new.epoch.get() - old.epoch.get()).sum()
}

/// L1: what a crashed executor served is served elsewhere within a lease and a second. L3: nothing else moves, and they go home when it returns (P6).
pub fn crash(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let Some(before) = state(cluster) else { return Ok(()) };
    let [victim, others @ ..] = EXECUTORS;
    cluster.trace.say(&format!("{victim} crashes, and nothing else happens"));
    let lost = cluster.world.processes().iter().rfind(|process| process.host == victim).map(|it| it.life.read());
    let orphans = before.shards().filter(|(_, row)| row.state.owner() == lost).count() as u64;
    cluster.crash(victim);
    let took = healed(cluster, others.len(), LEASE + Duration::from_secs(1))?;
    cluster.trace.say(&format!("{victim} is replaced after {took:?}"));
    let moved = state(cluster).map_or(0, |after| moves(&before, &after));
    if moved != orphans {
        return violated("L3", format!("{moved} shards moved when the owner of {orphans} had died"));
    }
    joins(cluster, victim, EXECUTORS.len(), orphans)
}

/// The callers get their last answers, and the counts agree.
pub fn callers(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    cluster.load.enough();
    let began = cluster.now();
    while !cluster.load.done() {
        if cluster.now() - began > ANSWERED_WITHIN {
            return violated("L1", format!("a caller has no answer {ANSWERED_WITHIN:?} after everything was well"));
        }
        cluster.step()?;
    }
    cluster.invariants.finish()
}
