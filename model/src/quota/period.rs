//! The calendar of renewing capacities, in UTC.

use super::Renews;
use chrono::{Datelike, Days, NaiveDate};

const DAY_MS: i64 = 86_400_000;
/// The Gregorian calendar repeats every 400 years, weekdays included.
const DAYS_IN_CYCLE: i64 = 146_097;

impl Renews {
    /// The end of the period that contains `at_ms`. Both are Unix milliseconds.
    #[must_use]
    pub fn period_end(self, at_ms: i64) -> i64 {
        let day = at_ms.div_euclid(DAY_MS);
        // The same day in the first cycle after 1970, because chrono's dates do not span every `i64`.
        let date = NaiveDate::default() + Days::new(day.rem_euclid(DAYS_IN_CYCLE).unsigned_abs());
        let days_left = match self {
            Self::Daily => 1,
            Self::Weekly => 7 - date.weekday().num_days_from_monday(),
            Self::Monthly => u32::from(date.num_days_in_month()) - date.day0(),
        };
        (day + i64::from(days_left)).saturating_mul(DAY_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_instant_has_a_period() {
        for renews in [Renews::Daily, Renews::Weekly, Renews::Monthly] {
            assert_eq!(renews.period_end(i64::MAX), i64::MAX);
            assert!((i64::MIN + 1..=i64::MIN + 31 * DAY_MS).contains(&renews.period_end(i64::MIN)));
        }
        // 1969-12-31 was a Wednesday.
        assert_eq!((Renews::Weekly.period_end(-1), Renews::Monthly.period_end(-1)), (4 * DAY_MS, 0));
    }
}
