use super::*;
use crate::command::{Command, Draft, Outcome};
use crate::health::Objection;
use crate::host_report::HostReport;
use crate::message::Weight;
use crate::state::Executor;
use crate::{Address, ClusterName, ExecutorName, LeaseKeyHash, ShardCount, Ttl};
use std::cell::Cell;

/// Healthy hosts that count how often the planner asks about one.
#[derive(Default)]
struct Counted(Cell<u32>);

impl Hosts for Counted {
    fn objection(&self, _: ExecutorId) -> Option<Objection> {
        self.0.update(|asked| asked + 1);
        None
    }

    fn report(&self, _: ExecutorId) -> Option<&HostReport> {
        self.0.update(|asked| asked + 1);
        None
    }

    fn progress(&self, _: ExecutorId) -> Option<&Progress> {
        None
    }

    fn all_reported(&self) -> bool {
        true
    }
}

fn register(number: u32) -> Command {
    let executor = Executor {
        name: ExecutorName::new(format!("host-{number}")).unwrap(),
        address: Address::new("localhost:1").unwrap(),
        zone: None,
        weight: Weight::new(100).unwrap(),
        lease_length: Ttl::from_ms(60_000).unwrap(),
        key_hash: LeaseKeyHash([0; 32]),
        draining: false,
        superseded: false,
        registered_at_ms: 0,
    };
    Command::Register { id: ExecutorId::from_u128(number.into()), executor, replaces: None }
}

fn commit(state: &mut ClusterState, planner: &mut Planner, commands: impl IntoIterator<Item = Command>) {
    let mut draft = Draft::on(state);
    for command in commands {
        assert_eq!(draft.apply(&command), Ok(Outcome::Changed));
    }
    let (next, changes) = draft.finish();
    planner.observe(&changes);
    *state = next;
}

/// How often the plan after one host has left asks about a host, in a cluster of `hosts` with six shards each.
fn questions_after_a_leave(hosts: u32) -> u32 {
    let mut state = ClusterState::empty(ClusterName::new("test").unwrap(), ShardCount::new(hosts * 6).unwrap());
    let mut planner = Planner::new(&state, Rules { max_moves: 64, ..Rules::default() });
    commit(&mut state, &mut planner, (1..=hosts).map(register));
    let first = planner.plan(&Input { state: &state, hosts: &Counted::default(), now: Tick::ZERO, now_ms: 0 }).plan;
    commit(&mut state, &mut planner, [Command::Plan(first)]);
    assert!(
        planner.plan(&Input { state: &state, hosts: &Counted::default(), now: Tick::ZERO, now_ms: 0 }).plan.is_empty()
    );

    commit(&mut state, &mut planner, [Command::Deregister(ExecutorId::from_u128(1))]);
    let counted = Counted::default();
    assert_eq!(
        planner.plan(&Input { state: &state, hosts: &counted, now: Tick::ZERO, now_ms: 0 }).plan.grants.len(),
        6
    );
    counted.0.get()
}

#[test]
fn a_plan_reads_what_changed_and_not_the_whole_cluster() {
    assert_eq!(questions_after_a_leave(1_000), questions_after_a_leave(100));
}

/// Host 1 stops, and host 2 cannot be given shards.
struct OneStops {
    progress: Progress,
    all_reported: bool,
}

impl Hosts for OneStops {
    fn objection(&self, id: ExecutorId) -> Option<Objection> {
        (id != ExecutorId::from_u128(1)).then_some(Objection::Silent)
    }

    fn report(&self, _: ExecutorId) -> Option<&HostReport> {
        None
    }

    fn progress(&self, id: ExecutorId) -> Option<&Progress> {
        self.objection(id).is_none().then_some(&self.progress)
    }

    fn all_reported(&self) -> bool {
        self.all_reported
    }
}

/// P5.
#[test]
fn a_new_leader_hears_every_host_before_it_says_that_a_stop_has_no_taker() {
    let mut state = ClusterState::empty(ClusterName::new("test").unwrap(), ShardCount::new(4).unwrap());
    commit(&mut state, &mut Planner::default(), [register(1)]);
    let first = Command::Plan(crate::plan::plan(&state, &crate::plan::Limits::none()));
    commit(&mut state, &mut Planner::default(), [first, register(2)]);
    for all_reported in [false, true] {
        let hosts = OneStops { progress: Progress { stopping: true, ..Progress::default() }, all_reported };
        let mut planner = Planner::new(&state, Rules::default());
        planner.plan(&Input { state: &state, hosts: &hosts, now: Tick::ZERO, now_ms: 0 });
        assert_eq!(planner.advice(ExecutorId::from_u128(1)).no_taker, all_reported);
    }
}

/// The hosts that a new leader has heard so far, of three.
struct Heard(Vec<ExecutorId>);

impl Hosts for Heard {
    fn objection(&self, id: ExecutorId) -> Option<Objection> {
        (!self.0.contains(&id)).then_some(Objection::Unreported)
    }

    fn report(&self, _: ExecutorId) -> Option<&HostReport> {
        None
    }

    fn progress(&self, _: ExecutorId) -> Option<&Progress> {
        None
    }

    fn all_reported(&self) -> bool {
        self.0.len() == 3
    }
}

/// L3. Hosts 1 and 2 each release two of their six shards for host 3 when the leader changes.
#[test]
fn shards_in_release_under_a_new_leader_go_to_the_host_that_lacks_them_in_whatever_order_hosts_renew() {
    let mut state = ClusterState::empty(ClusterName::new("test").unwrap(), ShardCount::new(12).unwrap());
    for joiners in [vec![1, 2], vec![3]] {
        commit(&mut state, &mut Planner::default(), joiners.into_iter().map(register));
        let plan = Command::Plan(crate::plan::plan(&state, &crate::plan::Limits::none()));
        commit(&mut state, &mut Planner::default(), [plan]);
    }
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let mut planner = Planner::new(&state, Rules { max_moves: 64, ..Rules::default() });
        let mut hosts = Heard(Vec::new());
        for id in order.map(ExecutorId::from_u128) {
            hosts.0.push(id);
            planner.wake(id);
            let plan = planner.plan(&Input { state: &state, hosts: &hosts, now: Tick::ZERO, now_ms: 0 }).plan;
            assert_eq!(plan.releases, [], "{order:?}");
        }
        assert_eq!(Vec::from_iter(planner.targets.into_values()), [ExecutorId::from_u128(3); 4], "{order:?}");
    }
}
