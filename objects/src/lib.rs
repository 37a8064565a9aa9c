//! Durable state for each key of a service that holds shards, without fencing code. docs/build/objects.md is the guide.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let database = leasehold_objects::connect("sqlite:visits.db").await?;
//! let shards = leasehold_shards::join("m1:7470").address("10.0.0.7:8080").start(()).await?;
//! let visits = database.start(&shards).await?.objects::<u64>("visits")?;
//!
//! let count = visits.open("alice", async |visits| {
//!     visits.state += 1;
//!     Ok::<_, leasehold_objects::Error>(visits.state)
//! });
//! println!("visit {} is stored", count.await?);
//! # Ok(()) }
//! ```
//!
//! | To | Use |
//! | --- | --- |
//! | reach the database | [`connect_from_env`], [`connect`], [`Database::start`] |
//! | change an object | [`Objects::open`], [`Turn`] |
//! | apply a request once | [`Objects::once`] |
//! | read it, or follow its changes | [`Objects::read`], [`Objects::watch`] |
//! | be called at a time | [`Turn::set_alarm`], [`Objects::on_alarm`] |
//! | define methods, and serve them | [`Kind`], [`Method`], [`Methods`], [`Store::serve`], [`Store::layer`] |
//! | call a method from any process | [`Client::call`], [`Client::for_worker`] |
//! | keep a history, or many small values | [`Turn::log`], [`Turn::map`] |
//! | read, watch or follow from any process | [`Client::at`] |
//! | send a message, or set a timer | [`Turn::send`], [`Turn::schedule`] |
//! | run slow work that outlives a deployment | [`TaskDefinition`], [`Methods::task`], [`Turn::start`] |
//! | stream what a task produces | [`Task::emit`], [`Remote::output_of`] |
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
mod format;
mod kind_options;
mod layer;
mod methods;
mod metrics;
mod object;
mod objects;
mod page;
mod records;
mod runs;
mod state;
mod store;
mod tasks;
pub mod testkit;
mod trace;
mod turn;
mod watch;

// The manual's samples are among the tests, and name this crate as a service does.
#[cfg(test)]
extern crate self as leasehold_objects;
#[cfg(test)]
mod tests;

pub use binary::Bytes;
pub use client::{
    Appended, Call, Client, Output, OutputEvent, Remote, RemoteLog, RemoteMap, Secret, Start, TaskEnd, TaskRef,
};
pub use database::{Database, Options, connect, connect_from_env};
pub use kind_options::KindOptions;
pub use layer::{CallLayer, CallService};
#[doc(inline)]
pub use leasehold_objects_storage::{Encoded, Error, error::CursorLoss};
pub use methods::{Args, AsyncHandler, Handler, Kind, Method, MethodError, MethodResult, Methods, OrFail, TaskHandler};
pub use objects::Objects;
pub use page::Page;
pub use records::Outline;
pub use state::{CodecError, State};
pub use store::Store;
pub use tasks::{Task, TaskDefinition, TaskFailure};
pub use turn::{Log, Map, Timer, Turn};

use leasehold_objects_storage::{error, limits, lock};
