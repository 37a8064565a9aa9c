//! The two shipped binaries as processes: real sockets, real files, real signals.
#![allow(clippy::unwrap_used, missing_docs, reason = "a test reads better so")]

mod archive;
mod bad_input;
mod cluster;
mod compat;
mod dev;
mod distributed;
mod distributed_refusals;
mod first_steps;
mod full_disk;
mod http_edges;
mod library;
mod lifecycle;
mod logging;
mod lookup;
mod oplog_cases;
mod oplog_kit;
mod oplogs;
mod page;
mod postgres;
mod processes;
mod quota_kit;
mod quotas;
mod registration;
mod replicas;
mod security;
mod services;
mod status;
mod stopping;
mod tunnels;
mod upgrades;
mod uplink;
mod wire;
mod wrong_use;
mod zombie;
