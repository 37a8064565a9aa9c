//! Three managers without witnesses, whose PostgreSQL fails over, is switched over, or goes back.

use super::world::{World, settings};
use leasehold_model::leader::{Event, Note, Reply, RequestId, Settings};
use leasehold_model::progress::Progress;
use leasehold_model::protocol::Renewal;
use leasehold_model::state::ClusterState;
use leasehold_model::steering::Steer;
use leasehold_model::timeline::ServerTimeline;
use leasehold_model::timeline::memory::TimelineMemory;
use leasehold_model::timeline::switchover::{ManagerList, ManagerNote, RunId};
use leasehold_model::{Address, ManagerId, Ttl};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const BASE: u64 = 1 << 32;

fn address(manager: usize) -> Address {
    format!("m{manager}:1").parse().unwrap()
}

const fn server(number: u32) -> ServerTimeline {
    ServerTimeline { system: 1, number }
}

fn defaults() -> Settings {
    Settings { lease: Ttl::from_ms(12_000).unwrap(), demotion_time: Some(Duration::from_secs(30)), ..settings() }
}

struct Cluster {
    w: World,
    /// The manager whose leadership `w` is.
    leader: usize,
    timeline: u32,
    memories: [TimelineMemory; 3],
    notes: BTreeMap<Address, Option<ManagerNote>>,
    renewing: Vec<u128>,
}

impl Cluster {
    /// Manager 0 leads two executors on timeline 1.
    fn new() -> Self {
        let mut c = Self {
            w: World::with(20, defaults()),
            leader: 0,
            timeline: 1,
            memories: [0, 1, 2].map(|at| TimelineMemory::new(address(at), RunId(0))),
            notes: (0..3).map(|at| (address(at), None)).collect(),
            renewing: vec![1, 2],
        };
        c.elect(0);
        for n in [1, 2] {
            c.w.ask_to_register(n, World::registration(n, &format!("e{n}"), &format!("e{n}:1")));
        }
        c.run(20);
        c.exchange(&[1, 2, 0]);
        c
    }

    fn end_leadership(&mut self) {
        self.memories[self.leader].follow(&self.w.core);
        self.memories[self.leader].stop_leading(self.w.core.manager());
    }

    /// Manager `at` takes over `state`. The former leader's process has not noticed that.
    fn take_over(&mut self, at: usize, timeline: u32, state: &ClusterState) {
        self.memories[self.leader].follow(&self.w.core);
        let state = state.clone().with_records(state.stored_records()).unwrap();
        let state = Arc::new(state.read_from_server(Some(server(timeline))));
        let manager = ManagerId::from_u128(self.w.core.manager().0.as_u128() + 1);
        let known = self.memories[at].begin_leading(self.w.now, manager, &state);
        self.w = World::take_over_knowing(known, state, defaults(), manager, self.w.now);
        self.leader = at;
        self.timeline = timeline;
    }

    fn change_server(&mut self, at: usize, timeline: u32, state: &ClusterState) {
        self.end_leadership();
        self.take_over(at, timeline, state);
    }

    fn elect(&mut self, at: usize) {
        self.change_server(at, self.timeline, &self.stored());
    }

    fn stored(&self) -> Arc<ClusterState> {
        Arc::clone(&self.w.stored)
    }

    /// These managers read the notes in turn, and write their own.
    fn exchange(&mut self, managers: &[usize]) {
        self.memories[self.leader].follow(&self.w.core);
        for &at in managers {
            let mut list = ManagerList { server: server(self.timeline), notes: self.notes.clone() };
            self.memories[at].read(self.w.now, &list);
            self.notes.insert(address(at), Some(self.memories[at].note()));
            if at == self.leader {
                list.notes.clone_from(&self.notes);
                self.w.step(Event::ManagersListed(Arc::new(list)));
            }
        }
    }

    fn renew(&mut self, n: u128) -> RequestId {
        let progress = Some(Progress { number: self.w.now.0, ..Progress::default() });
        self.w.ask_to_renew(Renewal { progress, ..self.w.renewal(n, self.w.up_to_date_claim(n), i64::MAX as u64) })
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.w.pass_time(Duration::from_secs(1));
            for n in self.renewing.clone() {
                self.renew(n);
            }
        }
    }

    /// Why the leader refuses a renewal. Empty if it grants.
    fn objection(&mut self) -> String {
        let request = self.renew(1);
        if let Reply::Granted(_) = self.w.replies[&request] {
            String::new()
        } else {
            self.w.refusal(request).to_string()
        }
    }

    fn waits(&mut self) -> bool {
        self.objection().contains("may have lost commits: no lease is granted")
    }

    fn steer(&mut self, steer: Steer) -> Reply {
        let request = RequestId(u64::MAX);
        self.w.step(Event::Steer { request, steer, by: None });
        self.w.replies.remove(&request).unwrap()
    }

    /// Makes one commit, and returns the state that lacks it.
    fn commit_beyond_the_replica(&mut self) -> Arc<ClusterState> {
        let replica = self.stored();
        assert_eq!(self.steer(Steer::Pause), Reply::Done);
        replica
    }
}

#[test]
fn a6_a_failover_costs_the_demotion_time_and_a_lease_and_gives_epochs_a_new_base() {
    let mut c = Cluster::new();
    let replica = c.commit_beyond_the_replica();
    c.change_server(1, 2, &replica);
    c.exchange(&[0, 2, 1]);
    c.renewing = vec![1];

    c.run(29);
    assert!(c.waits());
    c.run(1);
    assert_eq!(c.objection(), "");
    c.run(11);
    assert_eq!(c.w.owned(1), 10, "the former leader may have granted until the demotion");
    c.run(2);
    assert_eq!(c.w.owned(1), 20);
    assert_eq!(c.w.epochs().iter().filter(|epoch| epoch.get() == BASE + 1).count(), 10);
}

#[test]
fn a6_a_switchover_costs_no_wait_once_every_manager_has_appeared() {
    for successor in [0, 1] {
        let mut c = Cluster::new();
        let epochs = c.w.epochs();
        c.change_server(successor, 2, &c.stored());
        c.exchange(&[0, 1, successor]);
        assert!(c.waits(), "manager 2 may lead on the former primary");

        c.exchange(&[2, successor]);
        assert_eq!((c.objection(), c.w.noted(&Note::SwitchedOver)), (String::new(), 1));
        assert_eq!(c.w.epochs(), epochs);

        c.renewing = vec![1];
        c.run(13);
        assert_eq!(c.w.owned(1), 20, "a dead executor is replaced after one lease");
    }
}

#[test]
fn a6_a_leader_awaits_the_notes_until_it_has_read_one_of_every_manager() {
    let mut c = Cluster::new();
    assert!(!c.memories[0].awaits_runs());

    c.elect(1);
    c.memories[1].follow(&c.w.core);
    assert!(c.memories[1].awaits_runs(), "it has read no list as the leader");

    c.notes.insert(address(3), None);
    c.exchange(&[1]);
    assert!(c.memories[1].awaits_runs(), "manager 3 has no note yet");

    c.notes.insert(address(3), Some(TimelineMemory::new(address(3), RunId(0)).note()));
    c.exchange(&[1]);
    assert!(!c.memories[1].awaits_runs());
}

#[test]
fn a6_a_manager_that_still_leads_on_the_former_primary_does_not_appear() {
    let mut c = Cluster::new();
    c.take_over(1, 2, &c.stored());
    c.exchange(&[0, 2, 1]);
    assert!(c.waits());
}

#[test]
fn a6_a_manager_that_has_restarted_or_keeps_no_note_proves_no_switchover() {
    for restarts in [true, false] {
        let mut c = Cluster::new();
        c.change_server(1, 2, &c.stored());
        if restarts {
            c.memories[2] = TimelineMemory::new(address(2), RunId(1));
        } else {
            c.notes.insert(address(3), None);
        }
        c.exchange(&[0, 2, 1]);
        assert!(c.waits());
    }
}

#[test]
fn a6_a_write_on_the_new_timeline_does_not_hide_a_lost_commit_from_the_next_leader() {
    let mut c = Cluster::new();
    let replica = c.commit_beyond_the_replica();
    let lost = c.w.stored.revision;
    c.change_server(1, 2, &replica);
    c.steer(Steer::Pause);
    assert_eq!(c.w.stored.revision, lost);

    c.elect(2);
    c.exchange(&[0, 1, 2]);
    assert!(c.waits());
}

#[test]
fn a6_a_manager_that_has_appeared_grants_nothing_on_the_former_primary_for_the_demotion_time() {
    let mut c = Cluster::new();
    let former = c.stored();
    c.change_server(1, 2, &former);
    c.exchange(&[2]);
    c.change_server(2, 1, &former);

    c.run(29);
    assert!(c.objection().contains("just after a promotion to timeline 2"), "{}", c.objection());
    c.run(1);
    assert_eq!(c.objection(), "", "nobody has granted on the later timeline");
}

/// Leases were granted on timeline 2, and manager 0 has read that. Returns the former primary's state too.
fn failed_over() -> (Cluster, Arc<ClusterState>) {
    let mut c = Cluster::new();
    let former = c.stored();
    c.change_server(1, 2, &former);
    c.run(60);
    c.exchange(&[1, 0]);
    c.run(60);
    c.notes.values_mut().for_each(|note| *note = None);
    (c, former)
}

#[test]
fn a6_the_leader_and_a_standby_refuse_the_former_primary_until_an_operator_accepts_it() {
    for manager in [1, 0] {
        let (mut c, former) = failed_over();
        c.change_server(manager, 1, &former);
        c.run(100);
        assert!(c.objection().contains("accept-timeline 1"), "{}", c.objection());
        assert_eq!(c.w.stored.revision, former.revision);

        assert_eq!(c.steer(Steer::AcceptTimeline(1)), Reply::Done);
        c.elect(manager);
        c.exchange(&[0, 1, 2, manager]);
        assert!(c.waits());
        c.renewing = vec![1];
        c.run(43);
        assert_eq!(c.w.epochs().into_iter().max().unwrap().get(), 2 * BASE + 1);
    }
}

#[test]
fn a6_a_leader_that_has_missed_the_failover_hears_of_it_from_another_managers_note() {
    let (mut c, former) = failed_over();
    c.change_server(2, 1, &former);
    c.exchange(&[0, 2]);
    assert!(c.objection().contains("accept-timeline 1"), "{}", c.objection());
}
