//! TLS and tokens, as `docs/deploy/security.md` describes them.

mod certificates;
mod client;
mod commands;
pub mod credentials;
mod files;
mod listeners;
mod quota_commands;
mod rotation;
mod routes;
mod stores;
mod streams;
mod transition;
mod two_clusters;
