use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[derive(Debug, Serialize, Deserialize)]
pub struct Closed;

#[object]
impl Account {
    #[method]
    fn pay(&mut self) -> Result<(), Failure<Closed>> { // error: thiserror::Error
        Ok(())
    }
}
