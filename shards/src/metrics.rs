//! The executor's metrics as OpenMetrics text.
//!
//! The service gets them from `Shards::metrics`. A unit (`shard-manager up`) gets them from a Unix socket: the executor
//! writes them to each connection, and closes it.

use crate::lock;
use crate::member::Member;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::time::{sleep, timeout};

const WRITE_WITHIN: Duration = Duration::from_secs(1);
const CHECK_SOCKET_EVERY: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(crate) fn text(member: &Member) -> String {
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &lock(&member.metrics))
        .expect("writing to a string cannot fail");
    text
}

/// Serves the metrics to the unit at `socket`. It runs on the lease thread, so that a hung service still has metrics.
pub(crate) async fn serve_unit(socket: &Path, member: &Arc<Member>) -> Infallible {
    loop {
        let Err(error) = answer_scrapes(socket, member).await;
        tracing::warn!(%error, "cannot give the metrics to the unit; trying again");
        sleep(RETRY_PAUSE).await;
    }
}

async fn answer_scrapes(socket: &Path, member: &Arc<Member>) -> io::Result<Infallible> {
    // The previous executor may have left its socket behind.
    if let Err(error) = std::fs::remove_file(socket)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    let listener = UnixListener::bind(socket)?;

    loop {
        let Ok(accepted) = timeout(CHECK_SOCKET_EVERY, listener.accept()).await else {
            // Fail if a cleaner of temporary files has removed the socket, so that the caller listens anew.
            socket.metadata()?;
            continue;
        };
        let (mut stream, _) = accepted?;
        let member = Arc::clone(member);
        let delegated = lock(&member.delegated_metrics).clone();
        // Encode on another thread: with many series, it could delay a renewal on this one.
        let all = tokio::task::spawn_blocking(move || delegated + "\n" + &text(&member)).await?;

        let write = async { timeout(WRITE_WITHIN, stream.write_all(all.as_bytes())).await? };
        if let Err(error) = write.await {
            tracing::debug!(%error, "the unit has not read the metrics");
        }
    }
}
