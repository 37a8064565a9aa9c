//! Live objects: a model in memory for one key, with connections that hear only what is stored.
//!
//! An *instance* is one such model with its connections. It is one tokio task, which polls all its handlers. So the code
//! between two awaits, a *step*, never runs beside another step of the same instance.
//!
//! | Module | Its job |
//! | --- | --- |
//! | `registry` | Finds or starts the instance of a key |
//! | `lifecycle` | Takes an instance from its load to its end |
//! | `attending` | Runs the handlers of one connection, or the function of one route |
//! | `saving` | Runs the instance's turns, and follows what other turns change |
//! | `gate` | Holds output until it is stored, and input while too much is unsaved |
//! | `link`, `socket` | Carry messages between the instance and one client |

mod attending;
mod end;
mod gate;
mod handle;
mod instance;
mod lifecycle;
mod link;
mod notices;
mod options;
mod payload;
mod registry;
mod saving;
mod socket;
#[cfg(feature = "websocket")]
mod websocket;

pub use end::Close;
pub use handle::LiveObject;
pub use instance::{Connection, Instance, Loading};
pub use link::Subscription;
pub(crate) use notices::{News, Notices, Part};
pub use options::LiveOptions;
pub use payload::Payload;
pub(crate) use registry::Registries;
pub use socket::Frame;

use crate::{Effects, MethodResult, Object, State};

/// The model that the owner of a key keeps in memory while clients are connected. docs/build/live.md is the guide.
///
/// Put [`#[live]`](macro@crate::live) on the `impl`, and name the model in its kind's `#[object(live = MODEL)]`. Write the
/// functions that return a future as `async fn`. The model is dropped when its instance ends.
///
/// The handlers of one connection run one after the other. A handler that fails, panics or takes over 30 s closes only
/// its own connection. Handlers run outside a turn, so they may call methods.
pub trait Live: Sized + Send + 'static {
    /// The state of the kind.
    type Object: Object + State;

    /// What the route knows of each connection, such as its user. Default: `()`.
    type Peer: Send + Sync + 'static;

    /// The attribute `#[live]` writes this.
    fn options() -> LiveOptions;

    /// Builds the model, once for all who arrive meanwhile. It is a turn that may only read. A rejection refuses those
    /// who have arrived. Default: `Self::default()`.
    fn load(
        state: &Self::Object,
        turn: &mut Effects<Self::Object>,
        loading: &mut Loading,
    ) -> impl Future<Output = MethodResult<Self>> + Send;

    /// Writes the model's changes, after [`Instance::changed`]. It is a turn, and is never run again for the same
    /// changes. If it fails, the instance ends.
    ///
    /// A save may have a state of 4 MiB, and 10,000 entries of 1 MiB each and 4 MiB in all. Refuse a larger change in
    /// `message`.
    ///
    /// # Errors
    /// The changes can never be stored.
    fn save(&mut self, state: &mut Self::Object, turn: &mut Effects<Self::Object>) -> MethodResult {
        let _ = (state, turn);
        Ok(())
    }

    /// Updates the model after another turn has changed the state or entries. It is a turn that may only read, and comes
    /// before the next save. Without it, the instance ends if another turn changes what `save` writes.
    fn reload(
        instance: &Instance<Self>,
        state: &Self::Object,
        turn: &mut Effects<Self::Object>,
    ) -> impl Future<Output = MethodResult> + Send {
        let _ = (instance, state, turn);
        async { Ok(()) }
    }

    /// Runs beside the handlers from the load on, for example to make a game tick. Its future is dropped when the instance
    /// ends. If it fails, the instance saves and ends.
    fn run(instance: &Instance<Self>) -> impl Future<Output = MethodResult> + Send {
        let _ = instance;
        async { Ok(()) }
    }

    /// A client has connected, and is among [`Instance::connections`].
    fn connect(
        instance: &Instance<Self>,
        connection: &Connection<Self::Peer>,
    ) -> impl Future<Output = MethodResult> + Send {
        let _ = (instance, connection);
        async { Ok(()) }
    }

    /// A client has sent `payload`.
    fn message(
        instance: &Instance<Self>,
        connection: &Connection<Self::Peer>,
        payload: Payload,
    ) -> impl Future<Output = MethodResult> + Send {
        let _ = (instance, connection, payload);
        async { Ok(()) }
    }

    /// A connection has closed. This follows each `connect` that has returned `Ok`.
    fn disconnect(
        instance: &Instance<Self>,
        connection: &Connection<Self::Peer>,
    ) -> impl Future<Output = MethodResult> + Send {
        let _ = (instance, connection);
        async { Ok(()) }
    }

    /// A turn has [published](Effects::publish) `event`, which is JSON text. Default: send it to all connections.
    ///
    /// # Errors
    /// The instance saves and ends.
    fn event(instance: &Instance<Self>, event: Payload) -> MethodResult {
        instance.broadcast(event);
        Ok(())
    }
}
