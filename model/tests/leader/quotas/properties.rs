//! Seeded runs with reservations of mixed sizes, lost answers and hints, late renewals, refused writes and failovers.

use super::fleet::Fleet;
use super::*;
use leasehold_model::leader::CommitFailure;
use xxhash_rust::xxh3::xxh3_64_with_seed;

fn disturb(fleet: &mut Fleet, pick: &mut impl FnMut(usize) -> usize) {
    let at = pick(3);
    match pick(100) {
        0..15 => _ = fleet.reserve(at, [1, 1, 1, 2, 5][pick(5)], MILLI * pick(200) as u32),
        15..25 if fleet.members[at].answer.take().is_some() => fleet.members[at].renew_soon(),
        25..30 => fleet.w.other.clear(),
        30..35 => _ = fleet.w.ask_to_renew(fleet.renewals[pick(fleet.renewals.len())].clone()),
        35..38 if !fleet.w.commits.is_empty() => fleet.w.fail_next(CommitFailure::Unavailable("away".into())),
        38 => fleet.w.fail_over(),
        _ => {}
    }
}

fn assert_within_limit(fleet: &mut Fleet, limit: Limit) {
    let (used, most): (u64, _) = match limit {
        Limit::Rate { rate, .. } => {
            (fleet.members.iter_mut().map(|it| it.account().share().rate).sum(), rate.nanos_per_second())
        }
        Limit::Concurrency { slots, .. } => {
            (fleet.members.iter().flat_map(|it| &it.running).map(|(_, ticket)| ticket.amount).sum(), slots)
        }
        Limit::Capacity { amount, .. } => (fleet.served().iter().sum(), amount),
    };
    assert!(used <= most, "{used} of {limit}");
}

#[test]
fn no_fault_takes_a_quota_above_its_limit_or_leaves_a_servable_reservation_waiting() {
    let definitions = [slots(6), capacity(60), rate("30/s", 6), rate("30/s", 30)];
    for seed in 0..96 {
        let definition = definitions[seed % 4];
        let definition = if seed % 8 < 4 { definition } else { rejecting(definition) };
        println!("seed {seed}: {definition:?}");
        let mut draws = 0_u64..;
        let mut pick = |below| xxh3_64_with_seed(&draws.next().unwrap().to_le_bytes(), seed as u64) as usize % below;
        let mut fleet = Fleet::new(definition, 3, MILLI * 10);
        fleet.run(SECOND * 3, |fleet, _| {
            disturb(fleet, &mut pick);
            assert_within_limit(fleet, definition.limit);
        });
        // One regular renewal makes up for lost hints. After it nothing may depend on another.
        fleet.members.iter_mut().for_each(|member| member.renew_soon());
        fleet.run(SECOND * 10, |fleet, _| assert_within_limit(fleet, definition.limit));
        fleet.assert_within_rate();
        let left = if definition == capacity(60) { 60 - fleet.served().iter().sum::<u64>() } else { u64::MAX };
        for member in &mut fleet.members {
            let demand = member.account().usage(fleet.w.now).demand;
            assert!(demand.total == 0 || demand.smallest > left, "{demand:?} waits: {:?}", fleet.w.quota());
        }
    }
}
