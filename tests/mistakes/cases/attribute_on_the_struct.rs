use leasehold_objects::*;

#[object] // error: on an `impl`
pub struct Account(u64);
