//! The fields of a quota's definition, as they arrive from the configuration, from the command line or in a gRPC
//! request. Definitions from all three are checked here.

use super::{Definition, Kind, Limit, MAX_AMOUNT, MAX_LINGER, NANO, Rate, Renews, ResourceName, WhenExhausted};
use crate::ids::InvalidValue;
use crate::leader::millis;
use std::collections::BTreeMap;
use std::time::Duration;

/// Definitions by name.
pub type Definitions = BTreeMap<ResourceName, Definition>;

/// The fields of a definition. Exactly one of `rate`, `concurrency` and `capacity` must be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Options {
    /// Units per time.
    pub rate: Option<Rate>,
    /// With `rate`; [`Rate::default_burst`] if absent.
    pub burst: Option<u64>,
    /// Slots.
    pub concurrency: Option<u64>,
    /// With `concurrency`.
    pub linger: Option<Duration>,
    /// Units in all, or per period.
    pub capacity: Option<u64>,
    /// With `capacity`.
    pub renews: Option<Renews>,
    /// [`WhenExhausted::Wait`] if absent.
    pub when_exhausted: Option<WhenExhausted>,
}

impl Rate {
    /// One second's worth, at least 1.
    #[must_use]
    pub fn default_burst(self) -> u64 {
        (self.amount / self.seconds()).max(1)
    }
}

fn within(field: &str, value: u64, least: u64, most: u64) -> Result<u64, InvalidValue> {
    if (least..=most).contains(&value) {
        Ok(value)
    } else {
        Err(InvalidValue::new(field, value, format!("{least} to {most}")))
    }
}

impl Options {
    /// The definition that these fields make.
    ///
    /// # Errors
    /// Names the field that is missing, out of range, or belongs to another kind.
    pub fn definition(self) -> Result<Definition, InvalidValue> {
        let limit = self.limit()?;
        let dependent = [
            ("burst", self.burst.map(|burst| burst.to_string()), Kind::Rate),
            ("linger", self.linger.map(|linger| format!("{linger:?}")), Kind::Concurrency),
            ("renews", self.renews.map(|renews| renews.to_string()), Kind::Capacity),
        ];
        for (field, value, kind) in dependent {
            if let Some(value) = value
                && kind != limit.kind()
            {
                return Err(InvalidValue::new(field, value, format!("{field} only together with {kind}")));
            }
        }
        Ok(Definition { limit, when_exhausted: self.when_exhausted.unwrap_or_default() })
    }

    fn limit(self) -> Result<Limit, InvalidValue> {
        const ONE: &str = "exactly one of rate, concurrency and capacity";
        match (self.rate, self.concurrency, self.capacity) {
            (Some(rate), None, None) => {
                within("rate", rate.amount, 1, NANO)?;
                Ok(Limit::Rate { rate, burst: within("burst", self.burst.unwrap_or(rate.default_burst()), 1, NANO)? })
            }
            (None, Some(slots), None) => {
                let linger = self.linger.unwrap_or_default();
                if linger > MAX_LINGER {
                    return Err(InvalidValue::new("linger", format!("{linger:?}"), "at most 24h"));
                }
                Ok(Limit::Concurrency { slots: within("concurrency", slots, 0, NANO)?, linger_ms: millis(linger) })
            }
            (None, None, Some(amount)) => {
                Ok(Limit::Capacity { amount: within("capacity", amount, 0, MAX_AMOUNT)?, renews: self.renews })
            }
            (None, None, None) => Err(InvalidValue::new("rate", "absent", ONE)),
            (_, _, Some(amount)) => Err(InvalidValue::new("capacity", amount, ONE)),
            (_, Some(slots), None) => Err(InvalidValue::new("concurrency", slots, ONE)),
        }
    }
}

impl From<Definition> for Options {
    fn from(definition: Definition) -> Self {
        let Definition { limit, when_exhausted } = definition;
        let rest = Self { when_exhausted: Some(when_exhausted), ..Self::default() };
        match limit {
            Limit::Rate { rate, burst } => Self { rate: Some(rate), burst: Some(burst), ..rest },
            Limit::Concurrency { slots, .. } => Self { concurrency: Some(slots), linger: Some(limit.linger()), ..rest },
            Limit::Capacity { amount, renews } => Self { capacity: Some(amount), renews, ..rest },
        }
    }
}
