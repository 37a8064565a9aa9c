//! TLS and tokens, as `docs/security.md` describes them.

mod client;
mod commands;
pub mod credentials;
mod quota_commands;
mod rotation;
mod routes;
mod transition;
