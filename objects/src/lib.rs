//! Durable state for each key of a service that holds shards, without fencing code. docs/languages/rust.md is the guide.
//!
//! ```no_run
//! use axum::extract::{Path, State};
//! use axum::{Json, Router, routing::get};
//! use leasehold_objects::{Client, Error, Service, ServiceError, object};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Visits(u64);
//!
//! #[object]
//! impl Visits {
//!     #[method]
//!     fn add(&mut self) -> u64 {
//!         self.0 += 1;
//!         self.0
//!     }
//! }
//!
//! async fn visit(State(client): State<Client>, Path(name): Path<String>) -> Result<Json<u64>, Error> {
//!     client.to::<Visits>(&name).add().await.map(Json)
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), ServiceError> {
//!     let routes = Router::new().route("/{name}", get(visit));
//!     Service::new("visits").object::<Visits>().serve(|client| routes.with_state(client)).await
//! }
//! ```
//!
//! | To | Use |
//! | --- | --- |
//! | declare a kind with its methods and tasks | [`object`], [`Effects`] |
//! | run the service | [`Service`] |
//! | call a method by its name | [`Client::to`] |
//! | refuse a call with a value | [`Failure`], [`CallError`] |
//! | reach the database without a [`Service`] | [`connect_from_env`], [`connect`], [`Database::start`] |
//! | change an object | [`Objects::open`], [`Turn`] |
//! | apply a request once | [`Objects::once`] |
//! | read it, or follow its changes | [`Objects::read`], [`Objects::watch`] |
//! | be called at a time | [`Turn::set_alarm`], [`Objects::on_alarm`] |
//! | define methods without the attribute | [`Kind`], [`Method`], [`Methods`], [`Store::serve`], [`Store::layer`] |
//! | call a method from any process | [`Client::call`], [`Client::for_worker`] |
//! | keep a history, or many small values | [`Turn::log`], [`Turn::map`] |
//! | read, watch or follow from any process | [`Client::at`] |
//! | send a message, or set a timer | [`Turn::send`], [`Turn::schedule`] |
//! | run slow work that outlives a deployment | [`TaskDefinition`], [`Methods::task`], [`Turn::start`] |
//! | stream what a task produces | [`Task::emit`], [`Remote::output_of`] |
//! | keep a model in memory, with WebSockets | [`Live`], [`Client::live`], [`Effects::publish`] |
//! | write rows of your own tables in the turn's commit | [`DerivedTable`], [`Table`], [`Violation`] |
//! | pass or keep bytes | [`Bytes`] |
//! | list the objects of a kind | [`Client::keys`] |
//! | store a type without serde | [`State`] |
//! | rename a field, or store a new object unchanged | [`KindOptions`] |
//! | test without a manager or a database | [`testkit`] |

mod alarm;
mod background;
mod binary;
mod cache;
mod client;
mod codec;
mod commit_flag;
mod database;
mod declared;
mod figures;
mod format;
mod hangs;
mod idempotency;
mod kind_options;
mod layer;
mod live;
mod methods;
mod metrics;
mod object;
mod objects;
mod page;
mod records;
mod rest;
mod runs;
mod service;
mod state;
mod store;
mod tables;
mod tasks;
pub mod testkit;
mod trace;
mod turn;
mod updates;
mod watch;

// The manual's samples are among the tests, and name this crate as a service does.
#[cfg(test)]
extern crate self as leasehold_objects;
#[cfg(test)]
#[path = "../../tests/parts.rs"]
mod parts;
#[cfg(test)]
mod tests;

pub use binary::Bytes;
pub use client::{
    Appended, Call, Client, FollowedPage, Output, OutputEvent, RefusableCall, Remote, RemoteLog, RemoteMap, Secret,
    Start, TaskEnd, TaskRef,
};
pub use database::{Database, Options, connect, connect_from_env};
#[doc(hidden)]
pub use declared::generated as __generated;
pub use declared::{Message, Object, Scheduled, TaskStart};
pub use kind_options::KindOptions;
pub use layer::{CallLayer, CallService};
pub use leasehold_objects_macros::{live, object};
#[doc(inline)]
pub use leasehold_objects_storage::tables::{ConstraintSort, Violation};
#[doc(inline)]
pub use leasehold_objects_storage::{Encoded, Error, error::CursorLoss};
#[doc(hidden)]
pub use live::DocumentFunctions;
pub use live::{
    Close, Connection, Frame, Instance, Live, LiveDocument, LiveObject, LiveOptions, Loading, Payload, Subscription,
};
pub use methods::{
    Args, AsyncHandler, CallError, Failure, Handler, Kind, Method, MethodError, MethodResult, Methods, OrFail, Refusal,
    TaskHandler,
};
pub use objects::Objects;
pub use page::Page;
pub use records::Outline;
pub use service::{Running, Service, ServiceError};
pub use state::{CodecError, State};
pub use store::Store;
pub use tables::{DerivedTable, Row, Rows, Table};
pub use tasks::{Task, TaskDefinition, TaskFailure};
pub use turn::{Effects, Log, Map, Timer, Turn};

use leasehold_objects_storage::{error, limits, lock};
