//! What an operator defines: a resource's name and its limit.

use crate::ids::InvalidValue;
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

/// The most resources of a cluster. The number is limited because the write that removes an executor may change the row
/// of every resource.
pub const MAX_RESOURCES: usize = 100;
/// The greatest capacity or credit. JSON readers keep numbers of this size exact.
pub const MAX_AMOUNT: u64 = 1_000_000_000_000_000;
/// The longest `linger`.
pub const MAX_LINGER: Duration = Duration::from_hours(24);
/// A billion. Shares of a rate are counted in billionths of a unit per second. It is also the greatest rate, burst and
/// concurrency.
pub const NANO: u64 = 1_000_000_000;

/// A resource's name: 1 to 64 letters, digits, `_` or `-`. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ResourceName(Arc<str>);

impl ResourceName {
    /// Checks and wraps `text`.
    ///
    /// # Errors
    /// If `text` is not a valid name. The error names the field `resource`.
    pub fn new(text: impl AsRef<str>) -> Result<Self, InvalidValue> {
        let text = text.as_ref();
        if (1..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b)) {
            Ok(Self(text.into()))
        } else {
            Err(InvalidValue::new("resource", text, "1 to 64 of letters, digits, '_', '-'"))
        }
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for ResourceName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for ResourceName {
    type Error = InvalidValue;
    fn try_from(text: String) -> Result<Self, InvalidValue> {
        Self::new(text)
    }
}

impl From<ResourceName> for String {
    fn from(name: ResourceName) -> Self {
        name.as_str().to_owned()
    }
}

impl FromStr for ResourceName {
    type Err = InvalidValue;
    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        Self::new(text)
    }
}

impl fmt::Display for ResourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An enum whose variants are written as words. Parsing also accepts the words after `|`.
macro_rules! words {
    ($(#[$meta:meta])* $name:ident, $field:literal, { $($(#[$doc:meta])* $variant:ident = $word:literal $(| $alias:literal)*,)+ }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum $name {
            $($(#[$doc])* #[serde(rename = $word)] $variant,)+
        }

        impl $name {
            /// The word for it.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }
        }

        impl FromStr for $name {
            type Err = InvalidValue;
            fn from_str(text: &str) -> Result<Self, InvalidValue> {
                match text {
                    $($word $(| $alias)* => Ok(Self::$variant),)+
                    _ => Err(InvalidValue::new($field, text, format!("one of {}", [$($word),+].join(", ")))),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

words! {
    /// What a resource limits. It is fixed for a name.
    Kind, "kind", {
        /// Units per time.
        Rate = "rate",
        /// Slots in use at once.
        Concurrency = "concurrency",
        /// Units in all, or per calendar period.
        Capacity = "capacity",
    }
}

words! {
    /// The time that a rate refers to.
    TimeUnit, "rate", {
        /// A second.
        Second = "s" | "sec" | "secs" | "second" | "seconds",
        /// A minute.
        Minute = "min" | "m" | "mins" | "minute" | "minutes",
        /// An hour.
        Hour = "h" | "hr" | "hrs" | "hour" | "hours",
        /// 24 hours.
        Day = "day" | "d" | "days",
    }
}

words! {
    /// When a capacity is full again: at 00:00 UTC.
    Renews, "renews", {
        /// Each day.
        Daily = "daily",
        /// Each Monday.
        Weekly = "weekly",
        /// On the first of each month.
        Monthly = "monthly",
    }
}

words! {
    /// What happens to a reservation when nothing is left.
    #[derive(Default)]
    WhenExhausted, "when_exhausted", {
        /// It waits, within the caller's deadline.
        #[default]
        Wait = "wait",
        /// It is refused.
        Reject = "reject",
    }
}

/// Units per time, written `600/min`. Parsing also takes `10k/min`, `2M/day`, `600 / min` and `900/15min`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rate {
    /// How many units, at most [`NANO`].
    pub amount: u64,
    /// In what time.
    pub per: TimeUnit,
}

impl Rate {
    /// In billionths of a unit per second, rounded down: the unit of [`Share::rate`](super::Share::rate).
    #[must_use]
    pub const fn nanos_per_second(self) -> u64 {
        self.amount.saturating_mul(NANO) / self.seconds()
    }

    /// The length of `per`.
    #[must_use]
    pub const fn seconds(self) -> u64 {
        match self.per {
            TimeUnit::Second => 1,
            TimeUnit::Minute => 60,
            TimeUnit::Hour => 3600,
            TimeUnit::Day => 86_400,
        }
    }
}

/// The amount of a rate: a whole number, with `k` for thousands or `M` for millions.
fn parse_amount(text: &str) -> Option<u64> {
    let (digits, factor) = if let Some(digits) = text.strip_suffix(['k', 'K']) {
        (digits, 1000)
    } else if let Some(digits) = text.strip_suffix('M') {
        (digits, 1_000_000)
    } else {
        (text, 1)
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

/// The time of a rate, such as `min` or `15min`.
fn parse_period(text: &str) -> Option<(NonZeroU64, TimeUnit)> {
    let (count, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let count = if count.is_empty() { NonZeroU64::MIN } else { count.parse().ok()? };
    let unit = unit.trim_start().parse().ok()?;
    Some((count, unit))
}

impl FromStr for Rate {
    type Err = InvalidValue;

    /// Parses a rate. A period of several units, as in `900/15min`, is converted to a single unit: the written one, or
    /// else the next longer one in which the amount is a whole number.
    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let invalid = |accepted: &str| InvalidValue::new("rate", text, accepted);
        let malformed = || invalid("a whole number per s, min, h or day, such as 600/min, 10k/h or 900/15min");
        let (amount, period) = text.split_once('/').ok_or_else(malformed)?;
        let amount = parse_amount(amount.trim()).ok_or_else(malformed)?;
        let (count, written) = parse_period(period.trim()).ok_or_else(malformed)?;

        let seconds = |per| Self { amount, per }.seconds();
        let units = [TimeUnit::Second, TimeUnit::Minute, TimeUnit::Hour, TimeUnit::Day];
        let mut scaled = 0;
        for per in units.into_iter().skip_while(|per| *per != written) {
            scaled = amount.checked_mul(seconds(per) / seconds(written)).ok_or_else(malformed)?;
            if scaled % count == 0 {
                return Ok(Self { amount: scaled / count, per });
            }
        }

        Err(invalid(&match scaled / count {
            0 => "at least 1/day; for less, use a capacity that renews".to_owned(),
            daily => format!("a rate that is a whole number per day; the next lower one is {daily}/day"),
        }))
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.amount, self.per)
    }
}

/// A limit for the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Limit {
    /// A token bucket.
    Rate {
        /// How fast it fills; above 0.
        rate: Rate,
        /// How many units it holds; above 0.
        burst: u64,
    },
    /// Slots that are taken and given back.
    Concurrency {
        /// How many.
        slots: u64,
        /// For how long the slots of a lapsed executor stay taken. Its work may run on for that long.
        linger_ms: u64,
    },
    /// A budget.
    Capacity {
        /// How many units.
        amount: u64,
        /// When it is full again, if ever.
        renews: Option<Renews>,
    },
}

impl Limit {
    /// Which kind it is.
    #[must_use]
    pub const fn kind(self) -> Kind {
        match self {
            Self::Rate { .. } => Kind::Rate,
            Self::Concurrency { .. } => Kind::Concurrency,
            Self::Capacity { .. } => Kind::Capacity,
        }
    }

    /// The largest reservation that can ever be served: the burst, the slots or the capacity.
    #[must_use]
    pub const fn most_at_once(self) -> u64 {
        match self {
            Self::Rate { burst: most, .. }
            | Self::Concurrency { slots: most, .. }
            | Self::Capacity { amount: most, .. } => most,
        }
    }

    /// The size above which a reservation is refused at once as too large. A limit of 0 only pauses the resource, so no
    /// reservation is too large for it.
    #[must_use]
    pub const fn largest_reservation(self) -> u64 {
        if self.most_at_once() == 0 { u64::MAX } else { self.most_at_once() }
    }

    /// Zero unless it is a concurrency with `linger`.
    #[must_use]
    pub const fn linger(self) -> Duration {
        match self {
            Self::Concurrency { linger_ms, .. } => Duration::from_millis(linger_ms),
            Self::Rate { .. } | Self::Capacity { .. } => Duration::ZERO,
        }
    }

    /// `None` unless it is a capacity that renews.
    #[must_use]
    pub const fn renews(self) -> Option<Renews> {
        match self {
            Self::Capacity { renews, .. } => renews,
            Self::Rate { .. } | Self::Concurrency { .. } => None,
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rate { rate, burst } => write!(f, "{rate}, burst {burst}"),
            Self::Concurrency { slots, linger_ms: 0 } => write!(f, "{slots} at once"),
            Self::Concurrency { slots, .. } => write!(f, "{slots} at once, linger {:?}", self.linger()),
            Self::Capacity { amount, renews: None } => write!(f, "{amount} in all"),
            Self::Capacity { amount, renews: Some(renews) } => write!(f, "{amount} {renews}"),
        }
    }
}

/// A resource as an operator defines it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Definition {
    /// The limit.
    pub limit: Limit,
    /// What happens when nothing is left.
    pub when_exhausted: WhenExhausted,
}
