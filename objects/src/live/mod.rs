//! Live objects: a model in memory for one key, with connections that hear only what is stored.
//!
//! An *instance* is one such model with its connections. It is one tokio task, which polls all its handlers. So the code
//! between two awaits, a *step*, never runs beside another step of the same instance.
//!
//! | Module | Its job |
//! | --- | --- |
//! | `registry`, `back_off` | Find or start the instance of a key, and delay it after a failure |
//! | `instance`, `lifecycle` | Hold the model, and take it through its stages from its load to its end |
//! | `connection`, `handler` | Run the handlers of one client, each within its time |
//! | `saver`, `notices`, `parts` | Run the instance's turns, and judge what other turns change |
//! | `document` | Keeps a model's updates in a log |
//! | `gate` | Holds output until it is stored |
//! | `budget` | Holds input while too much is unsaved |
//! | `newcomer` | Holds a connection's output while its `connect` runs |
//! | `outbox`, `subscription`, `pump`, `sockets` | Carry messages between the instance and one client |
//! | `closing`, `reporter`, `record` | Name why something ends, log it, and show it to operators |

pub(crate) mod back_off;
pub(crate) mod budget;
pub(crate) mod closing;
pub(crate) mod connection;
pub(crate) mod document;
pub(crate) mod gate;
mod handle;
pub(crate) mod handler;
mod instance;
mod lifecycle;
mod newcomer;
mod notices;
mod options;
pub(crate) mod outbox;
pub(crate) mod parts;
mod payload;
pub(crate) mod pump;
mod record;
mod registry;
pub(crate) mod reporter;
pub(crate) mod saver;
#[cfg(feature = "websocket")]
mod sockets;
mod subscription;

pub use closing::Close;
pub use connection::Connection;
pub use document::{DocumentFunctions, LiveDocument};
pub use handle::LiveObject;
pub use instance::{Instance, Loading};
pub(crate) use notices::{News, Notices};
pub use options::LiveOptions;
pub(crate) use parts::{Changed, Part};
pub use payload::Payload;
pub use pump::Frame;
pub(crate) use registry::Registries;
pub use subscription::Subscription;

use crate::{Effects, MethodResult, Object, State};

/// The model that the owner of a key keeps in memory while clients are connected. docs/live/rooms.md is the guide.
///
/// Put [`#[live]`](macro@crate::live) on the `impl`, and name the model in its kind's `#[object(live = MODEL)]`. Write the
/// functions that return a future as `async fn`. The model is dropped when its instance ends.
///
/// The handlers of one connection run one after the other. A handler that fails, panics or takes over 30 s closes only
/// its own connection. Handlers run outside a turn, so they may call methods.
///
/// An error of Leasehold that a handler lets through closes with 1012 if it is `NotMine`, `OUTCOME_UNKNOWN`,
/// `VERSION_CONFLICT` or `TURN_CANCELLED`. It closes with 1013 if it is `STORE_UNAVAILABLE`, `TABLE_UNAVAILABLE`,
/// `OVERLOADED`, `BACKLOG_FULL` or `UNREACHABLE`.
pub trait Live: Sized + Send + 'static {
    /// The state of the kind.
    type Object: Object + State;

    /// What the route knows of each connection, such as its user. Default: `()`.
    type Peer: Send + Sync + 'static;

    /// The attribute `#[live]` writes this. It is called once, when the service starts.
    fn options() -> LiveOptions;

    /// The attribute `#[live(document)]` writes this.
    #[doc(hidden)]
    #[must_use]
    fn document_functions() -> Option<DocumentFunctions<Self>> {
        None
    }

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
    /// After another turn has changed the state, it may run once although the model is unchanged. That shows whether it
    /// writes the state.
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
    /// before the next save.
    ///
    /// Without it, an instance that saves ends if another turn changes what `save` writes. It also ends if that turn
    /// changes a log or a map that `load` has opened, unless the turn publishes to the model's own [`event`](Self::event).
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

    /// A client has connected, and is among [`Instance::connections`]. It hears nothing until this sends to it or returns
    /// `Ok`. Take a snapshot of the model and send it with no `await` in between.
    ///
    /// The client gets what others have sent meanwhile before the first message of this handler, and events after the
    /// last. Both are dropped if it fails or closes the connection. To give a reason, send it and close with no `await`
    /// in between.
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
    ///
    /// After an abrupt end, it is cancelled if it still runs 2 s later and somebody waits for the key's next instance.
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
