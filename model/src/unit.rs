//! The messages between a unit and the executor in its application.
//!
//! A *unit* is one `shard-manager up` or `dev` process, which starts and supervises an application. The unit *admits*
//! the application's executor when it allows it to take shards.
//!
//! The application gets [`JoinOptions`] in [`VARIABLE`]. Its executor connects to the socket that these options name.
//! It sends its [`Report`], and sends it again after each change, as one JSON object on each line. The unit answers
//! with [`ADMITTED`], and then sends its [`Order`] after each change.
//!
//! A process that begins to join first sends an [`Announcement`], before it waits for anything. That goes to a second
//! socket, because the unit takes each connection to the first one for its executor.

use crate::ids::Address;
use crate::message::Owner;
use crate::security::SecuritySettings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The environment variable that has [`JoinOptions`] as JSON.
pub const VARIABLE: &str = "LEASEHOLD_JOIN";
/// The line by which a unit allows its executor to take shards.
pub const ADMITTED: &str = "{\"admitted\":true}\n";
/// The reason that an executor gives for being unfit, until its unit has admitted it.
pub const NOT_ADMITTED: &str = "it is starting, and its unit has not reached its port yet";
/// The advice for an application that awaits a call before it listens on its port.
pub const LISTEN_FIRST: &str = "listen on PORT before you await a call, or make the call in the background. A process \
    gets shards only once it listens, so in a cold start nobody can answer";
/// The silence after which a Rust service counts as stalled. Only Python and Node.js have an option for it.
pub const RUST_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The most kinds of object in a report.
pub const MAX_KINDS: usize = 1024;
/// The problem that an executor reports when it can neither load nor store objects.
pub const STORE_FAILING: &str = "objects database failing";
/// The words with which the log, errors and `status` report that the database refuses the password.
pub const PASSWORD_REFUSED: &str = "password refused";
/// The advice that goes with [`PASSWORD_REFUSED`].
pub const PASSWORD_ADVICE: &str =
    "the database gives no new session; put the right password into the passfile, or restart with it";

/// The options of `join`, named as in the holder's `hello`. It has no `Debug`, since `store` may hold a password.
#[derive(Clone, Default, Serialize, Deserialize)]
#[allow(missing_docs, reason = "docs/internals/holder.md describes each")]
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
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protection_file: Option<PathBuf>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub calls_over_https: bool,
    #[serde(flatten)]
    pub service_tls: ServiceTls,
    /// `None` for a worker, which is a process that makes calls but holds no shards.
    #[serde(flatten)]
    pub executor: Option<ExecutorOptions>,
}

/// How the certificates of executors' HTTPS servers are checked, by gateways and for calls.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceTls {
    /// `route.ca_file`.
    #[serde(rename = "calls_ca_file", skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// `route.server_name`.
    #[serde(rename = "calls_server_name", skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
}

impl ServiceTls {
    /// The TLS settings for connecting to an executor's server. `own` are the process's settings for connecting to the
    /// cluster.
    #[must_use]
    pub fn settings(&self, own: &SecuritySettings) -> SecuritySettings {
        SecuritySettings {
            cert_file: own.cert_file.clone(),
            key_file: own.key_file.clone(),
            ca_file: self.ca_file.clone().or_else(|| own.ca_file.clone()),
            server_name: self.server_name.clone(),
            ..SecuritySettings::default()
        }
    }
}

/// The part of [`JoinOptions`] that a worker lacks.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(missing_docs, reason = "docs/internals/holder.md describes each")]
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
    /// Whether it passes a readiness probe. See `Shards::ready`.
    pub ready: bool,
    /// Whether it has loaded its share of the shards. See `Shards::settled`.
    pub settled: bool,
    /// The application's last heartbeat.
    pub heartbeat: Option<Heartbeat>,
    /// Whether it has the problem [`STORE_FAILING`].
    pub store_fails: bool,
    /// Whether it has the problem [`PASSWORD_REFUSED`].
    pub password_refused: bool,
    /// Whether the application seems to await a call before it listens. The unit logs that, since a Rust service may
    /// have no logger.
    pub calls_early: bool,
    /// Always set. Without it, a unit of 0.1.7 would restart the application instead of sending an [`Order`].
    pub takes_orders: bool,
    /// Whether it has a lease.
    pub has_lease: bool,
    /// Whether its last request to the leader has failed.
    pub misses_leader: bool,
    /// Whether it knows which key's work blocks it, and has yet to store that. A unit that finds it hung then says so in
    /// an [`Order`], and waits a moment before the kill.
    pub has_culprit: bool,
    /// Whether a key's work has got a strike for stopping this application. The unit then ends it at once, and starts
    /// it again without a pause.
    #[serde(default)]
    pub is_struck: bool,
    /// The code of a key that has stopped the heartbeats. The unit logs that, since a Rust service may have no logger.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<String>,
    /// Why it refuses the database of objects. Anybody may read the text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database_refusal: Option<String>,
    /// The addresses of the executors to which one of its calls has just failed. The unit probes those links at once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_calls: Vec<Address>,
}

/// What a unit wants of an executor that it has admitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    /// If set, the executor must give up its shards and take no new ones. The text is the reason.
    pub step_aside: Option<String>,
    /// How the application's life ends, unless the unit has asked it to stop. A holder outlives its application, and
    /// cannot learn the exit status by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<End>,
}

/// How an application's life ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// The unit is about to kill it.
    Hung,
    /// Its own code has ended it, by a fault or an exit. That may have been on any thread.
    Crashed,
    /// The same, and that is known to have been on its main thread.
    CrashedOnMainThread,
    /// Something outside has ended it, or may have.
    #[serde(other)]
    Killed,
}

/// The application's last sign of life. The unit measures the time between two heartbeats itself, because the executor
/// may be stalled together with the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Changes about once a second, or more often.
    pub number: u64,
    /// If `number` has not changed for this long, the application counts as stalled.
    pub stall_timeout_ms: u64,
    /// Normally 0. If the executor keeps its shards because there is no leader that could move them, this is the time
    /// left on its lease.
    pub keeps_shards_ms: u64,
}

/// Says that a process begins to join. Its connection stays open until joining fails, or the process leaves the
/// cluster.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Announcement {
    /// The application's process id.
    pub application: u32,
    /// The id of the process that has connected: the application, or its holder.
    pub sender: u32,
    /// Whether the sender reads [`JoinOptions::protection_file`]. The library of 0.1.7 does not.
    #[serde(default)]
    pub is_protected: bool,
}

/// Where an [`Announcement`] goes, if reports go to `unit`.
#[must_use]
pub fn announcement_socket(unit: &Path) -> PathBuf {
    unit.with_extension("join")
}

/// The facts that a unit uses to distinguish one service from another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The option `service`, if it is set.
    pub name: Option<String>,
    /// The name of its program or script.
    pub program: Option<String>,
    /// The kinds of object that it has declared.
    pub kinds: BTreeSet<String>,
}
