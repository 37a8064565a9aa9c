use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[method]
    fn close(self) {} // error: write `&mut self` or `&self`
}
