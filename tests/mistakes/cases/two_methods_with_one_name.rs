use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[method]
    fn pay(&mut self) {}

    #[method(name = "pay")]
    fn pay_again(&mut self) {} // error: give one of them another
}
