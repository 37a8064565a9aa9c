//! The slots of tasks that were in several crashes (J5). They are apart from those of messages, which must not wait so long.

use std::collections::HashMap;

/// So many successes lift every limit.
const MAX_DOUBLINGS: u32 = 16;

#[derive(Default)]
pub(super) struct Suspects {
    /// For each attempt, the slots that its record allows.
    running: HashMap<u64, u32>,
    doublings: u32,
}

impl Suspects {
    /// One that must run alone always does, so that the blame for a crash is certain.
    pub fn admit(&mut self, number: u64, slots: u32) -> bool {
        let fewest = self.running.values().fold(slots, |fewest, it| fewest.min(*it));
        let has_room = self.running.is_empty()
            || (fewest > 1 && (self.running.len() as u64) < u64::from(fewest) << self.doublings);
        self.running.extend(has_room.then_some((number, slots)));
        has_room
    }

    pub fn end(&mut self, number: u64, has_finished: bool) {
        if self.running.remove(&number).is_some() && has_finished {
            self.doublings = (self.doublings + 1).min(MAX_DOUBLINGS);
        }
    }

    /// Earlier successes say nothing of the suspects of a new crash.
    pub const fn note_crash(&mut self) {
        self.doublings = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn j5_each_success_doubles_the_suspects_that_run_together() {
        let mut suspects = Suspects::default();
        assert_eq!((0..10).filter(|number| suspects.admit(*number, 2)).count(), 2);
        suspects.end(0, false);
        suspects.end(1, true);
        assert!(suspects.admit(10, 1) && !suspects.admit(11, 2));
        suspects.end(10, false);
        assert_eq!((20..30).filter(|number| suspects.admit(*number, 2)).count(), 4);
    }
}
