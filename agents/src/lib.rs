//! The agent runtime, one host of shards: `AgentHost`, `Agent`, the agent types and the bridge to applications.

pub mod agent;
mod agent_archive;
mod agent_charges;
pub mod agent_core;
pub mod agent_event;
pub mod agent_host;
mod agent_outcome;
mod agent_phase;
mod agent_recent;
pub mod agent_type;
pub mod archiver;
mod ask;
pub mod assembly;
pub mod bridge;
pub mod busiest;
pub mod front;
pub mod link;
pub mod message;
pub mod metrics;
pub mod oplog_entry;
pub mod oplog_health;
mod payload;
pub mod quotas;
pub mod recovery;
pub mod types;
