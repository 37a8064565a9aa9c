//! The arithmetic that divides a limit fairly.

use crate::quota::{NANO, Share, sum};

/// While some executors have no share, one part in this many of a rate fills the leader's bucket for their first calls.
const RESERVE_PARTS: u64 = 50;
/// A bucket for fewer reservations than this refuses well below its rate when calls come unevenly.
const USEFUL_BUCKET: u64 = 4;
/// Up to this many reservations a second, a call to the leader for each is better than buckets that small.
const CHEAP_CALLS: u64 = 20;
/// Below ten units a minute, tokens that another executor has saved would be missed for a long time.
const SLOW_RATE: u64 = NANO / 6;

/// `amount * part / whole`, rounded down.
pub(super) fn scale(amount: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(amount) * u128::from(part) / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}

/// The most that anybody gets of `whole` when wants are met from the smallest up.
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
/// Wants are met from the smallest up, and the rest goes evenly to all `executors`. Each gets burst for one
/// reservation; of the remaining burst half goes evenly and half with the rate. The parts of executors without a want
/// stay with the leader. So does everything if the rate or the burst is too small to divide.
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
