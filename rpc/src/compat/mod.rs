//! What earlier releases promised: the traits [`ManagerApi`] and [`InvokeApi`], and whole routing tables for watchers that take no differences.

mod adapters;
mod channel;
mod invoke_api;
mod manager_api;
#[cfg(feature = "server")]
mod whole_tables;

pub use invoke_api::{InvokeApi, invoker};
pub use manager_api::{ManagerApi, Pushes, Routings};
#[cfg(feature = "server")]
pub(crate) use whole_tables::whole_tables;
