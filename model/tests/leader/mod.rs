//! The leader's decisions as tables: given a history, expect exact answers, commits and pushes.

mod deployment;
mod failovers;
mod granting;
mod grouping;
mod health;
mod history;
mod hosts;
mod load;
mod moving;
mod oplog_store;
mod passes;
mod problems;
mod quotas;
mod reachability;
mod registering;
mod returning;
mod rollouts;
mod service;
mod standing_still;
mod viewing;
mod witnesses;
mod world;
