//! Tasks: slow work outside a turn. `leasehold-objects-calls` has their rules; here their functions are defined and run.

mod attempts;
pub(crate) mod definition;
mod task;

pub(crate) use attempts::{Attempts, ServedTask};
pub use definition::{TaskDefinition, TaskFailure};
pub use task::Task;
