//! What signals mean to a process.
//!
//! | signal | the first | after a request to stop |
//! | --- | --- | --- |
//! | SIGTERM | stop in order | nothing: wrapper scripts, `timeout` and process groups repeat it |
//! | SIGINT | stop in order | end at once, if it comes a second or more later |
//! | SIGHUP | a server goes on; a command stops in order, unless it runs under `nohup` | nothing |

use super::{Exit, Failure};
use leasehold_rpc::platform::Platform;
use std::fmt;
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::Instant;

/// A Ctrl-C this soon after a request to stop is the same request, delivered twice.
const SAME_REQUEST: Duration = Duration::from_secs(1);

/// A request from outside to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// Ctrl-C.
    Interrupt,
    /// `kill`, systemd, Kubernetes.
    Terminate,
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Interrupt => "SIGINT",
            Self::Terminate => "SIGTERM",
        })
    }
}

/// Listens for requests to stop from the moment it is made, so none is lost between two calls of [`Signals::recv`].
#[derive(Debug)]
pub struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    hangup: unix::Signal,
    stops_on_hangup: bool,
    first_request: Option<Instant>,
}

impl Signals {
    /// Starts to listen, for a command that ends with its terminal. From now on none of the signals kills the process.
    ///
    /// # Errors
    /// Exit code 1 when the system refuses.
    pub fn listen() -> Result<Self, Failure> {
        // This must be asked first, because listening replaces the handling that the process inherited.
        let stops_on_hangup = !Platform::current().ignores_hangup();
        Ok(Self { stops_on_hangup, ..Self::for_server()? })
    }

    /// As [`Signals::listen`], for a server. A server ignores SIGHUP, because log rotation and reload commands send it.
    pub(super) fn for_server() -> Result<Self, Failure> {
        let listen = |kind| {
            unix::signal(kind)
                .map_err(|error| Failure::new(Exit::Failed, format!("cannot listen for signals: {error}")))
        };
        Ok(Self {
            hangup: listen(SignalKind::hangup())?,
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            stops_on_hangup: false,
            first_request: None,
        })
    }

    /// Waits for the first request to stop. After that, it waits for a later Ctrl-C. It is safe to drop and call again.
    pub async fn recv(&mut self) -> Signal {
        loop {
            let signal = tokio::select! {
                _ = self.interrupt.recv() => Signal::Interrupt,
                _ = self.terminate.recv() => Signal::Terminate,
                _ = self.hangup.recv() => {
                    if !self.stops_on_hangup {
                        tracing::info!("SIGHUP is ignored; a changed configuration needs a restart");
                        continue;
                    }
                    tracing::warn!("SIGHUP is taken as SIGTERM");
                    Signal::Terminate
                }
            };

            let Some(first) = self.first_request else {
                self.first_request = Some(Instant::now());
                return signal;
            };
            if signal == Signal::Interrupt && first.elapsed() >= SAME_REQUEST {
                return signal;
            }
            tracing::info!(%signal, "already stopping");
        }
    }

    /// Awaits `stopping`, unless a later Ctrl-C forces the end with exit code 1.
    pub(super) async fn unless_forced<T>(&mut self, stopping: impl Future<Output = T>) -> Result<T, Failure> {
        // The process may be stopping without having had a signal. Count that as the first request to stop. Otherwise
        // `recv` would return at the first SIGTERM, and cut the orderly stop short.
        self.first_request.get_or_insert_with(Instant::now);
        tokio::select! {
            end = stopping => Ok(end),
            signal = self.recv() => Err(Failure::new(Exit::Failed, format!("a second signal ({signal}): stopped at once"))),
        }
    }
}
