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
    #[table(name = "balances", key = "account")]
    fn balance(&self) -> Balance { // error: return `Option<ROW>` or `Vec<ROW>`
        Balance { cents: self.0 }
    }
}
