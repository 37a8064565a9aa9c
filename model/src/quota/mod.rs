//! Quotas: limits that many executors share.
//!
//! A limit on a *resource* holds for the whole cluster, but asking the leader for each use would be too slow. So the
//! leader divides the limit among the executors, and each serves *reservations* from its own part, its *allotment*. An
//! allotment is valid only while the executor's lease is live. A renewal carries a [`QuotaReport`], and its answer a
//! [`QuotaGrant`].
//!
//! There are three kinds of limit: a *rate*, a number of *slots* (concurrency), and a *capacity* (a budget).
//!
//! The [`Ledger`] is what the store keeps, and a [`QuotaCommand`] never takes it above a limit. The leader's allocator
//! decides who gets what. The executor's side is in [`account`]. Callers without a lease send the leader a
//! [`ReservationRequest`].

pub mod account;
pub(crate) mod allocator;
mod command;
mod definition;
mod ledger;
mod message;
mod options;
mod period;
mod reservation;
mod shortage;
mod status;

pub use command::{CreditId, HoldingUpdate, QuotaChange, QuotaCommand};
pub use definition::{
    Definition, Kind, Limit, MAX_AMOUNT, MAX_LINGER, MAX_RESOURCES, NANO, Rate, Renews, ResourceName, TimeUnit,
    WhenExhausted,
};
pub use ledger::{Holding, Ledger, Lingering, ReservationCommand, Resource};
pub use message::{Allotment, Catalog, Demand, QuotaGrant, QuotaReport, Share, Supply, Usage};
pub use options::{Definitions, Options};
pub use reservation::{
    MAX_PATIENCE, MAX_TTL, NewReservation, ReservationAction, ReservationId, ReservationKey, ReservationRequest,
    ReservationState,
};
use shortage::Shortage;
pub use status::{HolderStatus, MAX_LISTED_RESERVATIONS, ReservationStatus, ResourceStatus};

/// Adds amounts, and saturates instead of overflowing. Many amounts come from executors, and could be any number.
fn sum(amounts: impl IntoIterator<Item = u64>) -> u64 {
    amounts.into_iter().fold(0, u64::saturating_add)
}
