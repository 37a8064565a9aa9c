use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[task(retries = 3)] // error: use one of `name`, `tries`
    async fn mail() {}
}
