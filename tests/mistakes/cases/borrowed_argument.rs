use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[method]
    fn rename(&mut self, name: &str) {} // error: write `String`
}
