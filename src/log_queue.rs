//! Keeps logging from blocking the process.
//!
//! Writing to standard error can hang, on a full pipe, a stalled collector or Ctrl-S. So log lines go into a queue, and
//! only this module's thread writes them. Lines that do not fit the queue are dropped and counted.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

/// The most bytes that wait to be written.
const CAPACITY: usize = 4 * 1024 * 1024;
/// How long an ending process waits for its last lines to be written.
const FLUSH_WAIT: Duration = Duration::from_secs(1);

/// A global, because a process has one standard error and the panic hook must reach it.
static STDERR: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// Starts the thread that writes to standard error.
pub(crate) fn start() -> io::Result<Arc<LogQueue>> {
    let queue = LogQueue::start(io::stderr(), CAPACITY)?;
    Ok(Arc::clone(STDERR.get_or_init(|| queue)))
}

/// Writes why the process ends, after all that was logged. Waits as [`flush`] does.
pub(crate) fn write_last(message: &str) {
    match STDERR.get() {
        Some(queue) => queue.push(format!("{message}\n").into_bytes(), usize::MAX),
        // Nothing can be done about a standard error that is closed.
        None => drop(writeln!(io::stderr(), "{message}")),
    }
    flush();
}

/// Waits until the queue is empty, for at most [`FLUSH_WAIT`].
pub(crate) fn flush() {
    if let Some(queue) = STDERR.get() {
        queue.wait_until_empty(FLUSH_WAIT);
    }
}

/// Adds the count of dropped lines to `registry`, which has no prefix.
pub(crate) fn register(registry: &mut Registry) {
    let dropped = STDERR.get().map(|queue| queue.dropped.clone()).unwrap_or_default();
    registry.register("leasehold_log_lines_dropped", "Log lines that standard error did not take", dropped);
}

/// Lines on their way to a writer. Each `write` is one line, and never waits for the writer.
#[derive(Default)]
pub(crate) struct LogQueue {
    capacity: usize,
    state: Mutex<State>,
    filled: Condvar,
    emptied: Condvar,
    dropped: Counter,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// The size of `lines`, plus that of the line that is being written.
    bytes: usize,
    /// A flush timed out and nothing was written since, so the next flush does not wait.
    stalled: bool,
}

impl LogQueue {
    fn start(out: impl Write + Send + 'static, capacity: usize) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self { capacity, ..Self::default() });
        let writer = Arc::clone(&queue);
        thread::Builder::new().name("leasehold-log".to_owned()).spawn(move || writer.copy_to(out))?;
        Ok(queue)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, line: Vec<u8>, capacity: usize) {
        let mut state = self.state();
        if state.bytes + line.len() > capacity {
            self.dropped.inc();
            return;
        }

        state.bytes += line.len();
        state.lines.push_back(line);
        drop(state);
        self.filled.notify_one();
    }

    fn next_line(&self) -> Vec<u8> {
        let state = self.filled.wait_while(self.state(), |state| state.lines.is_empty());
        state.unwrap_or_else(PoisonError::into_inner).lines.pop_front().unwrap_or_default()
    }

    /// Writes the queued lines to `out` for ever. Each line is one write, so that processes which share a pipe do not
    /// tear each other's lines.
    fn copy_to(&self, mut out: impl Write) {
        let mut reported = 0;
        loop {
            let line = self.next_line();
            if out.write_all(&line).is_err() {
                self.dropped.inc();
            } else if self.dropped.get() > reported && self.state().lines.is_empty() {
                let dropped = self.dropped.get() - reported;
                reported += dropped;
                tracing::warn!(dropped, "log lines were dropped; check what reads standard error");
            }

            let mut state = self.state();
            state.bytes -= line.len();
            state.stalled = false;
            if state.bytes == 0 {
                self.emptied.notify_all();
            }
        }
    }

    fn wait_until_empty(&self, within: Duration) {
        let waited = self.emptied.wait_timeout_while(self.state(), within, |state| state.bytes > 0 && !state.stalled);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.stalled = state.bytes > 0;
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec(), self.capacity);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{SyncSender, sync_channel};

    /// Blocks until its reader takes the line.
    struct Unbuffered(SyncSender<Vec<u8>>);

    impl Write for Unbuffered {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.send(line.to_vec()).map(|()| line.len()).map_err(io::Error::other)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_that_do_not_fit_are_dropped_and_counted_and_the_rest_keep_their_order() {
        let (out, reader) = sync_channel(0);
        let queue = LogQueue::start(Unbuffered(out), 3).unwrap();
        for line in 0..10 {
            (&*queue).write_all(&[line]).unwrap();
        }
        assert_eq!(queue.dropped.get(), 7);
        assert_eq!(reader.iter().take(3).collect::<Vec<_>>(), [[0], [1], [2]]);
        (&*queue).write_all(&[10]).unwrap();
        assert_eq!(reader.recv().unwrap(), [10]);
    }
}
