use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[method]
    fn open(turn: &mut Effects<Self>) {} // error: add `&mut self` or `&self`
}
