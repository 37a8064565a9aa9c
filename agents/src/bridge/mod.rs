//! Agents whose behaviour is an application beside the executor, in any language.
//! docs/agents/reference.md is its contract.
//!
//! The executor keeps the state, the oplog, the idempotency keys and the fence. The application gets a state and a payload,
//! and returns an answer and the new state. A replay never calls it, because each entry holds the new state or a patch.

mod answer;
mod app;
#[cfg(test)]
mod tests;

use crate::agent_type::{AgentState, AgentType, Decider, Decision, Unreadable};
use app::App;
use leasehold_model::InvalidValue;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Parses `body` as an application's answer, for `fuzz/`.
///
/// # Errors
/// What is wrong with it.
#[cfg(feature = "fuzzing")]
pub fn decision(body: &[u8]) -> Result<Decision, String> {
    answer::decision(body, Value::Null, &crate::agent_type::Admission::new(|| true))
}

/// The most bytes of an application's answer: 1 MiB.
pub const ANSWER_MOST: usize = 1024 * 1024;
/// The most bytes of a state, as JSON text: 512 KiB.
pub const STATE_MOST: usize = 512 * 1024;

/// How one application is called.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeSettings {
    /// How long one attempt may take (10 s), including the wait until fewer than `calls` are under way.
    pub timeout: Duration,
    /// The most calls that may be under way at once. The default is 64.
    pub calls: usize,
    /// The authority that signs the application's certificate, in PEM, if the system does not trust it. Only for `https://`.
    pub ca_file: Option<PathBuf>,
}

impl Default for BridgeSettings {
    fn default() -> Self {
        Self { timeout: Duration::from_secs(10), calls: 64, ca_file: None }
    }
}

/// A type of agents that an application decides for.
pub struct Bridge {
    name: String,
    app: Arc<App>,
}

impl Bridge {
    /// The type `name`, decided for by the application at `url` (`http://HOST:PORT` or `https://HOST:PORT`, with a path if need be).
    ///
    /// # Errors
    /// The error names `url` if that cannot be called, and `ca_file` if there is no authority to trust.
    pub fn new(name: &str, url: &str, settings: BridgeSettings) -> Result<Self, InvalidValue> {
        Ok(Self { name: name.to_owned(), app: Arc::new(App::new(url, settings)?) })
    }
}

impl AgentType for Bridge {
    fn name(&self) -> &str {
        &self.name
    }

    fn start(&self, _: &str) -> Box<dyn AgentState> {
        Box::new(State(Value::Null))
    }

    fn decider(&self) -> Option<Arc<dyn Decider>> {
        Some(Arc::clone(&self.app) as Arc<dyn Decider>)
    }
}

/// The JSON value that the application last returned as the state, or `null` at first.
struct State(Value);

/// The event that replaces the state.
fn set(state: Value) -> Value {
    json!({ "set": state })
}

/// The event that merges a patch into the state.
fn merged(patch: Value) -> Value {
    json!({ "merge": patch })
}

impl AgentState for State {
    fn decide(&self, _: &str, _: &Value) -> Decision {
        Decision::Outside(self.0.clone())
    }

    fn apply(&mut self, event: &Value) -> Result<(), Unreadable> {
        let only = event.as_object().filter(|fields| fields.len() == 1).and_then(|fields| fields.iter().next());
        match only.map(|(how, value)| (how.as_str(), value)) {
            Some(("set", state)) => self.0 = state.clone(),
            Some(("merge", patch)) => json_patch::merge(&mut self.0, patch),
            Some(_) | None => return Err(Unreadable(format!("{event}: no entry of a bridged agent"))),
        }
        Ok(())
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.to_string().into_bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), Unreadable> {
        self.0 = serde_json::from_slice(snapshot).map_err(|error| Unreadable(error.to_string()))?;
        Ok(())
    }
}
