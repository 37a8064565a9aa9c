//! The executor's metrics, for its service and for its unit.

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
const RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(crate) fn text(member: &Member) -> String {
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &lock(&member.metrics))
        .expect("writing to a string cannot fail");
    text
}

/// Runs on the lease's thread, so that a hung service still has metrics.
pub(crate) async fn serve_unit(socket: &Path, member: &Arc<Member>) -> Infallible {
    loop {
        let Err(error) = answer_scrapes(socket, member).await;
        tracing::warn!(%error, "cannot give the metrics to the unit; trying again");
        sleep(RETRY_PAUSE).await;
    }
}

async fn answer_scrapes(socket: &Path, member: &Arc<Member>) -> io::Result<Infallible> {
    // The previous executor has left its socket behind.
    std::fs::remove_file(socket).or_else(|it| if it.kind() == ErrorKind::NotFound { Ok(()) } else { Err(it) })?;
    let listener = UnixListener::bind(socket)?;
    loop {
        let ((mut stream, _), member) = (listener.accept().await?, Arc::clone(member));
        let delegated = lock(&member.delegated_metrics).clone();
        // Many series must not delay a renewal.
        let all = tokio::task::spawn_blocking(move || delegated + "\n" + &text(&member)).await?;
        if let Err(error) = async { timeout(WRITE_WITHIN, stream.write_all(all.as_bytes())).await? }.await {
            tracing::debug!(%error, "the unit has not read the metrics");
        }
    }
}
