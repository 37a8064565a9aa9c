//! The model through its public interface. One binary, so that it is linked once.
#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm, missing_docs, reason = "tests")]

mod account;
mod commands;
mod contact;
mod election;
mod holder;
mod leader;
mod lease;
#[path = "../../tests/parts.rs"]
mod parts;
mod plan;
mod records;
mod values;
