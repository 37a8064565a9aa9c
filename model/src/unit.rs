//! What `shard-manager up` or `dev` and the executor in their application tell each other.
//!
//! The application gets [`JoinOptions`] in [`VARIABLE`]. Its executor connects to the socket that they name, and sends a
//! [`Report`] whenever that changes, one JSON object on each line. The unit answers once, with [`ADMITTED`].

use crate::message::Owner;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The environment variable that has [`JoinOptions`] as JSON.
pub const VARIABLE: &str = "LEASEHOLD_JOIN";
/// The line after which an executor takes shards.
pub const ADMITTED: &str = "{\"admitted\":true}\n";
/// Why it is unfit until then.
pub const NOT_ADMITTED: &str = "it is starting, and its unit has not reached its port yet";
/// The most kinds in a report.
pub const MAX_KINDS: usize = 1024;

/// The options of `join`, named as in the holder's `hello`. It has no `Debug`, since `store` may hold a password.
#[derive(Clone, Default, Serialize, Deserialize)]
#[allow(missing_docs, reason = "docs/reference/holder.md describes each")]
pub struct JoinOptions {
    pub managers: String,
    pub cluster: String,
    pub store: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join_token_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_ca_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_cert_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_key_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_server_name: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub calls_over_https: bool,
    /// `None` for a worker.
    #[serde(flatten)]
    pub executor: Option<ExecutorOptions>,
}

/// The part of [`JoinOptions`] that a worker lacks.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(missing_docs, reason = "docs/reference/holder.md describes each")]
pub struct ExecutorOptions {
    pub address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub identity_file: PathBuf,
    pub grace_ms: u64,
    pub stop_drain_ms: u64,
    pub unit: PathBuf,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub debugging: bool,
}

/// How an executor that has joined is doing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Its registration.
    pub member: Owner,
    /// What it runs.
    pub service: Service,
    /// As `Shards::ready`.
    pub ready: bool,
    /// As `Shards::settled`.
    pub settled: bool,
}

/// What tells one service from another (U7).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The option `service`, if it is set.
    pub name: Option<String>,
    /// The name of its program or script.
    pub program: Option<String>,
    /// The kinds of object that it has declared.
    pub kinds: BTreeSet<String>,
}
