use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[derive(Serialize, Deserialize)]
pub struct Balance {
    cents: u64,
}

#[object]
impl Account {
    #[table(name = "balances")] // error: key = "COLUMN"
    fn balance(&self) -> Option<Balance> {
        Some(Balance { cents: self.0 })
    }
}
