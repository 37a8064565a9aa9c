//! What earlier releases promised: the trait [`ManagerApi`], and whole routing tables for watchers that take no differences.

mod adapters;
mod manager_api;
#[cfg(feature = "server")]
mod whole_tables;

pub use manager_api::ManagerApi;
#[cfg(feature = "server")]
pub(crate) use whole_tables::whole_tables;
