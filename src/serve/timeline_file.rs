//! Keeps the latest timeline on which leases were granted in a unit's state folder.
//!
//! If all units restart while a former primary comes back, only this file shows that the database has gone back. The
//! file is used on a thread of its own, so that a folder which hangs stops neither a start nor an exit.

use crate::certificates::write_private;
use futures::executor::block_on;
use leasehold_actors::manager::Timelines;
use leasehold_model::timeline::Timeline;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

/// How long a start waits for the file. If it is read later, the leader hears of its timeline then.
const READ_WITHIN: Duration = Duration::from_millis(500);

/// Tells `timelines` what `file` has, and from then on keeps the file current.
pub(super) async fn keep(file: PathBuf, timelines: Arc<Timelines>) -> io::Result<()> {
    let (was_read, read_ended) = oneshot::channel::<()>();
    std::thread::Builder::new().name("timeline".to_owned()).spawn(move || {
        let stored = read(&file).unwrap_or_else(|error| {
            tracing::warn!(file = %file.display(), %error, "the last timeline cannot be read; check --state-dir");
            None
        });
        if let Some(timeline) = stored {
            timelines.remember(timeline);
        }
        let granted = timelines.granted();
        drop(timelines);
        drop(was_read);

        write_changes(&file, stored, granted);
    })?;

    timeout(READ_WITHIN, read_ended).await.ok();
    Ok(())
}

fn read(file: &Path) -> io::Result<Option<Timeline>> {
    match std::fs::read(file) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes each timeline that differs from `stored`, until the manager is gone.
fn write_changes(file: &Path, mut stored: Option<Timeline>, mut granted: watch::Receiver<Option<Timeline>>) {
    while let Ok(latest) = block_on(granted.wait_for(|it| *it != stored)).map(|it| *it) {
        stored = latest;
        let text = serde_json::to_string(&latest).expect("a timeline has a JSON form");
        if let Err(failure) = write_private(file, &text) {
            tracing::warn!(error = failure.message, "a restart will forget PostgreSQL's timeline; check --state-dir");
        }
    }
}
