//! The executor's side of `executor.via`: a connection to a manager inside a connection to a gateway.

use super::carrier::{MANAGER, TURN};
use super::dial::{in_turn, race, step, upgrade};
use super::handshake::{field, upgrade_headers, value};
use super::{MANAGER_PATH, Timing};
use crate::channel::{Dialer, Io};
use crate::security::client::Protocol;
use crate::status::with_causes;
use leasehold_model::Address;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::time::{Duration, Instant};

/// The fewest attempts to reach a gateway. If there are fewer addresses, they are tried more than once, because an
/// address may be a load balancer with one dead gateway behind it.
const LEAST_ATTEMPTS: usize = 3;
/// How long to wait for a manager to accept or refuse the certificate.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(1);

/// The gateways that carry a dialer's connections.
pub(crate) struct Via {
    gateways: Vec<Address>,
    /// The managers that a gateway may lead to. If it is empty, any will do.
    trusted: Vec<Address>,
    /// The index of the gateway to try first.
    next: AtomicUsize,
    /// Counts connections, and is sent in the header `TURN`. The gateway picks a manager by this number, so successive
    /// connections reach different managers until the leader is found.
    turn: AtomicUsize,
    /// Whether a gateway has ever accepted this process.
    accepted: AtomicBool,
}

impl Via {
    pub(crate) fn new(gateways: Vec<Address>, trusted: Vec<Address>) -> Self {
        Self {
            gateways,
            trusted,
            next: AtomicUsize::new(0),
            turn: AtomicUsize::new(0),
            accepted: AtomicBool::new(false),
        }
    }

    pub(crate) fn gateways(&self) -> &[Address] {
        &self.gateways
    }

    /// Connects to `wanted`, or else to the manager that the gateway chooses. TLS ends at the manager, so the
    /// gateway can read nothing.
    pub(crate) async fn connect(&self, dialer: &Dialer, wanted: &Address, within: Duration) -> io::Result<Box<dyn Io>> {
        let connect = async {
            let (manager, io) = self.open(dialer, wanted).await?;
            let again = async {
                let (_, io) = self.open(dialer, &manager).await?;
                Ok(io)
            };
            let protocol = Protocol::Http2(Instant::now() + ACCEPTED_WITHIN);
            dialer.security().secure(&manager, protocol, io, again).await
        };
        step("connection", within, connect).await
    }

    /// Asks the gateways in turn for a connection to a manager. Returns that manager's address and the bare connection.
    async fn open(&self, dialer: &Dialer, wanted: &Address) -> io::Result<(Address, Box<dyn Io>)> {
        let mut headers = upgrade_headers();
        headers.insert(MANAGER, value(wanted));
        headers.insert(TURN, self.turn.fetch_add(1, Ordering::Relaxed).into());

        let headers = &headers;
        let within = Timing::default().step_deadline;
        let attempt = |index: usize| async move {
            let gateway = &self.gateways[index];
            let io = dialer.connect_http1(gateway, within).await?;
            let upgraded = upgrade(dialer, io, gateway, MANAGER_PATH, headers.clone());
            let (answer, io) = step("answer from a gateway", within, upgraded).await?;

            let manager = field(&answer, MANAGER, "host:port", |text| text.parse().ok()).map_err(io::Error::other)?;
            if self.trusted.is_empty() || self.trusted.contains(&manager) {
                return Ok((manager, io));
            }
            let why = format!("gateway {gateway} leads to {manager}, which is not among the configured managers");
            Err(io::Error::other(format!("{why}; spell them as in the gateway's route.managers")))
        };

        let count = self.gateways.len();
        let mut order = in_turn(self.next.fetch_add(1, Ordering::Relaxed), count).repeat(LEAST_ATTEMPTS);
        order.truncate(count.max(LEAST_ATTEMPTS));
        let (index, opened) = race(&order, attempt).await.map_err(|error| {
            // An executor exits if its credentials are refused. But once any gateway has accepted them, one
            // misconfigured gateway must not make it exit. So keep only the error's text, and drop the type that marks
            // it as a refusal.
            if self.accepted.load(Ordering::Relaxed) {
                io::Error::other(with_causes(error.to_string(), &error))
            } else {
                error
            }
        })?;

        self.accepted.store(true, Ordering::Relaxed);
        // When the next connection is needed, this one has failed, perhaps because of its gateway. So
        // that gateway comes last.
        self.next.store(index + 1, Ordering::Relaxed);
        Ok(opened)
    }
}
