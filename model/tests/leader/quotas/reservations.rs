//! Q14: reservations of callers, which the leader stores.

use super::fleet::Fleet;
use super::*;
use crate::leader::world::LEASE;
use leasehold_model::command::{Command, Draft};
use leasehold_model::error::Refusal;
use leasehold_model::leader::{CommitFailure, RequestId};
use leasehold_model::quota::{
    MAX_PATIENCE, NewReservation, QuotaCommand, Renews, ReservationAction, ReservationCommand, ReservationId,
    ReservationKey, ReservationRequest, ReservationState,
};
use leasehold_model::refusal::QuotaExhausted;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const TTL: Duration = Duration::from_secs(600);
const GONE: Reply = Reply::Reservation(ReservationState::Gone);

fn opening(key: u128, amount: u64, waited: Duration) -> ReservationAction {
    let wanted = NewReservation { key: ReservationKey(key), amount, ttl: TTL };
    ReservationAction::Open { wanted, waited, patience: MAX_PATIENCE }
}

fn closed(used: u64) -> Reply {
    Reply::Reservation(ReservationState::Closed { used })
}

pub fn id(reply: &Reply) -> ReservationId {
    let Reply::Reservation(ReservationState::Open { id, .. }) = reply else { panic!("{reply:?}") };
    *id
}

pub fn exhausted(reply: &Reply) -> QuotaExhausted {
    let Reply::Refused(refusal) = reply else { panic!("{reply:?}") };
    let leasehold_model::error::Refusal::QuotaExhausted(exhausted) = refusal else { panic!("{refusal}") };
    exhausted.clone()
}

impl World {
    fn begin(&mut self, action: ReservationAction) -> RequestId {
        let request = self.request();
        self.step(Event::Reserve(request, ReservationRequest { resource: name(), action }));
        request
    }

    /// Waits for the answer.
    fn ask(&mut self, action: ReservationAction) -> Reply {
        let request = self.begin(action);
        if !self.replies.contains_key(&request) {
            self.pass_time(MAX_PATIENCE);
        }
        self.replies[&request].clone()
    }

    pub fn open(&mut self, key: u128, amount: u64) -> Reply {
        self.ask(opening(key, amount, Duration::ZERO))
    }

    pub fn close(&mut self, id: ReservationId, used: u64) -> Reply {
        self.ask(ReservationAction::Close(id, used))
    }
}

#[test]
fn q14_a_reservation_is_held_and_can_be_closed_through_failovers_without_any_executor() {
    let mut w = World::with_quota(slots(3), 0);
    let held = id(&w.open(1, 3));
    w.fail_over();
    assert_eq!(id(&w.open(1, 3)), held, "a repeated request gets the same one");
    assert!(exhausted(&w.open(2, 1)).waited);
    assert!(matches!(w.quota(), ResourceStatus { free: 0, reserved: 3, in_use: 3, .. }));
    assert_eq!(w.close(held, 0), closed(0));
    w.fail_over();
    assert_eq!((w.close(held, 2), w.open(1, 3), w.quota().free), (closed(0), closed(0), 3));
    assert!(matches!(w.open(1, 2), Reply::Refused(Refusal::InvalidField(_))), "another amount under the same key");
}

#[test]
fn q14_a_reservation_is_stored_before_it_is_told() {
    let mut w = World::with_quota(slots(1), 0);
    w.prompt = false;
    let [refused, next] = [1, 2].map(|key| w.begin(opening(key, 1, Duration::ZERO)));
    assert!(w.replies.keys().all(|request| *request < refused));
    w.fail_next(CommitFailure::Unavailable("the disk is full".into()));
    assert!(matches!(w.replies[&refused], Reply::Refused(Refusal::StoreUnavailable { .. })));
    w.pass_time(SECOND);
    let behind = w.begin(opening(3, 1, Duration::ZERO));
    w.fail_next(CommitFailure::Lost("deposed".into()));
    assert!(matches!(w.replies[&next], Reply::Unknown(_)));
    assert!(matches!(w.replies[&behind], Reply::Refused(Refusal::NotLeader { .. })));
}

#[test]
fn q14_a_ttl_can_be_extended_and_starts_anew_with_each_leader() {
    let mut w = World::with_quota(capacity(10), 0);
    let held = id(&w.open(1, 4));
    w.pass_time(TTL - SECOND);
    let extended = w.ask(ReservationAction::Extend(held, TTL * 2));
    assert_eq!(extended, Reply::Reservation(ReservationState::Open { id: held, amount: 4, ttl: TTL * 2 }));
    w.pass_time(TTL * 2 - SECOND);
    w.fail_over();
    w.pass_time(TTL * 2 - MILLI);
    assert_eq!((w.quota().reserved, w.quota().spent), (4, 0));
    w.pass_time(MILLI);
    assert_eq!((w.quota().reserved, w.quota().spent), (0, 4));
    assert_eq!([w.close(held, 0), w.ask(ReservationAction::Extend(held, TTL))], [GONE; 2]);
    w.pass_time(SECOND * 3700);
    assert_eq!(w.stored.stored_records().len(), 1, "only the resource is left");
    assert_ne!(id(&w.open(1, 4)), held);
    assert_eq!(w.close(held, 0), GONE, "an old id does not close a new reservation under its key");
}

#[test]
fn q14_a_leader_that_stood_still_expires_nothing_that_callers_could_not_extend() {
    let mut w = World::with_quota(slots(1), 0);
    w.open(1, 1);
    w.now = w.now.plus(TTL * 2);
    w.pass_time(SECOND);
    assert_eq!(w.quota().reserved, 1);
}

#[test]
fn q14_the_guard_record_of_0_1_7_is_no_resource_and_goes_with_the_last_reservation() {
    let guard = "quota/open.reservations.need.manager.0.1.1";
    let mut w = World::with_quota(slots(1), 0);
    let held = id(&w.open(1, 1));
    let mut records = w.stored.stored_records();
    records.insert(guard.to_owned(), "{}".to_owned());
    let loaded = (*w.stored).clone().with_records(records.clone()).unwrap();

    w.close(held, 0);
    w.stored.record_changes_since(&loaded).apply_to(&mut records);
    assert_eq!(records, w.stored.stored_records());
}

#[test]
fn q14_callers_are_served_in_the_order_in_which_they_first_asked_unless_they_have_left() {
    let mut w = World::with_quota(slots(1), 0);
    let held = id(&w.open(1, 1));
    w.pass_time(LEASE);
    let [late, early, gone] = [0, 10, 20].map(|waited| w.begin(opening(2 + u128::from(waited), 1, SECOND * waited)));
    w.step(Event::Withdraw(gone, name()));
    w.close(held, 0);
    assert!(!w.replies.contains_key(&late) && !w.replies.contains_key(&gone));
    w.close(id(&w.replies[&early]), 0);
    id(&w.replies[&late]);
}

#[test]
fn q14_a_reservation_counts_against_its_own_period_and_its_overrun_against_the_present_one() {
    let mut w = World::with_quota(waiting(Limit::Capacity { amount: 10, renews: Some(Renews::Daily) }), 0);
    w.step(Event::Utc(86_400_000 - 1000));
    let held = id(&w.open(1, 10));
    w.pass_time(SECOND);
    w.fail_over();
    assert_eq!((w.quota().free, w.close(held, 13), w.quota().free), (10, closed(13), 7));
}

#[test]
fn q12_a_budget_says_to_try_soon_while_it_is_only_reserved_and_never_once_it_is_spent_for_good() {
    for (renews, spent_ms) in [(Some(Renews::Daily), 86_400_000), (None, 0)] {
        let mut w = World::with_quota(rejecting(waiting(Limit::Capacity { amount: 10, renews })), 0);
        w.step(Event::Utc(0));
        let held = id(&w.open(1, 8));
        assert_eq!(exhausted(&w.open(2, 5)).retry_after_ms, 1000);
        w.close(held, 8);
        let refused = exhausted(&w.open(2, 5));
        assert_eq!((refused.retry_after_ms, refused.used, refused.waited), (spent_ms, 8, false));
    }
}

#[test]
fn callers_wait_out_a_limit_of_zero_and_are_refused_by_name_what_can_never_be_served() {
    let mut w = World::with_quota(slots(0), 0);
    let [small, large] = [1, 3].map(|amount| w.begin(opening(amount.into(), amount, Duration::ZERO)));
    w.define(slots(2));
    id(&w.replies[&small]);
    assert!(matches!(&w.replies[&large], Reply::Refused(Refusal::InvalidField(it)) if it.field == "amount"));

    let Reply::Refused(refusal) = World::with_quota(rate("600/min", 10), 0).open(1, 11) else { panic!() };
    assert!(refusal.to_string().contains("`burst`"), "{refusal}");
}

#[test]
fn q9_a_callers_debt_above_a_burst_makes_others_wait_also_after_a_crash() {
    let mut w = World::with_quota(rate("10/s", 10), 0);
    let held = id(&w.open(1, 10));
    w.close(held, 110);
    w.fail_over();
    assert_eq!(w.quota().deficit, 100);
    let began = w.now;
    let served = (0..10).any(|_| matches!(w.open(2, 1), Reply::Reservation(_)));
    assert!(served && (SECOND * 10..=SECOND * 12).contains(&w.now.since(began)), "{:?}", w.now.since(began));
}

#[test]
fn a_credit_forgives_a_rates_debt_once_and_adds_no_tokens() {
    let mut w = World::with_quota(rejecting(rate("10/s", 10)), 0);
    let held = id(&w.open(1, 10));
    w.close(held, 1_000_010);
    let credit = |amount, id| QuotaChange::Credit(name(), amount, leasehold_model::quota::CreditId::from_u128(id));
    for _ in 0..2 {
        assert_eq!((w.change(credit(400_000, 1)), w.quota().deficit), (Reply::Done, 600_000));
        w.fail_over();
    }
    assert_eq!(w.change(credit(9_000_000, 2)), Reply::Done);
    assert_eq!((w.quota().deficit, w.quota().free), (0, 0));
    assert!(matches!(w.change(credit(1, 3)), Reply::Refused(_)), "nothing is owed");
    w.pass_time(SECOND);
    id(&w.open(2, 10));
}

#[test]
fn a_limit_of_zero_is_called_paused() {
    let mut w = World::with_quota(rejecting(slots(0)), 0);
    assert!(exhausted(&w.open(1, 1)).to_string().contains("paused"));
}

/// Callers that always have five requests in line, and close each reservation after `lasts`.
#[derive(Default)]
struct Callers {
    asking: Vec<(RequestId, u128, leasehold_model::Tick)>,
    holding: Vec<(leasehold_model::Tick, ReservationId)>,
    keys: u128,
    served: u64,
}

impl Callers {
    fn advance(&mut self, w: &mut World, lasts: Duration) {
        for (request, key, since) in std::mem::take(&mut self.asking) {
            match w.replies.remove(&request) {
                None => self.asking.push((request, key, since)),
                Some(reply @ Reply::Reservation(_)) => {
                    self.served += 1;
                    self.holding.push((w.now.plus(lasts), id(&reply)));
                }
                Some(_) => self.asking.push((w.begin(opening(key, 1, w.now.since(since))), key, since)),
            }
        }
        while self.asking.len() < 5 {
            self.keys += 1;
            self.asking.push((w.begin(opening(self.keys, 1, Duration::ZERO)), self.keys, w.now));
        }
        let now = w.now;
        for (_, id) in self.holding.extract_if(.., |(end, _)| *end <= now) {
            w.begin(ReservationAction::Close(id, 1));
        }
    }
}

#[test]
fn q10_callers_and_busy_executors_each_get_a_fair_part() {
    let lasts = MILLI * 200;
    for (definition, most) in [(slots(6), 600), (slots(1), 100), (rate("30/s", 30), 630), (rate("2/s", 1), 41)] {
        let (mut fleet, mut callers) = (Fleet::new(definition, 2, MILLI * 5), Callers::default());
        let executors = fleet.run(SECOND * 20, |fleet, _| {
            (0..2).for_each(|at| fleet.saturate(at, 5, lasts));
            callers.advance(&mut fleet.w, lasts);
        });
        let served = [executors[0], executors[1], callers.served];
        let all: u64 = served.iter().sum();
        assert!(all <= most && all >= most * 3 / 4 && served.iter().all(|it| *it >= all / 5), "{served:?} of {most}");
    }
}

#[test]
fn q1_no_fault_lets_callers_and_executors_together_hold_more_than_the_limit() {
    for seed in 0..40 {
        let mut draws = 0_u64..;
        let mut pick = |below| xxh3_64_with_seed(&draws.next().unwrap().to_le_bytes(), seed) % below;
        let (mut fleet, mut callers) = (Fleet::new(slots(4), 2, MILLI * 10), Callers::default());
        fleet.run(SECOND * 4, |fleet, _| {
            match pick(100) {
                0..20 => _ = fleet.reserve(pick(2) as usize, 1 + pick(2), MILLI * pick(200) as u32),
                20..22 if !fleet.w.commits.is_empty() => fleet.w.fail_next(CommitFailure::Unavailable("away".into())),
                22 => {
                    fleet.w.fail_over();
                    for (request, key, _) in &mut callers.asking {
                        *request = fleet.w.begin(opening(*key, 1, Duration::ZERO));
                    }
                }
                _ => callers.advance(&mut fleet.w, MILLI * 100),
            }
            let running = fleet.members.iter().flat_map(|it| &it.running).map(|(_, ticket)| ticket.amount);
            assert!(running.sum::<u64>() + callers.holding.len() as u64 <= 4, "seed {seed}");
        });
        assert!(callers.served > 0, "seed {seed}");
    }
}

#[test]
fn q1_one_write_opens_each_reservation_that_fits_beside_those_before_it() {
    for (amounts, out) in [([4, 4, 4, 2], 10), ([1, 9, 1, 1], 10), ([3, 3, 3, 3], 9)] {
        let w = World::with_quota(capacity(10), 0);
        let wanted =
            (1..).zip(amounts).map(|(key, amount)| NewReservation { key: ReservationKey(key), amount, ttl: TTL });
        let open = QuotaCommand::Reservations(name(), ReservationCommand::Open(wanted.collect()));

        let mut draft = Draft::on(&w.stored);
        assert!(draft.apply(&Command::Quota(open)).is_ok());
        let (state, _) = draft.finish();

        assert_eq!(state.quotas().out(&name()), out, "{amounts:?}");
    }
}
