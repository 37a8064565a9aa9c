use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

type Paid = Result<(), String>;

#[object]
impl Account {
    #[method]
    fn pay(&mut self) -> Paid { // error: write out `MethodResult<VALUE>`
        Err(String::new())
    }
}
