//! Collects the holder's warnings, so that the package can pass them to the test's own logger.

use leasehold_objects_storage::lock;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use tracing::Level;

#[derive(Clone, Default)]
pub(super) struct Logs(Arc<Mutex<Vec<String>>>);

impl Logs {
    /// Becomes the logger of this process.
    pub fn collect() -> io::Result<Self> {
        let logs = Self::default();
        let writer = logs.clone();
        let format = tracing_subscriber::fmt().without_time().with_level(false).with_target(false).with_ansi(false);
        format.with_max_level(Level::WARN).with_writer(move || writer.clone()).try_init().map_err(io::Error::other)?;
        Ok(logs)
    }

    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.0))
    }
}

/// The logger writes each event at once.
impl Write for Logs {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        lock(&self.0).push(String::from_utf8_lossy(event).trim().to_owned());
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
