use leasehold_objects::*;

pub struct Account(u64);

#[object]
impl Account {} // error: add `#[derive(Default, serde::Serialize, serde::Deserialize)]`
