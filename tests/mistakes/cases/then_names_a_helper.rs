use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[task(then = mailed)] // error: that has `#[method]`
    async fn mail() {}

    fn mailed(&mut self) {}
}
