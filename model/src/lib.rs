//! The lease protocol as data and functions.
//!
//! Nothing here does I/O, reads a clock, logs or awaits. A shell (the actors) turns what happens
//! into events, calls a `step` function with the present [`Tick`], and performs the effects that
//! come out. That is why every rule of the protocol can be tested as a table and explored by a
//! checker.
//!
//! Some words recur in this crate:
//!
//! - A *life* is one registration of an executor, with its own [`ExecutorId`]. The executor's name outlasts it.
//! - A *host* is an executor, seen as the process that loads and serves shards.
//! - A *set* is the full list of shards that the leader assigns to one executor. A *grant* is a set with a lease.
//! - A *claim* is the executor's own list of the shards that it holds. It sends one with each renewal.
//!
//! | module | what it decides |
//! | --- | --- |
//! | [`ids`], [`time`] | newtypes for identities, epochs, revisions, instants |
//! | [`set`] | shard sets and claims |
//! | [`protocol`], [`message`], [`agents`] | what the two sides say to each other, as plain values |
//! | [`status`], [`report`] | what operators are shown |
//! | [`error`], [`refusal`] | the error contract: every refusal with its evidence |
//! | [`state`], [`command`] | the stored cluster state and the only ways to change it |
//! | [`records`] | keyed records that are stored beside shards and executors |
//! | [`rows`] | what a write changes, row by row, for stores that cannot take it whole |
//! | [`commits`] | which commands a write carries, and what its outcome means |
//! | [`plan`] | who should own what (least movement) |
//! | `health` | what has failed, who is to blame, and who may take a shard |
//! | [`host_report`] | what a host cannot serve |
//! | [`progress`] | what a host is loading and preparing, and the leader's advice |
//! | [`steering`] | the operator's moves, pins and pause |
//! | [`program`] | which service and version a process runs |
//! | [`unit`](mod@unit) | what `up` and `dev` tell their application, and hear from it |
//! | [`contact`] | which units of `up` serve, and which step aside |
//! | [`follow`], [`follower_mark`] | executors that managers never dial |
//! | [`membership`] | gateways as members, tunnel records, presence |
//! | [`host_verdict`] | whether a gateway reaches a host, and whether that is overloaded |
//! | [`reachability`] | what gateways report of the hosts that they reach |
//! | [`lease`] | lease arithmetic of both sides |
//! | [`witness`] | extending leases while no leader grants |
//! | [`backoff`] | pauses between retries |
//! | [`leader`] | the manager's decisions |
//! | [`history`] | what moved, why, and how long it was not served |
//! | [`holder`] | the executor's decisions |
//! | [`ledger`] | what the helper process `shard-executor hold` has promised its application |
//! | [`election`] | one manager process standing for leadership |
//! | [`archive`] | where archived entries are, as an operator writes it |
//! | [`text`] | which characters of users' text may be shown |
//! | [`secret`] | what of a URL may be shown |
//! | [`security`] | where certificates and tokens are |
//! | [`fence`] | admission on the executor |
//! | [`oplog`] | who may write an oplog |
//! | [`generated_key`] | when a store may forget an idempotency key that a gateway has generated |
//! | [`oplog_store`] | which oplog store a cluster uses |
//! | [`quota`] | limits that many executors share |
//! | [`routing`] | key to shard, and differences between routing tables |
//! | [`uses`] | what methods reserve of quotas |
//! | [`poison`] | whether a poisoned lock ends the process |

pub mod agents;
pub mod archive;
pub mod backoff;
pub mod command;
pub mod commits;
pub mod contact;
mod database_mark;
mod deadlines;
mod departures;
pub mod election;
pub mod error;
pub mod fence;
pub mod follow;
pub mod follower_mark;
pub mod forwarding;
pub mod generated_key;
mod health;
pub mod history;
pub mod holder;
pub mod host_report;
pub mod host_verdict;
pub mod ids;
pub mod leader;
pub mod lease;
pub mod ledger;
pub mod membership;
pub mod message;
pub mod oplog;
pub mod oplog_store;
pub mod plan;
pub mod poison;
pub mod problem;
pub mod program;
pub mod progress;
pub mod protocol;
pub mod quota;
pub mod reachability;
pub mod records;
pub mod refusal;
pub mod report;
pub mod routing;
pub mod rows;
pub mod secret;
pub mod security;
pub mod set;
pub mod state;
pub mod status;
pub mod steering;
pub mod text;
pub mod time;
pub mod timeline;
pub mod unit;
pub mod uses;
pub mod witness;

pub use ids::{
    Address, AgentId, ClusterName, ExecutorId, ExecutorName, GrantSeq, InvalidValue, LeaseKeyHash, ManagerId, Revision,
    ServiceName, ShardCount, ShardEpoch, ShardId, StoreMark, Version,
};
pub use set::{Claim, ShardSet};
pub use time::{Tick, Ttl};
