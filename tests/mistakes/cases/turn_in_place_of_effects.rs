use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[method]
    fn pay(&mut self, turn: &mut Turn<Self>) {} // error: `turn: &mut Effects<Self>`
}
