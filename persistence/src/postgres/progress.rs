//! Distinguishes a slow statement from one whose answer is lost, by asking the server whether it is still working on
//! it.
//!
//! A slow statement gets the whole statement timeout. One whose answer is lost is given up after [`Timeouts::silence`],
//! so that its caller still has time to look up the outcome.

use super::backend::Backend;
use super::{Failed, Server, Timeouts};
use crate::silence;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// While a statement's data is in transit, the server does not show the statement as running. So the transfer gets
/// extra time, in proportion to its size. At this size, the extra time reaches its maximum: one statement timeout.
const LARGE_BYTES: u32 = 1 << 20;
/// How long each exchange may take while the server is asked about a statement, on a new session.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// How much longer than the statement timeout to wait, so that the server's own timeout error can arrive.
const ERROR_WITHIN: Duration = Duration::from_secs(1);

/// How long a statement that sends and receives `bytes` may stay unanswered before the server is asked about it.
fn first_wait(timeouts: &Timeouts, bytes: usize) -> Duration {
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(LARGE_BYTES);
    timeouts.silence + timeouts.statement * bytes / LARGE_BYTES
}

/// Awaits the answer of a statement on the session of `backend`, which sends and receives about `bytes`.
pub(super) async fn await_answer<T>(
    server: &Server,
    backend: Backend,
    bytes: usize,
    answer: impl Future<Output = sqlx::Result<T>>,
) -> Result<T, Failed> {
    let timeouts = server.timeouts();
    let began = Instant::now();
    let stalled = async {
        sleep(first_wait(timeouts, bytes)).await;
        // Boxed, because connecting would enlarge the future of every statement.
        while Box::pin(is_working(server, backend)).await {
            sleep(timeouts.silence).await;
        }
    };

    tokio::select! {
        biased;
        answer = answer => answer.map_err(Failed::Sql),
        _ = timeout(timeouts.silence.max(timeouts.statement + ERROR_WITHIN), stalled) => {
            Err(Failed::Silent(Duration::from_secs(began.elapsed().as_secs())))
        }
    }
}

/// Whether `backend` is running a statement. It is also `false` if the server cannot be asked. The error is not logged
/// here, because the attempt to end the session comes next, and logs it.
async fn is_working(server: &Server, backend: Backend) -> bool {
    let ask = async { backend.is_working(&mut server.connect_briefly().await.ok()?.connection).await.ok() };
    silence::timeout(ASK_WITHIN, ask).await == Ok(Some(true))
}
