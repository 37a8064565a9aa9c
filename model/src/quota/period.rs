//! The calendar of renewing capacities, in UTC.

use super::Renews;

const DAY_MS: i64 = 86_400_000;
/// The Gregorian calendar repeats every 400 years.
const DAYS_IN_CYCLE: i64 = 146_097;

impl Renews {
    /// The end of the period that contains `at_ms`. Both are Unix milliseconds.
    #[must_use]
    pub fn period_end(self, at_ms: i64) -> i64 {
        let day = at_ms.div_euclid(DAY_MS);
        let days_left = match self {
            Self::Daily => 1,
            // Day 0 was a Thursday.
            Self::Weekly => 7 - (day + 3).rem_euclid(7),
            Self::Monthly => days_left_in_month(day),
        };
        (day + days_left).saturating_mul(DAY_MS)
    }
}

fn days_left_in_month(day: i64) -> i64 {
    let mut left = -day.rem_euclid(DAYS_IN_CYCLE);
    let mut year = 1970;
    loop {
        let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
        for days in [31, 28 + i64::from(leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31] {
            left += days;
            if left > 0 {
                return left;
            }
        }
        year += 1;
    }
}
