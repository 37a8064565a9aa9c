use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

#[object]
impl Account {
    #[task]
    async fn mail(turn: &mut Effects<Self>) {} // error: it gets `task: Task<Self>`
}
