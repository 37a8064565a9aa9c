//! Quotas: one resource, two executor processes and a leader, made of the shipped leader, group commit, holder and accounts.
//!
//! One action is a whole call with its writes, unless it delays or doubles a message or the store is stalled. A scenario
//! either tries every order of a few actions, or takes long random walks with fixed seeds.

mod action;
mod cluster;
mod executor;
mod manager;
mod observer;
mod scenario;
mod witness;

pub use scenario::{ALL, Scenario};
