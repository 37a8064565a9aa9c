//! `QUOTA_EXHAUSTED`. [`Refusal`] is released and cannot gain a variant, so this is an `Overloaded` whose `resource` is
//! `quota:RETRY_MS:WAITED:NAME`. Only this file knows that form; on the wire each part is a detail of its own.

use super::Refusal;
use std::fmt;
use std::time::Duration;

/// A quota has too little left (Q12). Nothing was done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("quota {resource} is exhausted: {used} of {limit} used; {}", advice(*limit, *retry_after_ms))]
pub struct QuotaExhausted {
    /// The quota's name.
    pub resource: String,
    /// How much of it is used.
    pub used: u64,
    /// Its limit.
    pub limit: u64,
    /// When to try again. 0 if waiting does not help: the budget is spent and does not renew.
    pub retry_after_ms: u64,
    /// The call waited until its deadline. A caller with more time keeps its place by repeating the call at once.
    pub waited: bool,
}

fn advice(limit: u64, retry_after_ms: u64) -> String {
    match retry_after_ms {
        _ if limit == 0 => "it is paused until an operator raises it".to_owned(),
        0 => "it does not renew, so an operator must raise it".to_owned(),
        ms => format!("try again in {} s", ms.div_ceil(1000)),
    }
}

impl QuotaExhausted {
    /// `retry_after` is `None` if waiting does not help.
    #[must_use]
    pub fn new(resource: String, (used, limit): (u64, u64), retry_after: Option<Duration>, waited: bool) -> Self {
        let millis = |wait: Duration| u64::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u64::MAX).max(1);
        Self { resource, used, limit, retry_after_ms: retry_after.map_or(0, millis), waited }
    }
}

impl From<QuotaExhausted> for Refusal {
    fn from(QuotaExhausted { resource, used, limit, retry_after_ms, waited }: QuotaExhausted) -> Self {
        Self::Overloaded { resource: format!("quota:{retry_after_ms}:{waited}:{resource}"), used, limit }
    }
}

impl Refusal {
    /// The details, if this is `QUOTA_EXHAUSTED`.
    #[must_use]
    pub fn quota_exhausted(&self) -> Option<QuotaExhausted> {
        let Self::Overloaded { resource, used, limit } = self else { return None };
        parse(resource, *used, *limit)
    }

    /// When to try again, if this is `QUOTA_EXHAUSTED`. Parsed by hand because its callers are `const`.
    pub(super) const fn quota_retry_after(&self) -> Option<Duration> {
        let Self::Overloaded { resource, .. } = self else { return None };
        let [b'q', b'u', b'o', b't', b'a', b':', digits @ ..] = resource.as_bytes() else { return None };
        let (mut digits, mut ms) = (digits, 0_u64);
        while let [digit @ b'0'..=b'9', rest @ ..] = digits {
            ms = ms.saturating_mul(10).saturating_add((*digit - b'0') as u64);
            digits = rest;
        }
        Some(Duration::from_millis(ms))
    }
}

fn parse(text: &str, used: u64, limit: u64) -> Option<QuotaExhausted> {
    let mut parts = text.strip_prefix("quota:")?.splitn(3, ':');
    let (retry_after_ms, waited) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    Some(QuotaExhausted { resource: parts.next()?.to_owned(), used, limit, retry_after_ms, waited })
}

pub(super) fn describe_overload(resource: &str, used: &u64, limit: &u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match parse(resource, *used, *limit) {
        Some(exhausted) => write!(f, "{exhausted}"),
        None => write!(f, "overloaded: {resource} at {used} of {limit}"),
    }
}
