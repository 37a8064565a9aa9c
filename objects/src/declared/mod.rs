//! The types behind the attribute [`object`](crate::object).
//!
//! The attribute writes what a service would otherwise write by hand: a constant for the kind and for each method and
//! task, and the list of their handlers. It also writes a *handle*, a type with one function for each method. The handle
//! wraps the way to the object, and that decides what such a function does: it calls, sends a message, or starts a task.

pub mod generated;
mod sending;
mod shared;

pub use sending::{Message, Scheduled, TaskStart};
pub use shared::Shared;

use crate::{Error, Kind, Methods, Store};

/// The state of a kind that was declared with the attribute [`object`](crate::object). Do not implement it yourself.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a kind of object",
    note = "put `#[leasehold_objects::object]` on an `impl {Self}` that has its methods"
)]
pub trait Object: Sized + 'static {
    /// The kind, for the functions that take one.
    const KIND: Kind<Self>;

    /// The type that has a function for each method and task. `Way` says how it reaches the object.
    type Handle<Way>;

    #[doc(hidden)]
    fn handle<Way>(way: Way) -> Self::Handle<Way>;

    /// Declares the kind, sets its callback for alarms if it has one, and returns the handlers of the methods and tasks.
    #[doc(hidden)]
    fn serve(store: &Store, shared: &Shared) -> Result<Methods, Error>;
}
