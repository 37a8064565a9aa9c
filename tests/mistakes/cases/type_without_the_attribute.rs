use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

pub fn pay(client: Client) {
    client.to::<Account>("ann"); // error: put `#[leasehold_objects::object]`
}
