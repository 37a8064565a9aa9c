//! The evidence that a [refusal](crate::error::Refusal) carries, and what a caller should do with it.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The reason of an unknown outcome: it may or may not have been done.
pub const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";
/// The reason of a call that never left this process, so that nothing was done.
pub const UNREACHABLE: &str = "UNREACHABLE";

/// A quota has too little left. Nothing was done.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
#[error("quota {resource} is exhausted: {}; {}", usage(*used, *limit), advice(*limit, *retry_after_ms))]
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

/// Says how much of a quota is used, and why it refuses if some is left.
pub(crate) fn usage(used: u64, limit: u64) -> String {
    let reason = if used < limit { ", and the request needs more than is free" } else { "" };
    format!("{used} of {limit} used{reason}")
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

/// What differed between a caller and the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Mismatch {
    /// The number of shards.
    ShardCount,
    /// The cluster's name.
    Cluster,
    /// How keys map to shards.
    HashScheme,
}

impl std::fmt::Display for Mismatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::ShardCount => "shard count",
            Self::Cluster => "cluster name",
            Self::HashScheme => "hash scheme",
        })
    }
}

/// Which credential was wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Credential {
    /// The credential that a client needs for any call: the join token or a client certificate. At a gateway, it is the
    /// caller token.
    JoinToken,
    /// Presented with every call of an executor.
    LeaseKey,
    /// Presented with an operator's calls that change something.
    AdminToken,
}

impl std::fmt::Display for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::JoinToken => "join token or client certificate",
            Self::LeaseKey => "lease key",
            Self::AdminToken => "admin token",
        })
    }
}

/// What a caller should do with an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Waiting or asking elsewhere helps.
    Retry,
    /// The call is wrong, or its outcome is final.
    Rejected,
    /// The caller must stop.
    Fatal,
}
