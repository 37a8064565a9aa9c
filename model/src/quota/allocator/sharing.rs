//! The arithmetic that divides a limit fairly.

use crate::quota::{NANO, Share, sum};

/// While some executors have no share, the leader keeps the rate divided by this for its own bucket. The first
/// reservations of those executors are served from there.
const RESERVE_PARTS: u64 = 50;
/// An executor's bucket should hold the tokens for at least this many reservations. If calls arrive unevenly, a smaller
/// bucket refuses some although their average is well below its rate.
const USEFUL_BUCKET: u64 = 4;
/// Up to this many reservations per second, it is cheap to ask the leader for each one. Such a rate is not divided if
/// the executors' buckets would be smaller than `USEFUL_BUCKET`.
const CHEAP_CALLS: u64 = 20;
/// A rate below this (ten units per minute) is not divided among several users. Tokens that lie unused at one executor
/// would take too long to replace for the others.
const SLOW_RATE: u64 = NANO / 6;

/// `amount * part / whole`, rounded down.
pub(super) fn scale(amount: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(amount) * u128::from(part) / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}

/// The max-min fair level: the most that any user gets of `whole`, if the smallest wants are met first and the rest is
/// split evenly.
pub(super) fn fair_level(whole: u64, wants: impl Iterator<Item = u64>) -> u64 {
    let mut wants: Vec<u64> = wants.collect();
    wants.sort_unstable();
    let mut left = whole;
    for (at, want) in wants.iter().enumerate() {
        let level = left / (wants.len() - at) as u64;
        if *want > level {
            return level;
        }
        left -= want;
    }
    whole
}

/// Divides a rate. In each want, `burst` is the size of one reservation.
///
/// The rate goes to the smallest wants first, and what is left is split evenly among all `executors`. Of the burst,
/// each user first gets enough for one reservation. Half of the remaining burst is split evenly, and the other half in
/// proportion to the users' rates.
///
/// The leader keeps the parts of the executors that want nothing. It keeps everything if the rate or the burst is too
/// small to divide.
pub(super) fn share_out(whole: Share, wants: &[Share], executors: u64) -> Vec<Share> {
    let users = wants.len() as u64;
    let sizes = sum(wants.iter().map(|want| want.burst));
    let cheap = wants.iter().all(|want| whole.rate / want.burst.max(1) <= CHEAP_CALLS * NANO);
    let better_together = whole.rate < SLOW_RATE || (cheap && sizes * USEFUL_BUCKET > whole.burst);
    if sizes > whole.burst || (users > 1 && better_together) {
        return vec![Share::default(); wants.len()];
    }

    let spare = whole.burst - sizes;
    // If no burst is spare, the leader's bucket could hold no tokens. So no part of the rate is left to it.
    let parts = if spare == 0 { users } else { executors.max(users) };
    let rate = whole.rate - if parts > users { whole.rate / RESERVE_PARTS } else { 0 };
    let level = fair_level(rate, wants.iter().map(|want| want.rate));
    let left = rate - sum(wants.iter().map(|want| want.rate.min(level)));

    let share = |want: &Share| {
        let rate = want.rate.min(level) + left / parts;
        Share { rate, burst: want.burst + (spare / parts + scale(spare, rate, whole.rate)) / 2 }
    };
    wants.iter().map(share).collect()
}
