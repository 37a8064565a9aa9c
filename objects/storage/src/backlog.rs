//! A queue of due work in which work that falls due now does not wait for a whole backlog.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A queue that has not been empty for this long has a backlog.
const PATIENCE: Duration = Duration::from_secs(1);

/// Gives out the oldest work first. During a backlog, it alternates between the oldest and the latest.
pub struct Backlog<T> {
    /// By due time and order of arrival.
    waiting: BTreeMap<(i64, u64), T>,
    arrivals: u64,
    was_empty_at: Instant,
    took_latest: bool,
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), arrivals: 0, was_empty_at: Instant::now(), took_latest: false }
    }
}

impl<T> Backlog<T> {
    /// Adds work that fell due at `due`, in Unix milliseconds.
    pub fn push(&mut self, due: i64, work: T) {
        if self.is_empty() {
            self.was_empty_at = Instant::now();
        }
        self.arrivals += 1;
        self.waiting.insert((due, self.arrivals), work);
    }

    /// Takes the work that should run next.
    pub fn pop(&mut self) -> Option<T> {
        self.took_latest = !self.took_latest && self.was_empty_at.elapsed() >= PATIENCE;
        let next = if self.took_latest { self.waiting.pop_last() } else { self.waiting.pop_first() };
        next.map(|(_, work)| work)
    }

    /// All waiting work, the oldest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &T> {
        self.waiting.values()
    }

    /// Whether none waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn m15_what_falls_due_now_takes_turns_with_a_backlog() {
        let mut backlog = Backlog::default();
        (1..=5).for_each(|due| backlog.push(due, due));
        assert_eq!([backlog.pop(), backlog.pop()], [Some(1), Some(2)]);
        tokio::time::sleep(PATIENCE).await;
        backlog.push(99, 99);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| backlog.pop())), [99, 3, 5, 4]);
    }
}
