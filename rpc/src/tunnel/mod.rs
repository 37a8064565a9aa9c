//! Tunnels: connections that an executor opens to a gateway, on which the gateway then sends the requests.
//!
//! The executor sends one HTTP/1.1 request with `Upgrade` and its credentials. After the answer 101 both speak HTTP/2,
//! with the executor as the server.
//!
//! | side | type | job |
//! | --- | --- | --- |
//! | executor | [`TunnelClient`] | keeps a tunnel open and serves a [`TunnelService`] on it |
//! | executor | [`Dialer::via`](crate::channel::Dialer::via) | reaches the managers through a gateway |
//! | gateway | [`Hello`], [`accepted`], [`Rejection`] | reads and answers the executor's request |
//! | gateway | [`Tunnel`] | sends requests down one tunnel |
//! | gateway | [`TunnelledAgents`] | invokes the agents behind one tunnel |
//! | gateway | [`Carrier`] | carries an executor's own connection to a manager |

mod agents;
mod answering;
mod carrier;
mod client;
mod dial;
mod frames;
mod handle;
mod handshake;
pub mod headers;
mod pings;
mod proxy;
mod service;
mod via;

pub use agents::TunnelledAgents;
pub use carrier::{Carried, Carrier};
pub use client::{TunnelClient, TunnelLife, TunnelStatus};
pub use frames::remove_connection_headers;
pub use handle::Tunnel;
pub use handshake::{Hello, MANAGER_PATH, Rejection, Serves, TUNNEL_PATH, accepted};
pub use proxy::Proxy;
pub use service::TunnelService;
pub use tonic::body::Body;
pub(crate) use via::Via;

use std::time::Duration;

/// Calls open at once on one tunnel. One more is refused with `OVERLOADED`.
pub const MAX_CALLS: u32 = 256;
/// Bytes of one body that may be sent and not yet read.
pub const STREAM_WINDOW: u32 = 256 * 1024;
/// Bytes of a whole tunnel that may be sent and not yet read. That is room for every call's window, so an unread
/// body stops no other call.
pub const CONNECTION_WINDOW: u32 = MAX_CALLS * STREAM_WINDOW;
/// Marks the gateway's own request that the executor open another tunnel. No caller can send it.
const MOVE: &str = "leasehold-tunnel-move";

/// The intervals and deadlines of a tunnel. Only simulations and tests change them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The time between pings: 15 s. Two intervals without an answer end the tunnel.
    pub ping_interval: Duration,
    /// When the executor loses its connection to the manager, it checks the tunnel with a ping. If that ping is not
    /// answered within this time, it opens another tunnel. The default is 2 s.
    pub check_deadline: Duration,
    /// The deadline of each step of dialling: 5 s. Name look-up, TCP and TLS are one step, and the upgrade another.
    pub step_deadline: Duration,
    /// The first pause before dialling again: 0.5 s. It doubles, and half of each pause is random.
    pub first_pause: Duration,
    /// The longest pause: 30 s.
    pub longest_pause: Duration,
    /// If a tunnel has lasted this long, the pause starts again from `first_pause`. The default is 30 s.
    pub stable_after: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            ping_interval: Duration::from_secs(15),
            check_deadline: Duration::from_secs(2),
            step_deadline: Duration::from_secs(5),
            first_pause: Duration::from_millis(500),
            longest_pause: Duration::from_secs(30),
            stable_after: Duration::from_secs(30),
        }
    }
}
