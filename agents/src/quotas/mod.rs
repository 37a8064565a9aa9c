//! How calls use quotas: the costs of methods, and waiting for them.
//! The amounts themselves are kept by [`leasehold_actors::quotas::Quotas`].

mod attempt;
mod costs;
mod held;
mod reserver;

pub(crate) use attempt::Attempt;
pub use costs::{Costs, MethodCosts};
pub(crate) use held::Held;
pub(crate) use reserver::NotReserved;
pub use reserver::Reserver;
