//! The idempotency keys that one agent remembers.

use super::agent_event::{AgentLimits, Reply, Work};
use crate::agent_outcome::parse;
use crate::oplog_entry::payload_hash;
use crate::payload::PayloadHash;
use leasehold_model::error::{CallError, Refusal};
use std::collections::{HashMap, VecDeque};

/// The call that a key was used for, and its answer.
#[derive(Debug)]
pub(super) struct KeyUse {
    method: String,
    /// The hash of the call's payload. If the entry has none, every later call with this key gets the stored answer.
    payload: Option<PayloadHash>,
    answer: Vec<u8>,
}

impl KeyUse {
    /// `entry` is the encoded oplog entry of the call, which holds the payload's hash.
    pub(super) fn new(method: String, answer: Vec<u8>, entry: &[u8]) -> Self {
        Self { method, payload: payload_hash(entry), answer }
    }

    /// Answers `work`, which has the same key. It gets the stored answer if its method and payload are the same too,
    /// and is refused otherwise.
    pub(super) fn answer(&self, work: &Work) -> Result<Reply, CallError> {
        if let (Some(hash), Work::Invoke { method, payload, key: Some(key) }) = (self.payload, work) {
            let same_method = *method == self.method;
            if !same_method || PayloadHash::of(&parse(payload).map_err(Refusal::InvalidField)?) != hash {
                let difference = if same_method { " with another payload".into() } else { format!(", not {method:?}") };
                let used = &self.method;
                let why = format!(
                    "idempotency key {key:?} was used for method {used:?}{difference}; give each call its own key"
                );
                return Err(Refusal::InvocationRejected { why }.into());
            }
        }
        Ok(Reply { payload: self.answer.clone(), replayed: true })
    }

    fn bytes(&self) -> usize {
        self.method.len() + self.answer.len()
    }
}

/// The idempotency keys that were used most recently. The oldest is forgotten first.
#[derive(Debug, Default)]
pub(super) struct Recent {
    pub(super) answers: HashMap<String, KeyUse>,
    pub(super) order: VecDeque<String>,
    pub(super) bytes: usize,
    /// Whether every key of the oplog is here, so that the store need not be asked.
    pub(super) complete: bool,
}

impl Recent {
    pub(super) fn find(&self, key: &str) -> Option<&KeyUse> {
        self.answers.get(key)
    }

    pub(super) fn remember(&mut self, key: String, used: KeyUse, limits: AgentLimits) {
        self.bytes += key.len() + used.bytes();
        if let Some(replaced) = self.answers.insert(key.clone(), used) {
            self.bytes -= key.len() + replaced.bytes();
        } else {
            self.order.push_back(key);
        }

        while self.order.len() > limits.recent_keys || self.bytes > limits.recent_bytes {
            let Some(oldest) = self.order.pop_front() else { break };
            let answer = self.answers.remove(&oldest).map_or(0, |used| used.bytes());
            self.bytes -= oldest.len() + answer;
            self.complete = false;
        }
    }
}
