use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

pub struct Order;

#[object]
impl Account {
    #[method]
    fn pay(&mut self, order: Order) {} // error: add `#[derive(serde::Serialize, serde::Deserialize)]`
}
