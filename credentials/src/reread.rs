//! A value that is read from its files again for each new connection, so that renewed credentials need no restart.

use leasehold_model::poison::abort_or_recover;
use std::fmt;
use std::sync::{Arc, RwLock};
use std::time::Duration;
use tokio::sync::Mutex;

/// How long a connection waits for the files. After that, it uses the last valid value. The read goes on in the
/// background, and later connections get its result.
const READ_WITHIN: Duration = Duration::from_millis(250);

/// The last valid value of some files. Cheap to clone.
#[derive(Clone)]
pub struct Reread<T> {
    read: Arc<dyn Fn() -> Result<T, String> + Send + Sync>,
    last: Arc<RwLock<T>>,
    /// The last error that was logged. It is locked during a read, so that a file system that hangs blocks only one
    /// thread.
    last_error: Arc<Mutex<Option<String>>>,
}

impl<T> fmt::Debug for Reread<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reread").finish_non_exhaustive()
    }
}

impl<T: Clone + Send + Sync + 'static> Reread<T> {
    /// Reads for the first time.
    ///
    /// # Errors
    /// The error of `read`.
    pub fn new<E: fmt::Display>(read: impl Fn() -> Result<T, E> + Send + Sync + 'static) -> Result<Self, E> {
        let last = Arc::new(RwLock::new(read()?));
        Ok(Self { read: Arc::new(move || read().map_err(|error| error.to_string())), last, last_error: Arc::default() })
    }

    /// The last valid value, without reading.
    #[must_use]
    pub fn last(&self) -> T {
        self.last.read().unwrap_or_else(abort_or_recover).clone()
    }

    /// Reads again. Invalid files are logged once, and the last valid value is returned.
    pub async fn fresh(&self) -> T {
        let this = self.clone();
        let read = async {
            let mut last_error = Arc::clone(&this.last_error).lock_owned().await;
            tokio::task::spawn_blocking(move || this.update(&mut last_error)).await
        };
        if tokio::time::timeout(READ_WITHIN, read).await.is_err() {
            tracing::warn!(waited = ?READ_WITHIN, "credentials not read in time; the last valid ones stay in use");
        }
        self.last()
    }

    fn update(&self, last_error: &mut Option<String>) {
        let error = match (self.read)() {
            Ok(value) => {
                *self.last.write().unwrap_or_else(abort_or_recover) = value;
                None
            }
            Err(error) => Some(error),
        };
        if error.is_some() && error != *last_error {
            tracing::warn!(error, "credentials not reloaded; the last valid ones stay in use");
        }
        *last_error = error;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_valid_value_outlasts_a_read_that_fails_or_hangs() {
        let (file, reads) = std::sync::mpsc::channel();
        let reads = std::sync::Mutex::new(reads);
        file.send(Ok(1)).unwrap();
        let value = Reread::new(move || reads.lock().unwrap().recv().unwrap_or(Err("gone"))).unwrap();
        file.send(Err("half written")).unwrap();
        assert_eq!([value.fresh().await, value.fresh().await], [1, 1]);
        file.send(Ok(2)).unwrap();
        drop(file);
        tokio::time::timeout(Duration::from_secs(60), async { while value.fresh().await != 2 {} }).await.unwrap();
    }
}
