//! The messages and services that `make protos` generates. Private: see [`crate::api`] for what callers use.
#![allow(missing_docs, clippy::all, clippy::too_many_lines, clippy::wildcard_enum_match_arm, reason = "generated code")]

include!("wire/leasehold.v1.rs");
