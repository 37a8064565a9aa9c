//! What an operator can do with objects. The `objects` commands and the page both use it, so it prints nothing.
//!
//! Reads come from the database, and changes go through the object's owner.

pub mod change;
mod drop;
pub mod kept;
pub mod list;
pub mod namespace;
pub mod retry;
pub mod show;
pub mod text;

use crate::cli::{Exit, Failure};
use leasehold_objects_storage::{Error, ObjectId, limits};

pub fn object_id(kind: &str, key: &str) -> Result<ObjectId, Failure> {
    let id = ObjectId { kind: kind.into(), key: key.into() };
    limits::check_keys(&id, None).map_err(usage)?;
    Ok(id)
}

pub fn usage(error: Error) -> Failure {
    Failure::new(Exit::Usage, error.to_string())
}
