//! A leader with real witnesses, and executors that renew, ride through or are gone.

mod going_back;
mod polls;
mod reports;
mod terms;
mod timelines;

use super::world::{World, executor, key_hash, settings};
use leasehold_model::leader::{Effect, Event, PollId, Reply, RequestId, Settings};
use leasehold_model::message::LeaseKey;
use leasehold_model::progress::Progress;
use leasehold_model::protocol::{Registration, Renewal};
use leasehold_model::timeline::ServerTimeline;
use leasehold_model::witness::{ExtensionRequest, Poll, PollAnswer, Terms, Witness};
use leasehold_model::{Address, ManagerId, Tick, Ttl};
use std::collections::BTreeMap;
use std::time::Duration;

const BASE: u64 = 1 << 32;

fn address(name: char) -> Address {
    format!("{name}:1").parse().unwrap()
}

fn seconds(seconds: u64) -> Ttl {
    Ttl::from_ms(seconds * 1000).unwrap()
}

/// One witness for each letter.
fn terms(list: &str) -> Terms {
    let managers = Vec::from_iter(list.chars().map(address)).try_into().unwrap();
    Terms { managers, lease: seconds(6), ride_through: seconds(300) }
}

fn witnessed(list: &str) -> Settings {
    let demotion_time = Some(Duration::from_secs(30));
    Settings { witnesses: Some(terms(list)), demotion_time, ..settings() }
}

fn request(witness: char) -> ExtensionRequest {
    ExtensionRequest {
        witness: address(witness),
        lease_key: LeaseKey([0; 32]),
        lease: seconds(6),
        ride_through_left: Duration::from_secs(200),
        timeline: None,
        serving: vec![leasehold_model::ShardId(0)],
    }
}

struct Cluster {
    w: World,
    witnesses: BTreeMap<Address, Witness>,
    /// Who renews each second.
    renewing: Vec<u128>,
    /// Who asks which witnesses each second.
    riding: Vec<(u128, &'static str)>,
    has_standby: bool,
}

impl Cluster {
    fn new(settings: Settings, executors: u128) -> Self {
        let witnesses = "abcde".chars().map(|it| (address(it), Witness::start(address(it), Tick::ZERO))).collect();
        let (w, renewing) = (World::with(20, settings), (1..=executors).collect());
        let mut cluster = Self { w, witnesses, renewing, riding: Vec::new(), has_standby: true };
        for n in 1..=executors {
            cluster.register(n);
        }
        cluster.run(20);
        cluster
    }

    fn register(&mut self, n: u128) -> RequestId {
        let registration = World::registration(n, &format!("e{n}"), &format!("e{n}:1"));
        self.w.ask_to_register(n, Registration { asks_witnesses: true, ..registration })
    }

    fn renewal(&self, n: u128) -> Renewal {
        let progress = Some(Progress { number: self.w.now.0, ..Progress::default() });
        Renewal { asks_witnesses: true, progress, ..self.w.renewal(n, self.w.up_to_date_claim(n), i64::MAX as u64) }
    }

    fn renew(&mut self, n: u128) -> RequestId {
        self.w.ask_to_renew(self.renewal(n))
    }

    /// The first renewal of each executor still names the former leader.
    fn fail_over(&mut self, settings: Settings) {
        let renewals = Vec::from_iter(self.renewing.iter().map(|n| self.renewal(*n)));
        let manager = ManagerId::from_u128(self.w.core.manager().0.as_u128() + 1);
        let stored = (*self.w.stored).clone().with_records(self.w.stored.stored_records()).unwrap();
        self.w = World::take_over(stored.into(), settings, manager, self.w.now);
        for renewal in renewals {
            self.w.ask_to_renew(renewal);
        }
    }

    /// A new leader finds the stored state on this timeline of system 1.
    fn promote(&mut self, number: u32) {
        self.start_on(ServerTimeline { system: 1, number }, witnessed("abc"));
    }

    fn start_on(&mut self, server: ServerTimeline, settings: Settings) {
        self.w.stored = (*self.w.stored).clone().read_from_server(Some(server)).into();
        self.fail_over(settings);
    }

    /// Why the leader refuses a renewal of `n`. Empty if it grants.
    fn objection(&mut self, n: u128) -> String {
        let request = self.renew(n);
        if let Reply::Granted(_) = self.w.replies[&request] {
            String::new()
        } else {
            self.w.refusal(request).to_string()
        }
    }

    fn extend(&mut self, n: u128, witnesses: &str) {
        for name in witnesses.chars() {
            self.witnesses.get_mut(&address(name)).unwrap().extend(self.w.now, &request(name), key_hash(n)).unwrap();
        }
    }

    fn take_polls(&mut self) -> Vec<(PollId, Poll)> {
        let polls = self.w.other.extract_if(.., |effect| matches!(effect, Effect::Poll { .. }));
        polls
            .filter_map(|effect| if let Effect::Poll { id, poll, .. } = effect { Some((id, poll)) } else { None })
            .collect()
    }

    fn answer(&mut self, polls: &[(PollId, Poll)]) {
        for (id, poll) in polls {
            let Some(witness) = self.witnesses.get_mut(&poll.witness) else { continue };
            let answer = PollAnswer { is_standby: self.has_standby, ..witness.poll(self.w.now, poll).unwrap() };
            self.w.step(Event::Polled(*id, poll.witness.clone(), answer));
        }
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds {
            self.w.pass_time(Duration::from_secs(1));
            for n in self.renewing.clone() {
                self.renew(n);
            }
            self.riding.clone().into_iter().for_each(|(n, witnesses)| self.extend(n, witnesses));
            let polls = self.take_polls();
            self.answer(&polls);
        }
    }

    fn is_registered(&self, n: u128) -> bool {
        self.w.stored.executor(executor(n)).is_some()
    }

    /// After how many seconds `n` is reaped.
    fn reaped_after(&mut self, n: u128) -> u32 {
        let reaped = |_: &u32| {
            self.run(1);
            !self.is_registered(n)
        };
        (1..1000).find(reaped).unwrap()
    }

    fn has_yielded(&self) -> bool {
        self.w.other.iter().any(|effect| matches!(effect, Effect::Yield(_)))
    }
}
