//! Quotas on the wire. Each number in a sample is different, so that two fields cannot be swapped unnoticed.

use super::samples;
use crate::{decode, encode, wire};
use leasehold_model::quota::*;
use std::time::Duration;

fn name(text: &str) -> ResourceName {
    ResourceName::new(text).unwrap()
}

fn definitions() -> Definitions {
    let limits = [
        ("api", Limit::Rate { rate: "600/min".parse().unwrap(), burst: 100 }),
        ("jobs", Limit::Concurrency { slots: 20, linger_ms: 30_000 }),
        ("budget", Limit::Capacity { amount: 5000, renews: Some(Renews::Monthly) }),
    ];
    limits.map(|(it, limit)| (name(it), Definition { limit, when_exhausted: WhenExhausted::Reject })).into()
}

pub(super) fn report() -> QuotaReport {
    let demand = Demand { total: 9, first: 8, smallest: 7, waited_ms: 10, tokens: 11 };
    let usage = Usage { number: 1, granted: 2, returned: 3, spent: 4, in_use: 5, refused: 6, debt: 0, demand };
    QuotaReport { number: 12, catalog_version: u64::MAX, usage: [(name("api"), usage)].into() }
}

pub(super) fn grant() -> QuotaGrant {
    let full = Allotment {
        number: 1,
        granted: 2,
        keep: Some(0),
        return_idle: true,
        period_left: Some(Duration::from_millis(3)),
        share: Share { rate: 4, burst: 5 },
        tokens: 6,
        confirm: false,
        supply: Supply::Exhausted { available: 7, retry_after: Some(Duration::from_millis(8)) },
        used: 9,
        returnable: 0,
    };
    let supply = Supply::Pending { ask_again: Duration::from_millis(10) };
    QuotaGrant {
        catalog_version: 11,
        catalog: Some(Catalog { resources: definitions(), removed: [name("old")].into() }.into()),
        allotments: [(name("api"), full), (name("jobs"), Allotment { supply, confirm: true, ..Allotment::default() })]
            .into(),
    }
}

pub(super) fn credit() -> QuotaChange {
    QuotaChange::Credit(name("budget"), 5, CreditId::from_u128(6))
}

pub(super) fn statuses() -> Vec<ResourceStatus> {
    let holder = HolderStatus {
        executor: samples::owner().executor,
        name: samples::owner().name,
        held: 1,
        in_use: 2,
        spent: 3,
        rate_nanos: 4,
        waiting: 5,
        waited_ms: 6,
        lingers_ms: Some(7),
    };
    vec![ResourceStatus {
        name: name("api"),
        definition: definitions()["api"],
        removed: true,
        free: 8,
        held: 9,
        in_use: 10,
        reserved: 0,
        spent: 11,
        written_off: 12,
        deficit: 13,
        waiting: 14,
        renews_in_ms: Some(15),
        holders: vec![holder],
        reservations: Vec::new(),
    }]
}

#[test]
fn a_quota_report_that_cannot_be_right_is_refused_by_its_field() {
    let refused = |change: fn(&mut Vec<wire::QuotaUsage>)| {
        let mut report = encode::quota::report(&report());
        change(&mut report.usage);
        decode::quota::report(report).unwrap_err().field
    };
    assert_eq!(refused(|usage| usage[0].resource.clear()), "quotas.usage[0].resource");
    assert_eq!(refused(|usage| usage[0].returned = u64::MAX), "quotas.usage[0].returned");
    assert_eq!(refused(|usage| usage[0].demand.as_mut().unwrap().first = 10), "quotas.usage[0].demand.first");
    assert_eq!(refused(|usage| usage.push(usage[0].clone())), "quotas.usage");
}

/// The samples above are compared with the bytes of a release, so they leave these fields empty.
#[test]
fn debts_and_reservations_survive_the_wire() {
    let (id, ttl) = (ReservationId { key: ReservationKey(1), opened: 2 }, Duration::from_millis(3));
    let (mut report, mut grant, mut statuses) = (report(), grant(), statuses());
    report.usage.get_mut("api").unwrap().debt = 21;
    grant.allotments.get_mut("api").unwrap().returnable = 22;
    (statuses[0].reserved, statuses[0].reservations) = (23, vec![ReservationStatus { id, amount: 24, ttl_ms: 25 }]);
    assert_eq!(decode::quota::report(encode::quota::report(&report)), Ok(report));
    assert_eq!(decode::quota::grant(encode::quota::grant(&grant)), Ok(grant));
    assert_eq!(decode::quota::statuses(encode::quota::statuses(statuses.clone())), Ok(statuses));
    let free = QuotaChange::Free(name("jobs"), Some(samples::owner().name));
    assert_eq!(decode::quota::change(encode::quota::change(free.clone())), Ok(free));

    let wanted = NewReservation { key: id.key, amount: 4, ttl };
    let open = ReservationAction::Open { wanted, waited: ttl * 2, patience: ttl * 3 };
    for action in [open, ReservationAction::Extend(id, ttl), ReservationAction::Close(id, 0)] {
        let request = ReservationRequest { resource: name("jobs"), action };
        assert_eq!(
            decode::quota::reservation_request(encode::quota::reservation_request(request.clone())),
            Ok(request)
        );
    }
    for state in
        [ReservationState::Open { id, amount: 4, ttl }, ReservationState::Closed { used: 0 }, ReservationState::Gone]
    {
        assert_eq!(decode::quota::reservation_state(encode::quota::reservation_state(state)), Ok(state));
    }
}
