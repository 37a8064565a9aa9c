//! Imports in memory. No operator's command reaches such a store, so it stages nothing.

use super::MemoryObjectStore;
use crate::objects::Error;
use crate::objects::whole::{Entry, Stage, StageStore, Staged};
use async_trait::async_trait;

fn unreached() -> Error {
    Error::Invalid("an operator's commands do not reach a store in memory".to_owned())
}

#[async_trait]
impl StageStore for MemoryObjectStore {
    async fn stage(&self, _: &str, _: Stage, _: u32, _: &[Entry]) -> Result<(), Error> {
        Err(unreached())
    }

    async fn staged(&self, _: &str, _: Stage) -> Result<Staged, Error> {
        Err(unreached())
    }
}
