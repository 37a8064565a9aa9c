//! Decides when units do without proofs and derived TLS, so that they can run beside units of 0.1.7, which know neither.
//!
//! That *waiver* follows from the rows of the live units alone. Nothing that a peer says or does on the network can
//! bring it about (A10).

use super::Note;
use super::database::TIME_TO_FIND;
use crate::Tick;
use std::time::Duration;

/// How long the waiver outlasts the last row that called for it. A busy unit may miss a renewal of its row.
const LINGER: Duration = Duration::from_secs(6);

/// Whether the notes of the live units call for the waiver.
pub fn calls_for_waiver<'a>(live: impl IntoIterator<Item = &'a Note>) -> bool {
    live.into_iter().any(|note| !note.is_protected)
}

/// The waiver of a running unit. Only a reading of the rows begins or ends it.
#[derive(Debug, Default)]
pub struct Waiver {
    /// While it holds: the time from which a reading may end it.
    until: Option<Tick>,
}

impl Waiver {
    /// Takes a reading of the rows, and returns whether the waiver holds.
    pub fn read<'a>(&mut self, now: Tick, live: impl IntoIterator<Item = &'a Note>) -> bool {
        if calls_for_waiver(live) {
            self.until = self.until.max(Some(now.plus(LINGER)));
        } else if self.until.is_some_and(|until| now >= until) {
            self.until = None;
        }
        self.until.is_some()
    }

    /// Notes that the rows could not be read. After an outage, a unit's row is live only once that unit has found the
    /// database again, so a missing row proves nothing for a while.
    pub fn failed(&mut self, now: Tick) {
        if self.until.is_some() {
            self.until = Some(now.plus(TIME_TO_FIND));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Tick {
        Tick::ZERO.plus(Duration::from_secs(seconds))
    }

    fn notes() -> [Note; 2] {
        [Note { is_protected: true, ..Note::default() }, serde_json::from_str("{}").unwrap()]
    }

    #[test]
    fn a10_the_waiver_begins_with_an_old_row_ends_after_it_and_returns_with_a_rollback() {
        let [new, old] = notes();
        let mut waiver = Waiver::default();
        assert!(!waiver.read(at(0), [&new]));
        assert!(waiver.read(at(2), [&new, &old]));
        assert!(waiver.read(at(4), [&new]));
        assert!(!waiver.read(at(8), [&new]));
        assert!(waiver.read(at(10), [&new, &old]));
    }

    #[test]
    fn a10_an_outage_of_the_database_neither_begins_nor_ends_the_waiver() {
        let [new, old] = notes();
        let mut waiver = Waiver::default();
        waiver.failed(at(0));
        assert!(!waiver.read(at(2), [&new]));

        waiver.read(at(4), [&new, &old]);
        waiver.failed(at(100));
        assert!(waiver.read(at(129), [&new]));
        assert!(!waiver.read(at(130), [&new]));
    }
}
