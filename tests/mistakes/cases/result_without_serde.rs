use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

pub struct Receipt;

#[object]
impl Account {
    #[method]
    fn pay(&mut self) -> MethodResult<Receipt> { // error: add `#[derive(serde::Serialize, serde::Deserialize)]`
        Ok(Receipt)
    }
}
