//! How calls use quotas: the costs of methods, waiting for them, and reservations for programs that hold no shard.
//! The amounts themselves are kept by [`leasehold_actors::quotas::Quotas`].

mod attempt;
mod costs;
mod held;
mod reservations;
mod reserver;

pub(crate) use attempt::Attempt;
pub use costs::{Costs, MethodCosts};
pub(crate) use held::Held;
pub(crate) use reservations::Opening;
pub use reservations::Reservations;
pub(crate) use reserver::NotReserved;
pub use reserver::Reserver;
