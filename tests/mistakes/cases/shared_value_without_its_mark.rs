use leasehold_objects::*;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub struct Account(u64);

pub struct Mailer;

#[object]
impl Account {
    #[task]
    async fn mail(mailer: &Mailer) {} // error: put `#[shared]` before the parameter
}
