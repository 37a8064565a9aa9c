use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[task(then = mailed)] // error: give it one argument, of the type `u32`
    async fn mail() -> u32 {
        1
    }

    #[method]
    fn mailed(&mut self) {}
}
