//! `shard-executor hold`: keeps the lease for one application process, and tells it over a Unix socket what it owns.
//!
//! A Python or Node.js process cannot run the Rust library, so this process, the *holder*, runs it on its behalf. The
//! application sends *claims*, which list the shards that it has. Each answer lists the shards that it should have, and
//! *promises* them for a time. A shard is released only once the application has let it go, or that time is over.
//!
//! docs/internals/holder.md describes the protocol. This crate is not a public API.
//!
//! ```text
//! listener ─ greeted connections ─▶ session ◀─ callbacks ─ relay ◀─ leasehold-shards
//!                                    ├ assignments   what the application was told of each shard
//!                                    ├ reservations  what it has reserved
//!                                    ├ watch         what it runs while it is blocked
//!                                    ├ objects       its second connection, and the database
//!                                    └ membership    waits for a predecessor, joins, leaves
//!                              └───▶ worker ─ calls of a process that holds no shards
//! ```

mod assignments;
mod calls;
mod connection;
mod listener;
mod lock;
mod membership;
mod objects;
mod options;
mod predecessor;
pub mod protocol;
mod relay;
mod reservations;
mod session;
mod supervisor;
pub mod testkit;
pub mod unit_folders;
mod watch;
mod worker;

pub use leasehold_shards::Error;

use futures::FutureExt;
use leasehold_rpc::platform::Platform;
use listener::Listener;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

/// How long a holder in [`Mode::Child`] waits for its application to connect.
const CHILD_PATIENCE: Duration = Duration::from_secs(60);

/// Who started the holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The application started the holder. The holder serves only that application, and ends with it.
    Child,
    /// A supervisor started the holder. The holder serves one application after the other.
    Sidecar,
}

/// Serves applications on `socket` until `stop`. Then it hands over what they hold.
///
/// # Errors
/// The socket cannot be used. In `Mode::Child` it is also an error if the application does not connect, or if it cannot
/// join the cluster or stay in it.
pub async fn run(socket: &Path, mode: Mode, stop: impl Future<Output = ()>) -> Result<(), Error> {
    // A child also stops when the process that started it has ended.
    let parent = if mode == Mode::Child { rustix::process::getppid() } else { None };
    let orphaned = async {
        match parent {
            Some(parent) => Platform::current().process_ended(parent).await,
            None => std::future::pending().await,
        }
    };
    let stop = pin!(async {
        tokio::select! {
            () = stop => {}
            () = orphaned => {}
        }
    });
    let stop = stop.shared();

    let mut listener = Listener::bind(socket, mode).await?;
    tracing::debug!(socket = %socket.display(), "waiting for an application");
    loop {
        let greeted = tokio::select! {
            biased;
            () = stop.clone() => return Ok(()),
            greeted = listener.next() => greeted,
            // If the parent ended before this process began, `orphaned` never fires. This timeout covers that.
            () = tokio::time::sleep(CHILD_PATIENCE), if mode == Mode::Child => {
                return Err(Error::Failed(format!("no application has connected within {CHILD_PATIENCE:?}")));
            }
        };

        if greeted.hello.is_for_objects() {
            tokio::spawn(greeted.connection.refuse("SHARDING_NOT_READY", session::NOT_JOINED.to_owned()));
            continue;
        }
        if greeted.hello.is_of_worker() {
            tokio::select! {
                () = stop.clone() => return Ok(()),
                () = worker::serve(greeted) => continue,
            }
        }

        match (session::run(greeted, &mut listener, stop.clone()).await, mode) {
            (result, Mode::Child) => return result,
            (Err(error), Mode::Sidecar) => tracing::error!(%error, "the application is not in the cluster"),
            (Ok(()), Mode::Sidecar) => {}
        }
    }
}
