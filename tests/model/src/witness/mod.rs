//! Witnesses: two executors, five witnesses and a leader, made of the shipped holder, witness, leader and group commit.
//!
//! Here the processes run by their own timers, each on its own clock. An action begins a fault, ends one, or lets time
//! pass. After an asynchronous failover of the store there are two leaders, each with a store of its own.

mod action;
mod cluster;
mod executor;
mod manager;
mod memories;
mod network;
mod observer;
mod scenario;
mod settings;

pub use scenario::{ALL, Scenario};
