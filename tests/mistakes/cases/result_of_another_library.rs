use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[method]
    fn pay(&mut self) -> std::io::Result<()> { // error: return `MethodResult<VALUE>`
        Ok(())
    }
}
