//! The errors of routed calls.
//!
//! A failed call may have made many attempts at several owners. [`Attempts`] sums them up, so that the error can say
//! who was tried, what each answered, and whether the call may have run.

use super::policy::Outcome;
use leasehold_model::error::{Barrier, CallError, Refusal};
use leasehold_model::message::Owner;
use leasehold_model::refusal::{Class, OUTCOME_UNKNOWN, UNREACHABLE};
use leasehold_model::{Address, AgentId, ShardId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The most owners that one [`Attempts`] lists separately. Further owners share one entry.
pub const MAX_OWNERS_LISTED: usize = 16;

/// The most characters that are kept of the last attempt's error text.
const HEARD_MOST: usize = 400;

/// What one owner answered to one call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Tried {
    /// The executor's name. It is `None` in the shared entry for attempts without a known owner, and for the owners
    /// beyond the first [`MAX_OWNERS_LISTED`].
    pub executor: Option<String>,
    /// Where it was dialled.
    pub address: Option<Address>,
    /// How often it was asked.
    pub times: u32,
    /// How many attempts ended for each reason (`SHARDING_NOT_READY`, `TIMED_OUT`, `UNREACHABLE`, …).
    pub answers: BTreeMap<&'static str, u32>,
}

/// A reason in [`Attempts::last_heard`]. It marks a call that ended before its deadline, because an attempt through a
/// tunnel had an unknown outcome. Such an attempt is not repeated.
pub(crate) const TUNNEL_FAILED: &str = "TUNNEL_FAILED";

/// Every attempt of one call, in the order in which the owners were first asked.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Attempts {
    /// The attempts, grouped by owner.
    pub tried: Vec<Tried>,
    /// Whether one of them may have run the call.
    pub may_have_run: bool,
    /// The most recent refusal, if any attempt was refused.
    #[serde(skip)]
    pub last_refusal: Option<Refusal>,
    /// The reason and the error text of the last attempt that had such a text. A time-out, for example, has none.
    #[serde(skip)]
    pub last_heard: Option<(&'static str, String)>,
    /// What has stopped that attempt, if it never left this process.
    #[serde(skip)]
    pub last_barrier: Option<Barrier>,
}

impl Attempts {
    /// How many tries there were.
    #[must_use]
    pub fn times(&self) -> u32 {
        self.tried.iter().map(|tried| tried.times).sum()
    }

    /// Records an attempt at `owner` that ended with `outcome`.
    pub(crate) fn note(&mut self, owner: Option<&Owner>, outcome: &Outcome) {
        self.may_have_run = outcome.may_have_run() || (self.may_have_run && !outcome.settles());
        if let Outcome::Refused(refusal) = outcome {
            self.last_refusal = Some(refusal.clone());
        }
        if let Some(words) = outcome.words() {
            self.last_heard = Some((outcome.reason(), words.chars().take(HEARD_MOST).collect()));
            self.last_barrier = if let Outcome::Unreachable(why) = outcome { Some(why.barrier) } else { None };
        }

        let tried = self.entry(owner);
        tried.times = tried.times.saturating_add(1);
        let times = tried.answers.entry(outcome.reason()).or_default();
        *times = times.saturating_add(1);
    }

    /// The last error text, as a clause for a message. The list of reasons alone does not say what is wrong.
    fn quoted(&self) -> String {
        let quoted = self.last_heard.as_ref();
        quoted.map(|(reason, words)| format!(" (last heard: {reason}, {words})")).unwrap_or_default()
    }

    /// The clause that a refusal's message gets if the call may have run.
    const fn earlier_attempt_clause(&self) -> &'static str {
        if self.may_have_run { "; an earlier attempt may have run the call" } else { "" }
    }

    /// The clause that a deadline's message gets if the call may have run.
    const fn may_have_run_clause(&self) -> &'static str {
        if self.may_have_run { ", and it may have run" } else { "" }
    }

    /// Finds or adds the entry of `owner`. Attempts without an owner share one entry with the owners beyond the limit.
    fn entry(&mut self, owner: Option<&Owner>) -> &mut Tried {
        let listed = owner.filter(|owner| {
            self.tried.len() < MAX_OWNERS_LISTED
                || self.tried.iter().any(|tried| tried.address.as_ref() == Some(&owner.address))
        });
        let executor = listed.map(|owner| owner.name.to_string());
        let address = listed.map(|owner| owner.address.clone());

        let known = self.tried.iter().position(|tried| tried.executor == executor && tried.address == address);
        let at = known.unwrap_or_else(|| {
            self.tried.push(Tried { executor, address, times: 0, answers: BTreeMap::new() });
            self.tried.len() - 1
        });
        &mut self.tried[at]
    }
}

impl fmt::Display for Attempts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.tried.is_empty() {
            return f.write_str("nobody was asked");
        }

        for (at, tried) in self.tried.iter().enumerate() {
            let separator = if at == 0 { "" } else { "; " };
            match (&tried.executor, &tried.address) {
                (Some(executor), Some(address)) => write!(f, "{separator}{executor} at {address}")?,
                _ => write!(f, "{separator}no owner")?,
            }
            write!(f, " x{}", tried.times)?;
            for (at, (reason, times)) in tried.answers.iter().enumerate() {
                write!(f, "{}{reason} {times}", if at == 0 { " (" } else { ", " })?;
            }
            f.write_str(")")?;
        }
        Ok(())
    }
}

/// Why [`super::Router::call`] did not answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouterError {
    /// The call was refused for good: repeating it would change nothing.
    #[error("{refusal}{}", attempts.earlier_attempt_clause())]
    Refused {
        /// The refusal that ended the call.
        refusal: Refusal,
        /// What was tried before, this refusal included.
        attempts: Attempts,
    },
    /// The caller's deadline passed, or a tunnel broke during the call. [`RouterError::reason`] tells which.
    #[error(
        "no answer from {agent} within {}{}{}: {attempts}",
        in_whole_millis(*within),
        attempts.may_have_run_clause(),
        attempts.quoted()
    )]
    DeadlineExceeded {
        /// Who was called.
        agent: AgentId,
        /// Its shard, if a table was known.
        shard: Option<ShardId>,
        /// The time that the caller gave.
        within: Duration,
        /// What was tried.
        attempts: Attempts,
    },
}

/// Rounds to the nearest millisecond: a deadline that crossed the network is a few microseconds short.
fn in_whole_millis(time: Duration) -> humantime::FormattedDuration {
    let time = time.saturating_add(Duration::from_micros(500));
    humantime::format_duration(Duration::new(time.as_secs(), time.subsec_millis() * 1_000_000))
}

impl RouterError {
    /// What a caller should do.
    #[must_use]
    pub const fn class(&self) -> Class {
        match self {
            Self::Refused { refusal, .. } => refusal.class(),
            Self::DeadlineExceeded { .. } => Class::Retry,
        }
    }

    /// The machine-readable reason.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Refused { refusal, .. } => refusal.reason(),
            // `==` is not available in a `const fn`.
            Self::DeadlineExceeded { attempts: Attempts { last_heard: Some((reason, _)), .. }, .. }
                if reason.eq_ignore_ascii_case(TUNNEL_FAILED) =>
            {
                OUTCOME_UNKNOWN
            }
            Self::DeadlineExceeded { .. } => "DEADLINE_EXCEEDED",
        }
    }

    /// Whether the caller is told `QUOTA_EXHAUSTED`.
    pub(super) fn is_quota_exhausted(&self) -> bool {
        match self {
            Self::Refused { refusal, .. } => matches!(refusal, Refusal::QuotaExhausted(_)),
            Self::DeadlineExceeded { attempts, .. } => {
                !attempts.may_have_run && matches!(attempts.last_refusal, Some(Refusal::QuotaExhausted(_)))
            }
        }
    }

    /// What was tried.
    #[must_use]
    pub const fn attempts(&self) -> &Attempts {
        match self {
            Self::Refused { attempts, .. } | Self::DeadlineExceeded { attempts, .. } => attempts,
        }
    }
}

/// The error for a caller when the next hop refuses the gateway's own credentials. It is not `BadCredential`, because
/// the caller's credentials are in order.
pub(crate) fn gateway_refused() -> CallError {
    CallError::stopped_by(
        Barrier::GatewayCredentials,
        "the next hop refuses this gateway: check its cluster.join_token_file and tls.cert_file. To reach an executor \
         behind a tunnel, it also needs a tunnels.address or the other gateways' route.token_file",
    )
}

/// The error as a gateway's caller gets it.
pub(super) fn for_caller(error: RouterError) -> CallError {
    let error = CallError::from(error);
    if matches!(error, CallError::Refused(Refusal::BadCredential(_))) { gateway_refused() } else { error }
}

/// A call that may have run becomes `Unknown`, no matter how its last attempt ended. A call that ran out of time and
/// has surely not run becomes its last refusal. Without a refusal, the error says that the owner is unreachable, or
/// that the shard has none.
impl From<RouterError> for CallError {
    fn from(error: RouterError) -> Self {
        let text = error.to_string();
        if error.attempts().may_have_run {
            return Self::Unknown(text);
        }

        match error {
            RouterError::Refused { refusal, .. } => Self::Refused(refusal),
            RouterError::DeadlineExceeded { attempts: Attempts { last_refusal: Some(refusal), .. }, .. } => {
                Self::Refused(refusal)
            }
            RouterError::DeadlineExceeded { attempts: Attempts { last_heard: Some((UNREACHABLE, _)), .. }, .. } => {
                Self::unreachable(text)
            }
            RouterError::DeadlineExceeded { shard: Some(shard), .. } => {
                Self::Refused(Refusal::ShardUnassigned { shard, why: text })
            }
            RouterError::DeadlineExceeded { shard: None, .. } => Self::unreachable(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_model::{ExecutorId, ExecutorName};

    fn owner(number: usize) -> Owner {
        Owner {
            executor: ExecutorId::from_u128(1),
            name: ExecutorName::new(format!("e{number}")).unwrap(),
            address: Address::new(format!("host:{}", number + 1)).unwrap(),
        }
    }

    fn deadline(attempts: Attempts, shard: Option<ShardId>) -> RouterError {
        let agent = AgentId::new("counter/a").unwrap();
        RouterError::DeadlineExceeded { agent, shard, within: Duration::from_secs(5), attempts }
    }

    #[test]
    fn the_list_says_who_was_tried_how_often_and_what_each_answered() {
        let mut attempts = Attempts::default();
        attempts.note(Some(&owner(1)), &Outcome::TimedOut);
        attempts.note(None, &Outcome::NoOwner);
        attempts.note(Some(&owner(1)), &Outcome::Refused(Refusal::Draining { executor: "e1".into() }));
        attempts.note(Some(&owner(1)), &Outcome::TimedOut);
        assert_eq!(
            deadline(attempts, None).to_string(),
            "no answer from counter/a within 5s, and it may have run (last heard: DRAINING, executor e1 is draining): e1 at host:2 x3 \
             (DRAINING 1, TIMED_OUT 2); no owner x1 (NO_OWNER 1)"
        );
    }

    #[test]
    fn a_deadline_is_named_in_whole_milliseconds() {
        let (agent, within) = (AgentId::new("counter/a").unwrap(), Duration::from_micros(29_999_999));
        let error = RouterError::DeadlineExceeded { agent, shard: None, within, attempts: Attempts::default() };
        assert!(error.to_string().starts_with("no answer from counter/a within 30s"), "{error}");
    }

    #[test]
    fn what_was_heard_last_is_quoted_however_many_tries_timed_out_after_it() {
        let mut attempts = Attempts::default();
        attempts.note(Some(&owner(1)), &Outcome::TimedOut);
        let silent = deadline(attempts.clone(), None).to_string();
        assert_eq!(silent, "no answer from counter/a within 5s, and it may have run: e1 at host:2 x1 (TIMED_OUT 1)");
        let sure = deadline(Attempts { may_have_run: false, ..attempts.clone() }, None).to_string();
        assert_eq!(sure, "no answer from counter/a within 5s: e1 at host:2 x1 (TIMED_OUT 1)");
        let full = "gen-000001.db: error returned from database: (code: 13) database or disk is full";
        attempts.note(Some(&owner(1)), &Outcome::Refused(Refusal::StoreUnavailable { why: full.into() }));
        attempts.note(Some(&owner(1)), &Outcome::TimedOut);
        let said = deadline(attempts.clone(), None).to_string();
        let quoted = format!("(last heard: STORE_UNAVAILABLE, the store is unavailable: {full})");
        assert!(said.contains(&quoted), "{said}");
        let grpc = CallError::from(deadline(attempts.clone(), None)).to_string();
        assert!(grpc.contains(&quoted), "{grpc}");
        attempts.note(Some(&owner(1)), &Outcome::Unknown("the entry may or may not be stored".into()));
        let said = deadline(attempts.clone(), None).to_string();
        assert!(said.contains("(last heard: OUTCOME_UNKNOWN, the entry may"), "{said}");
        attempts.note(Some(&owner(1)), &Outcome::unreachable("x".repeat(5000)));
        assert!(deadline(attempts, None).to_string().len() < 1000, "the list after it is not pushed out of an answer");
    }

    #[test]
    fn a_call_that_was_chased_around_keeps_a_short_list() {
        let mut attempts = Attempts::default();
        for number in 0..100 {
            attempts.note(Some(&owner(number)), &Outcome::unreachable(String::new()));
        }
        assert_eq!(attempts.tried.len(), MAX_OWNERS_LISTED + 1);
        assert_eq!(attempts.times(), 100);
        assert!(!attempts.may_have_run);
    }

    /// The same call under the same key: only the agent's own no, which looks the key up first, says that it has not run.
    #[test]
    fn a_refusal_after_an_attempt_that_may_have_run_is_unknown_unless_the_agent_itself_says_no() {
        let refused = |doubt: bool, refusal: &Refusal| {
            let mut attempts = Attempts::default();
            if doubt {
                attempts.note(Some(&owner(1)), &Outcome::TimedOut);
            }
            attempts.note(Some(&owner(1)), &Outcome::Refused(refusal.clone()));
            CallError::from(RouterError::Refused { refusal: refusal.clone(), attempts })
        };
        let (unknown, rejected) =
            (Refusal::UnknownMethod { what: "x".into() }, Refusal::InvocationRejected { why: "x".into() });
        assert_eq!(refused(false, &unknown), CallError::Refused(unknown.clone()));
        assert_eq!(refused(true, &rejected), CallError::Refused(rejected));
        let told = refused(true, &unknown);
        assert!(matches!(&told, CallError::Unknown(why) if why.contains("may have run")), "{told:?}");
    }

    #[test]
    fn a_deadline_says_unknown_only_if_the_call_may_have_run() {
        let refusal = Refusal::Draining { executor: "e1".into() };
        let refused = || {
            let mut attempts = Attempts::default();
            attempts.note(Some(&owner(1)), &Outcome::Refused(refusal.clone()));
            attempts
        };
        assert_eq!(CallError::from(deadline(refused(), Some(ShardId(1)))), CallError::Refused(refusal.clone()));
        let mut unsure = refused();
        unsure.note(Some(&owner(1)), &Outcome::TimedOut);
        assert!(matches!(CallError::from(deadline(unsure, Some(ShardId(1)))), CallError::Unknown(_)));
        assert!(matches!(CallError::from(deadline(Attempts::default(), None)), CallError::Unreachable(_)));
        assert!(matches!(
            CallError::from(deadline(Attempts::default(), Some(ShardId(1)))),
            CallError::Refused(Refusal::ShardUnassigned { .. })
        ));
    }
}
