//! Followers, and hosts that are unfit or refuse shards (E4, E9).

use super::world::{LEASE, World, executor, key_hash, settings};
use leasehold_model::error::Refusal;
use leasehold_model::host_report::{HostReport, ShardRefusal};
use leasehold_model::leader::{Effect, Note, RequestId};
use leasehold_model::message::Weight;
use leasehold_model::protocol::{Registration, Renewal};
use leasehold_model::{ExecutorId, ManagerId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const fn follower(n: u128) -> u128 {
    ExecutorId::from_u128(n).into_follower().0.as_u128()
}

const H1: u128 = follower(1);
const H2: u128 = follower(2);
const H3: u128 = follower(3);
const SHARD: ShardId = ShardId(0);
const SECOND: Duration = Duration::from_secs(1);

/// A leader, and hosts that refuse what they `cannot` serve and let go at once.
struct Hosts {
    w: World,
    reports: BTreeMap<u128, HostReport>,
    cannot: BTreeSet<(u128, ShardId)>,
    /// Who refused an offer, in order.
    refusals: Vec<u128>,
}

fn register(w: &mut World, registration: Registration, report: HostReport) -> RequestId {
    w.ask_to_register(registration.executor.0.as_u128(), Registration { report, ..registration })
}

fn unfit(number: u64) -> HostReport {
    HostReport { number, unfit: Some("disk gone".to_owned()), ..HostReport::default() }
}

impl Hosts {
    fn new(shards: u32, all: &[u128]) -> Self {
        let mut hosts =
            Self { w: World::new(shards), reports: BTreeMap::new(), cannot: BTreeSet::new(), refusals: Vec::new() };
        all.iter().for_each(|n| hosts.join(*n, 100));
        hosts
    }

    fn join(&mut self, n: u128, weight: u32) {
        let registration = World::registration(n, &format!("h{}", n & 0xff), "127.0.0.1:80");
        let report = self.reports.entry(n).or_default().clone();
        register(&mut self.w, Registration { weight: Weight::new(weight).unwrap(), ..registration }, report);
        self.settle();
    }

    fn renew(&mut self, n: u128) {
        let (claim, report) = (self.w.up_to_date_claim(n), self.reports.get_mut(&n).unwrap());
        for (shard, epoch) in claim.shards.iter() {
            if !self.cannot.contains(&(n, shard)) {
                report.refusals.remove(&shard);
            } else if report.refused_at(shard) != Some(epoch) {
                report.refusals.insert(shard, ShardRefusal { epoch, reason: format!("no database {}", n & 0xff) });
                self.refusals.push(n);
            }
        }
        report.number += 1;
        self.w.ask_to_renew(Renewal { report: report.clone(), ..self.w.renewal(n, claim, u64::MAX) });
    }

    fn settle(&mut self) {
        for _ in 0..200 {
            let before = self.w.stored.revision;
            self.reports.clone().into_keys().for_each(|n| self.renew(n));
            if self.w.stored.revision == before {
                return;
            }
        }
        panic!("shards move without end: {:?}", self.w.epochs());
    }

    fn live(&mut self, span: Duration) {
        for _ in 0..span.as_secs() {
            self.w.pass_time(SECOND);
            self.settle();
        }
    }

    fn fail_over(&mut self) {
        self.w = World::take_over(Arc::clone(&self.w.stored), settings(), ManagerId::from_u128(2), self.w.now);
    }

    fn explain(&self) -> String {
        self.w.core.explain(self.w.now, SHARD).unwrap().because.join("\n")
    }
}

/// Case 68.
#[test]
fn a_refused_shard_goes_to_another_host_and_is_not_offered_to_the_refuser_again() {
    let mut hosts = Hosts::new(4, &[H1, H2]);
    let other = hosts.w.stored.shard(ShardId(1)).copied();
    assert_eq!(hosts.w.owners()[..2], [Some(executor(H2)); 2]);
    hosts.cannot.insert((H2, SHARD));
    hosts.live(LEASE * 3);
    assert_eq!(hosts.w.owners()[0], Some(executor(H1)));
    assert_eq!((hosts.w.owned(H1), hosts.w.owned(H2)), (2, 2));
    assert_eq!(hosts.refusals, [H2]);
    assert_eq!(hosts.w.stored.shard(ShardId(1)).copied(), other);
    assert!(hosts.w.core.status(hosts.w.now).troubles.is_empty());
}

/// Cases 68 and 73.
#[test]
fn a_shard_that_all_refuse_is_shown_with_every_reason() {
    let mut hosts = Hosts::new(2, &[H1, H2]);
    hosts.cannot.extend([(H1, SHARD), (H2, SHARD)]);
    hosts.settle();
    let status = hosts.w.core.status(hosts.w.now);
    let trouble = "shard 0 is refused by every executor that could take it: h1: no database 1; h2: no database 2";
    assert_eq!(status.troubles, [trouble]);
    assert_eq!(status.unassigned_because.unwrap(), "every executor that could take it has refused it (shards 0)");
    let reasons = "h1 refused it at epoch 3: no database 1\nh2 refused it at epoch 2: no database 2";
    assert!(hosts.explain().ends_with(&format!("{reasons}\nit is offered again in 10000 ms")), "{}", hosts.explain());
    assert_eq!(hosts.w.noted(&Note::Unable { unfit: 0, refused: 1 }), 1);
}

#[test]
fn offers_of_a_shard_that_all_refuse_become_rare_and_go_round_until_one_is_accepted() {
    let mut hosts = Hosts::new(1, &[H1, H2]);
    hosts.cannot.extend([(H1, SHARD), (H2, SHARD)]);
    hosts.settle();
    hosts.refusals.clear();
    for (seconds, host) in [(10, H1), (20, H2), (40, H1), (80, H2), (120, H1), (120, H2)] {
        hosts.live(SECOND * (seconds - 1));
        assert!(hosts.refusals.is_empty(), "before {seconds} s");
        hosts.live(SECOND);
        assert_eq!(std::mem::take(&mut hosts.refusals), [host]);
    }
    hosts.cannot.remove(&(H2, SHARD));
    hosts.live(LEASE * 4);
    assert_eq!(hosts.w.owned(H2), 1);
}

/// E1, case 69.
#[test]
fn an_unfit_host_hands_everything_over_and_gets_nothing_until_it_is_fit() {
    let mut hosts = Hosts::new(4, &[H1, H2]);
    hosts.reports.insert(H1, unfit(100));
    hosts.renew(H1);
    assert_eq!((hosts.w.releasing(H1).len(), hosts.w.owned(H2)), (2, 2), "a report frees nothing");
    hosts.live(LEASE);
    assert_eq!(hosts.w.owned(H2), 4);
    assert!(hosts.w.core.status(hosts.w.now).troubles[0].starts_with("h1 is unfit: disk gone"));
    hosts.reports.get_mut(&H1).unwrap().unfit = None;
    hosts.settle();
    assert_eq!(hosts.w.owned(H1), 2);
}

#[test]
fn the_report_of_a_registration_counts_and_an_older_one_does_not_replace_it() {
    let mut w = World::new(4);
    register(&mut w, World::registration(H1, "h1", "127.0.0.1:80"), unfit(1));
    w.renew(H1);
    let why = w.core.status(w.now).unassigned_because;
    assert_eq!(why.unwrap(), "every executor that could take it is unfit (shards 0-3)");
}

/// L2, for every way in which three hosts can refuse three of seven shards.
#[test]
fn any_refusals_come_to_rest_and_a_failover_then_moves_nothing() {
    for pattern in 0..512_u32 {
        let mut hosts = Hosts::new(7, &[]);
        let pairs = [H1, H2, H3].into_iter().flat_map(|n| [0, 1, 6].map(|shard| (n, ShardId(shard))));
        hosts.cannot = pairs.enumerate().filter(|(bit, _)| (pattern >> bit) & 1 == 1).map(|(_, pair)| pair).collect();
        for (n, weight) in [(H1, 100), (H2, 100 + pattern % 3 * 300), (H3, 100 + pattern % 5 * 200)] {
            hosts.join(n, weight);
        }
        for (shard, row) in hosts.w.stored.shards() {
            let mut able = [H1, H2, H3].into_iter().filter(|n| !hosts.cannot.contains(&(*n, shard))).peekable();
            assert!(
                able.peek().is_none() || able.any(|n| row.state.owner() == Some(executor(n))),
                "{pattern}: {shard}"
            );
        }
        hosts.fail_over();
        hosts.settle();
        assert!(hosts.w.written.is_empty(), "{pattern}: {:?}", hosts.w.written);
    }
}

/// L2. Without the unfit host, quotas would give the light one a shard.
#[test]
fn a_new_leader_does_not_take_a_host_for_fit_before_it_has_reported() {
    let mut hosts = Hosts::new(4, &[]);
    hosts.reports.insert(H3, unfit(1));
    for (n, weight) in [(H3, 100), (H1, 1000), (H2, 100)] {
        hosts.join(n, weight);
    }
    hosts.fail_over();
    hosts.settle();
    assert!(hosts.w.written.is_empty(), "{:?}", hosts.w.written);
}

#[test]
fn a_follower_is_never_dialled_not_even_by_a_new_leader() {
    let mut hosts = Hosts::new(4, &[H1]);
    for _ in 0..2 {
        hosts.live(LEASE * 2);
        assert!(!hosts.w.other.iter().any(|effect| matches!(effect, Effect::OpenSession(..) | Effect::Look(..))));
        hosts.fail_over();
    }
}

/// R36
#[test]
fn a_stream_is_only_for_a_registered_follower_with_its_key() {
    let Hosts { mut w, .. } = Hosts::new(1, &[H1]);
    w.register(9);
    let open = |n, key| w.core.first_push(executor(n), key_hash(key)).map(|push| push.set.shards.len());
    assert_eq!(open(H1, H1), Ok(1));
    assert!(matches!(open(H1, H2), Err(Refusal::BadCredential(_))));
    assert_eq!(open(H2, H2), Err(Refusal::UnknownExecutor));
    assert!(matches!(open(9, 9), Err(Refusal::InvalidField(_))));
}

/// R35, case 72.
#[test]
fn a_follower_takes_a_name_only_by_asking_again_and_waits_for_the_old_lease() {
    let Hosts { mut w, .. } = Hosts::new(4, &[H1]);
    let ask = |w: &mut World, number| {
        register(w, World::registration(H2, "h1", "127.0.0.1:80"), HostReport { number, ..HostReport::default() })
    };
    for copy in [ask(&mut w, 0), ask(&mut w, 0)] {
        assert!(matches!(w.refusal(copy), Refusal::NameTaken { .. }));
    }
    w.pass_time(LEASE - SECOND);
    let retry = ask(&mut w, 1);
    w.grant(retry);
    assert_eq!((w.releasing(H1).len(), w.probes.len()), (4, 0));
    w.pass_time(SECOND);
    assert_eq!(w.owned(H2), 4);
}

/// R35
#[test]
fn a_process_that_answers_at_the_address_of_a_follower_does_not_free_its_shards() {
    let Hosts { mut w, .. } = Hosts::new(4, &[H1]);
    w.take_name(9, World::registration(9, "h1", "127.0.0.1:80"));
    assert_eq!(w.releasing(H1).len(), 4);
}

/// Case 66.
#[test]
fn explain_says_whom_a_slow_hand_over_waited_for() {
    let mut hosts = Hosts::new(1, &[H1, H2]);
    hosts.w.drain("h1", true);
    hosts.w.pass_time(SECOND * 10);
    hosts.settle();
    assert!(hosts.explain().ends_with("its last hand-over waited 10000 ms for h1 to let go"), "{}", hosts.explain());
}

/// E11
#[test]
fn hosts_that_name_no_service_are_accepted_without_a_note() {
    let mut settings = settings();
    settings.program.service = "carts".parse().ok();
    let program = settings.program.clone();
    let mut w = World::with(4, settings);
    w.ask_to_register(H1, Registration { program, ..World::registration(H1, "named", "127.0.0.1:80") });
    w.ask_to_register(H2, World::registration(H2, "unnamed", "127.0.0.1:81"));
    let renewal = w.renew(H2);
    w.grant(renewal);
    assert_eq!(w.full_status().notes, [""; 0]);
}
