//! Decides when an application counts as hung. Nothing here does I/O, reads a clock, logs or awaits.
//!
//! The executor's reports carry a heartbeat, whose number changes while the application works. *Silence* is the time since
//! that number last changed. A short silence makes the application unready, and a long one gets it killed. If a key's
//! work is to blame, the short one is enough: the application would only keep the other keys waiting.

use leasehold_config::typed;
use leasehold_model::unit::Heartbeat;
use std::str::FromStr;
use std::time::Duration;

/// How often the watchdog must be stepped.
pub(super) const STEP: Duration = Duration::from_millis(250);
/// The most that one step adds to the silence. A longer gap between steps means that the unit itself was paused.
const LONGEST_STEP: Duration = Duration::from_millis(500);
/// A shorter silence means nothing, because heartbeats can be a second apart and take a moment to arrive.
const SHORTEST_SILENCE: Duration = Duration::from_secs(2);
/// The default of `--hung-after`, unless twice the application's `stall_timeout` is longer.
const SHORTEST_DEFAULT: Duration = Duration::from_secs(30);
/// Replaces `SHORTEST_DEFAULT` until the application has opened its port. Until then it holds no shard, and may just be
/// slow to start.
const SHORTEST_DEFAULT_AT_START: Duration = Duration::from_secs(600);

/// `--hung-after`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum HungAfter {
    /// The longer of 30 s and twice the application's `stall_timeout`. At least ten minutes until it has listened.
    /// An application that a key's work has stalled is killed at once.
    #[default]
    Derived,
    Time(Duration),
    Never,
}

impl FromStr for HungAfter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().eq_ignore_ascii_case("never") {
            return Ok(Self::Never);
        }
        match typed::short_duration(text) {
            Ok(time) if time >= SHORTEST_SILENCE => Ok(Self::Time(time)),
            Ok(_) => Err("expected 2s or more, or never".to_owned()),
            Err(why) => Err(format!("{why}; `never` switches it off")),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Fine,
    Unready,
    Kill,
}

/// What the executor knows of why its application is silent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Blame {
    #[default]
    Nobody,
    /// A key's work blocks a Rust service, and gets a strike if that is killed.
    Culprit,
    /// A key's work has got a strike.
    Struck,
}

/// Watches one life of an application.
#[derive(Default)]
pub(super) struct Watchdog {
    hung_after: HungAfter,
    has_listened: bool,
    pub blame: Blame,
    last: Option<Heartbeat>,
    /// The time since the last heartbeat.
    pub silence: Duration,
    /// The time since any field of the reported heartbeat last changed.
    report_age: Duration,
}

impl Watchdog {
    pub fn new(hung_after: HungAfter) -> Self {
        Self { hung_after, ..Self::default() }
    }

    /// Records that the application has answered a probe. The first answer resets the silence, because the shorter
    /// limit applies from now on, and the next heartbeat may not have arrived yet.
    pub const fn note_listening(&mut self) {
        if !self.has_listened {
            self.has_listened = true;
            self.silence = Duration::ZERO;
        }
    }

    /// Judges the application by its latest heartbeat (U12).
    ///
    /// `passed` is the time since the last step, and `heard` is `None` until the application has joined.
    pub fn step(&mut self, passed: Duration, heard: Option<Heartbeat>) -> Verdict {
        let last = std::mem::replace(&mut self.last, heard);
        let Some(heard) = heard else { return Verdict::Fine };

        let passed = passed.min(LONGEST_STEP);
        let is_same_beat = last.is_some_and(|last| last.number == heard.number);
        self.silence = if is_same_beat { self.silence + passed } else { Duration::ZERO };
        self.report_age = if last == Some(heard) { self.report_age + passed } else { Duration::ZERO };

        // Without a leader, the executor's shards could not move elsewhere. So the application is not judged until the
        // lease on those shards has run out.
        if self.report_age < Duration::from_millis(heard.keeps_shards_ms) {
            return Verdict::Fine;
        }

        let stall_timeout = Duration::from_millis(heard.stall_timeout_ms);
        let stalled_after = stall_timeout.max(SHORTEST_SILENCE);
        let hung_after = match self.hung_after {
            HungAfter::Derived if self.blame == Blame::Struck => Duration::ZERO,
            HungAfter::Derived if self.blame == Blame::Culprit => stalled_after,
            HungAfter::Derived if self.has_listened => SHORTEST_DEFAULT.max(2 * stall_timeout),
            HungAfter::Derived => SHORTEST_DEFAULT_AT_START.max(2 * stall_timeout),
            HungAfter::Time(time) => time,
            HungAfter::Never => Duration::MAX,
        };
        if self.silence >= hung_after {
            Verdict::Kill
        } else if self.silence >= stalled_after {
            Verdict::Unready
        } else {
            Verdict::Fine
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEAT: Heartbeat = Heartbeat { number: 1, stall_timeout_ms: 10_000, keeps_shards_ms: 0 };

    fn listening(hung_after: HungAfter) -> Watchdog {
        Watchdog { has_listened: true, ..Watchdog::new(hung_after) }
    }

    /// The seconds until `wanted`, within an hour in which nothing else is heard.
    fn until(watchdog: &mut Watchdog, heard: Option<Heartbeat>, wanted: Verdict) -> Option<u64> {
        (0..4 * 3600).find(|_| watchdog.step(STEP, heard) == wanted).map(|steps| (STEP * steps).as_secs())
    }

    #[test]
    fn u12_silence_makes_unready_after_the_stall_timeout_and_kills_after_hung_after() {
        for (flag, stall_timeout_ms, expected) in [
            (None, 10_000, [Some(10), Some(30)]),
            (None, 60_000, [Some(60), Some(120)]),
            (None, 100, [Some(2), Some(30)]),
            (Some("5s"), 10_000, [None, Some(5)]),
            (Some("never"), 10_000, [Some(10), None]),
        ] {
            let hung_after = flag.map_or(HungAfter::Derived, |flag| flag.parse().unwrap());
            let heard = Some(Heartbeat { stall_timeout_ms, ..BEAT });
            let found = [Verdict::Unready, Verdict::Kill].map(|it| until(&mut listening(hung_after), heard, it));
            assert_eq!(found, expected, "{flag:?}, {stall_timeout_ms}");
        }
    }

    #[test]
    fn u12_c10_a_struck_process_is_killed_at_once_unless_hung_after_is_set() {
        for (hung_after, blame, expected) in [
            (HungAfter::Derived, Blame::Struck, Some(0)),
            (HungAfter::Derived, Blame::Culprit, Some(10)),
            ("20s".parse().unwrap(), Blame::Struck, Some(20)),
            ("20s".parse().unwrap(), Blame::Culprit, Some(20)),
            (HungAfter::Never, Blame::Struck, None),
        ] {
            let mut watchdog = Watchdog { blame, ..listening(hung_after) };
            assert_eq!(until(&mut watchdog, Some(BEAT), Verdict::Kill), expected, "{hung_after:?}, {blame:?}");
        }
    }

    #[test]
    fn u12_silence_counts_from_the_last_heartbeat_and_not_before_the_first() {
        let mut watchdog = listening(HungAfter::Derived);
        assert_eq!(until(&mut watchdog, None, Verdict::Unready), None);
        assert_eq!(until(&mut watchdog, Some(BEAT), Verdict::Unready), Some(10));
        assert_eq!(until(&mut watchdog, Some(Heartbeat { number: 2, ..BEAT }), Verdict::Kill), Some(30));
    }

    #[test]
    fn u12_a_start_may_be_silent_for_ten_minutes_unless_the_flag_says_otherwise() {
        for (hung_after, expected) in [(HungAfter::Derived, 600), ("5s".parse().unwrap(), 5)] {
            assert_eq!(until(&mut Watchdog::new(hung_after), Some(BEAT), Verdict::Kill), Some(expected));
        }
    }

    #[test]
    fn u12_the_silence_of_a_start_does_not_count_once_the_application_listens() {
        let mut watchdog = Watchdog::default();
        assert!((0..4 * 60).all(|_| watchdog.step(STEP, Some(BEAT)) != Verdict::Kill));
        watchdog.note_listening();
        assert_eq!(until(&mut watchdog, Some(BEAT), Verdict::Kill), Some(29));
    }

    #[test]
    fn u12_time_in_which_the_unit_stood_still_does_not_count() {
        let mut watchdog = listening(HungAfter::Derived);
        watchdog.step(STEP, Some(BEAT));
        assert_eq!(watchdog.step(Duration::from_secs(3600), Some(BEAT)), Verdict::Fine);
        assert_eq!(until(&mut watchdog, Some(BEAT), Verdict::Kill), Some(29));
    }

    #[test]
    fn u12_w13_nothing_happens_while_the_shards_are_kept() {
        let keeping = |keeps_shards_ms| Some(Heartbeat { keeps_shards_ms, ..BEAT });
        // The outage ends, or the executor freezes and its lease runs out.
        for (last, expected) in [(0, 0), (8000, 8)] {
            let mut watchdog = listening(HungAfter::Derived);
            assert!((9000..10_000).all(|left| watchdog.step(STEP, keeping(left)) == Verdict::Fine));
            assert_eq!(until(&mut watchdog, keeping(last), Verdict::Kill), Some(expected));
        }
    }
}
