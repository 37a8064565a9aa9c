//! The gateway's side of `executor.via`: it copies bytes between an executor and a manager.
//!
//! An executor that cannot dial the managers asks a gateway to *carry* its connection. The gateway connects to one of
//! its own managers, and then only copies. TLS, if it is used, runs between the executor and the manager.

use super::dial::{in_turn, race, step};
use super::handshake::{check_upgrade, field, value};
use super::{Body, Rejection, accepted};
use crate::channel::{Dialer, Io};
use leasehold_model::Address;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::codegen::http::{HeaderMap, Response};

/// In the request, the manager that the executor wants. In the answer, the one that it got.
pub(super) const MANAGER: &str = "leasehold-manager";
/// A request header with an index into the gateway's list of managers. If the wanted manager is not in that list, the
/// gateway tries the manager at this index first.
pub(super) const TURN: &str = "leasehold-manager-turn";

/// The most connections that are carried at once. An agent executor needs one, and a service that uses the library two.
const MAX_CARRIED: usize = 20_000;
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// How long a manager may be silent before the next is tried. This is half of a renewal's timeout in the profile `lan`.
const RESPONSE_DEADLINE: Duration = Duration::from_secs(1);
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Executor and manager ping each other far more often, so a connection that is silent for this long is dead.
const MAX_SILENCE: Duration = Duration::from_secs(30);
/// Bytes buffered in each direction.
const BUFFER: usize = 4096;

/// Connects executors to this gateway's managers, and to nothing else. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Carrier {
    dialer: Dialer,
    managers: Arc<[Address]>,
    places: Arc<Semaphore>,
}

impl Carrier {
    /// Uses the network of `dialer`, and none of its credentials.
    #[must_use]
    pub fn new(dialer: Dialer, managers: impl Into<Vec<Address>>) -> Self {
        Self { dialer, managers: managers.into().into(), places: Arc::new(Semaphore::new(MAX_CARRIED)) }
    }

    /// The same carrier with another bound on its connections than 20,000.
    #[must_use]
    pub fn limit(self, connections: usize) -> Self {
        Self { places: Arc::new(Semaphore::new(connections)), ..self }
    }

    /// Connects to a manager for a request to [`MANAGER_PATH`](super::MANAGER_PATH).
    ///
    /// # Errors
    /// A header is wrong, the carrier is full, or no manager takes the connection.
    pub async fn connect(&self, headers: &HeaderMap) -> Result<Carried, Rejection> {
        check_upgrade(headers)?;
        let wanted: Address = field(headers, MANAGER, "host:port", |text| text.parse().ok())?;
        let turn = field(headers, TURN, "a whole number", |text| text.parse().ok())?;

        let place = Arc::clone(&self.places).try_acquire_owned().map_err(|_| Rejection::Full)?;
        let first = self.managers.iter().position(|manager| *manager == wanted).unwrap_or(turn);
        let (index, io) = self.choose(in_turn(first, self.managers.len())).await.map_err(|error| {
            tracing::debug!(%error, "no manager took an executor's connection");
            Rejection::NoManager
        })?;
        Ok(Carried { manager: self.managers[index].clone(), io, _place: place })
    }

    /// Connects to the first manager that responds. If none does, it takes the first that accepted the connection,
    /// which may only be slow. `untried` has the indexes of the managers, in the order to try.
    async fn choose(&self, mut untried: Vec<usize>) -> io::Result<(usize, Box<dyn Io>)> {
        let mut silent = None;
        loop {
            let (index, io) = match race(&untried, |index| self.dial(index)).await {
                Ok(connected) => connected,
                Err(error) => return silent.ok_or(error),
            };
            if self.managers.len() == 1 || self.responds(index).await {
                return Ok((index, io));
            }
            untried.retain(|other| *other != index);
            silent.get_or_insert((index, io));
        }
    }

    async fn dial(&self, index: usize) -> io::Result<Box<dyn Io>> {
        let manager = self.dialer.look_up(&self.managers[index]).await?;
        manager.within(CONNECT_DEADLINE, manager.connect(CONNECT_DEADLINE)).await
    }

    /// Whether the manager's process runs. The kernel accepts connections even for a frozen process. A running one
    /// reacts to the preface of HTTP/2 either by answering or by closing the connection. That holds whether or not it
    /// uses TLS.
    async fn responds(&self, index: usize) -> bool {
        let greet = async {
            let mut io = self.dial(index).await?;
            io.write_all(HTTP2_PREFACE).await?;
            io.read(&mut [0; 128]).await
        };
        timeout(RESPONSE_DEADLINE, greet).await.is_ok()
    }
}

/// A connection to a manager that waits for the executor's bytes.
pub struct Carried {
    manager: Address,
    io: Box<dyn Io>,
    _place: OwnedSemaphorePermit,
}

impl Carried {
    /// The answer that upgrades the executor's connection.
    #[must_use]
    pub fn response(&self) -> Response<Body> {
        let mut response = accepted();
        response.headers_mut().insert(MANAGER, value(&self.manager));
        response
    }

    /// Copies in both directions until either side closes or falls silent.
    pub async fn run(self, executor: impl AsyncRead + AsyncWrite) {
        let (from_executor, to_executor) = split(executor);
        let (from_manager, to_manager) = split(self.io);
        let ended = tokio::select! {
            biased;
            ended = copy(from_manager, to_executor) => ended,
            ended = copy(from_executor, to_manager) => ended,
        };
        if let Err(error) = ended {
            tracing::debug!(manager = %self.manager, %error, "a carried connection broke");
        }
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    loop {
        let chunk = async {
            let length = from.read(&mut buffer).await?;
            to.write_all(&buffer[..length]).await?;
            to.flush().await?;
            Ok(length)
        };
        if step("traffic", MAX_SILENCE, chunk).await? == 0 {
            return Ok(());
        }
    }
}
