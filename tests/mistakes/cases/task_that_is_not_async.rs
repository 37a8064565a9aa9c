use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[task]
    fn mail() {} // error: write `async fn`
}
