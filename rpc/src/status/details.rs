//! Converts the fields of a refusal to named texts, its *details*, and rebuilds the refusal from them.

use crate::bounds::MAX_DETAIL;
use leasehold_model::InvalidValue;
use leasehold_model::error::{PARKED, Refusal};
use leasehold_model::message::Owner;
use leasehold_model::refusal::{Credential, Mismatch, QuotaExhausted};
use std::collections::{BTreeMap, HashMap};
use std::str::FromStr;

/// Every detail of a refusal, by name, as it appears in `ErrorInfo.metadata` and in `application/problem+json`. Texts
/// are cut to [`MAX_DETAIL`] bytes.
#[must_use]
pub fn details(refusal: &Refusal) -> BTreeMap<&'static str, String> {
    let text = |value: &str| cut(value, MAX_DETAIL).to_owned();
    match refusal {
        Refusal::ShardingNotReady { executor } | Refusal::Draining { executor } => {
            BTreeMap::from([("executor", text(executor))])
        }
        Refusal::WrongOwner { shard, owner, revision } => {
            let mut all = BTreeMap::from([("shard", shard.to_string()), ("revision", revision.to_string())]);
            if let Some(owner) = owner {
                all.insert("owner_id", owner.executor.to_string());
                all.insert("owner", owner.name.to_string());
                all.insert("address", owner.address.to_string());
            }
            all
        }
        Refusal::HandoffInProgress { shard, why } | Refusal::ShardUnassigned { shard, why } => {
            BTreeMap::from([("shard", shard.to_string()), ("why", text(why))])
        }
        Refusal::ShardParked { shard } => {
            BTreeMap::from([("shard", shard.to_string()), ("why", PARKED.to_owned()), ("parked", true.to_string())])
        }
        Refusal::NotLeader { leader } => leader.iter().map(|leader| ("leader", leader.to_string())).collect(),
        Refusal::LeadershipUnconfirmed { why }
        | Refusal::StoreUnavailable { why }
        | Refusal::InvocationRejected { why }
        | Refusal::OplogDamaged { why } => BTreeMap::from([("why", text(why))]),
        Refusal::EpochFenced { held, recorded } => {
            BTreeMap::from([("held", held.to_string()), ("recorded", recorded.to_string())])
        }
        Refusal::NameTaken { name, why } => BTreeMap::from([("name", text(name)), ("why", text(why))]),
        Refusal::UnknownExecutor | Refusal::Superseded | Refusal::Unheard | Refusal::BadCredential(_) => {
            BTreeMap::new()
        }
        Refusal::PlanStale { expected, actual } => {
            BTreeMap::from([("expected", expected.to_string()), ("actual", actual.to_string())])
        }
        Refusal::Mismatch { what: _, expected, actual } => {
            BTreeMap::from([("expected", text(expected)), ("actual", text(actual))])
        }
        Refusal::QuotaExhausted(QuotaExhausted { resource, used, limit, retry_after_ms, waited }) => BTreeMap::from([
            ("resource", text(resource)),
            ("used", used.to_string()),
            ("limit", limit.to_string()),
            ("retry_after_ms", retry_after_ms.to_string()),
            ("waited", waited.to_string()),
        ]),
        Refusal::Overloaded { resource, used, limit } => {
            BTreeMap::from([("resource", text(resource)), ("used", used.to_string()), ("limit", limit.to_string())])
        }
        Refusal::InvalidField(InvalidValue { field, value, accepted }) => {
            BTreeMap::from([("field", text(field)), ("value", text(value)), ("accepted", text(accepted))])
        }
        Refusal::UnknownMethod { what } => BTreeMap::from([("what", text(what))]),
        Refusal::AppUnavailable { kind, why } | Refusal::AppFault { kind, why } => {
            BTreeMap::from([("type", text(kind)), ("why", text(why))])
        }
    }
}

/// The longest prefix of at most `max` bytes that ends between characters.
pub(super) fn cut(text: &str, max: usize) -> &str {
    &text[..text.floor_char_boundary(max)]
}

/// The refusal with this reason and these details; `None` if this build does not know the reason or a detail is missing
/// or out of range.
pub(super) fn refusal(reason: &str, details: &HashMap<String, String>) -> Option<Refusal> {
    let read = Details(details);
    Some(match reason {
        "SHARDING_NOT_READY" => Refusal::ShardingNotReady { executor: read.text("executor")? },
        "WRONG_OWNER" => {
            Refusal::WrongOwner { shard: read.shard()?, owner: read.owner()?, revision: read.revision("revision")? }
        }
        "HANDOFF_IN_PROGRESS" => Refusal::HandoffInProgress { shard: read.shard()?, why: read.text("why")? },
        "SHARD_UNASSIGNED" if details.contains_key("parked") => Refusal::ShardParked { shard: read.shard()? },
        "SHARD_UNASSIGNED" => Refusal::ShardUnassigned { shard: read.shard()?, why: read.text("why")? },
        "DRAINING" => Refusal::Draining { executor: read.text("executor")? },
        "NOT_LEADER" => Refusal::NotLeader { leader: read.optional("leader")? },
        "LEADERSHIP_UNCONFIRMED" => Refusal::LeadershipUnconfirmed { why: read.text("why")? },
        "STORE_UNAVAILABLE" => Refusal::StoreUnavailable { why: read.text("why")? },
        "EPOCH_FENCED" => Refusal::EpochFenced { held: read.epoch("held")?, recorded: read.epoch("recorded")? },
        "UNKNOWN_EXECUTOR" => Refusal::UnknownExecutor,
        "SUPERSEDED" => Refusal::Superseded,
        "UNHEARD" => Refusal::Unheard,
        "NAME_TAKEN" => Refusal::NameTaken { name: read.text("name")?, why: read.text("why")? },
        "PLAN_STALE" => Refusal::PlanStale { expected: read.revision("expected")?, actual: read.revision("actual")? },
        "SHARD_COUNT_MISMATCH" => read.mismatch(Mismatch::ShardCount)?,
        "CLUSTER_ID_MISMATCH" => read.mismatch(Mismatch::Cluster)?,
        "HASH_SCHEME_MISMATCH" => read.mismatch(Mismatch::HashScheme)?,
        "OVERLOADED" => Refusal::Overloaded {
            resource: read.text("resource")?,
            used: read.parsed("used")?,
            limit: read.parsed("limit")?,
        },
        "QUOTA_EXHAUSTED" => Refusal::from(QuotaExhausted {
            resource: read.text("resource")?,
            used: read.parsed("used")?,
            limit: read.parsed("limit")?,
            retry_after_ms: read.parsed("retry_after_ms")?,
            waited: read.parsed("waited")?,
        }),
        "INVALID_FIELD" => Refusal::InvalidField(InvalidValue {
            field: read.text("field")?,
            value: read.text("value")?,
            accepted: read.text("accepted")?,
        }),
        "UNKNOWN_METHOD" => Refusal::UnknownMethod { what: read.text("what")? },
        "INVOCATION_REJECTED" => Refusal::InvocationRejected { why: read.text("why")? },
        "OPLOG_DAMAGED" => Refusal::OplogDamaged { why: read.text("why")? },
        "APP_UNAVAILABLE" => Refusal::AppUnavailable { kind: read.text("type")?, why: read.text("why")? },
        "APP_FAULT" => Refusal::AppFault { kind: read.text("type")?, why: read.text("why")? },
        "BAD_JOIN_TOKEN" => Refusal::BadCredential(Credential::JoinToken),
        "BAD_LEASE_KEY" => Refusal::BadCredential(Credential::LeaseKey),
        "BAD_ADMIN_TOKEN" => Refusal::BadCredential(Credential::AdminToken),
        _ => return None,
    })
}

/// Reads details. Each method yields `None` when the refusal cannot be put together from them.
struct Details<'a>(&'a HashMap<String, String>);

impl Details<'_> {
    fn text(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    fn parsed<T: FromStr>(&self, name: &str) -> Option<T> {
        self.0.get(name)?.parse().ok()
    }

    /// `Some(None)` when it is absent, `None` when it is malformed.
    fn optional<T: FromStr>(&self, name: &str) -> Option<Option<T>> {
        match self.0.get(name) {
            Some(value) => value.parse().ok().map(Some),
            None => Some(None),
        }
    }

    fn shard(&self) -> Option<leasehold_model::ShardId> {
        self.parsed("shard").map(leasehold_model::ShardId)
    }

    fn revision(&self, name: &str) -> Option<leasehold_model::Revision> {
        leasehold_model::Revision::new(self.parsed(name)?).ok()
    }

    fn epoch(&self, name: &str) -> Option<leasehold_model::ShardEpoch> {
        leasehold_model::ShardEpoch::new(self.parsed(name)?).ok()
    }

    fn owner(&self) -> Option<Option<Owner>> {
        let Some(executor) = self.optional("owner_id")? else { return Some(None) };
        Some(Some(Owner { executor, name: self.parsed("owner")?, address: self.parsed("address")? }))
    }

    fn mismatch(&self, what: Mismatch) -> Option<Refusal> {
        Some(Refusal::Mismatch { what, expected: self.text("expected")?, actual: self.text("actual")? })
    }
}
