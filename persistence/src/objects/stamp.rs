//! A stamp identifies the contents of the row on which a commit was built.
//!
//! The row's version is not enough for that. After a failover that lost writes, the new server may give the same
//! version to a different state.

use super::{Change, Encoded, Row};
use std::fmt;
use std::str::FromStr;
use xxhash_rust::xxh3::xxh3_64;

/// A fingerprint of a row's state and alarm. It travels to clients as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The generation of the fence under which the row was read or written.
    pub generation: u64,
    /// A hash of the state, or 0 without one.
    state: u64,
    /// The time of the alarm plus one, or 0 without one.
    alarm: u64,
}

fn of_state(state: Option<&Encoded>) -> u64 {
    state.map_or(0, |state| xxh3_64(state.as_bytes()))
}

fn of_alarm(alarm: Option<i64>) -> u64 {
    alarm.map_or(0, |at| at.cast_unsigned().wrapping_add(1))
}

impl Stamp {
    /// The stamp of a row that was read under `generation`.
    #[must_use]
    pub fn of(row: &Row, generation: u64) -> Self {
        Self { generation, state: of_state(row.state.as_ref()), alarm: of_alarm(row.alarm) }
    }

    /// The stamp of the same row after `change` was written under `generation`.
    #[must_use]
    pub fn after(self, change: &Change, generation: u64) -> Self {
        if *change == Change::Delete {
            return Self::of(&Row::default(), generation);
        }
        let state = change.state().map_or(self.state, |state| of_state(Some(state)));
        Self { generation, state, alarm: change.alarm().map_or(self.alarm, of_alarm) }
    }

    /// Whether `row` has this state and alarm.
    #[must_use]
    pub fn fits(self, row: &Row) -> bool {
        self == Self::of(row, self.generation)
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}", self.generation, self.state, self.alarm)
    }
}

impl FromStr for Stamp {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut parts = text.splitn(3, '-').map(|part| u64::from_str_radix(part, 16).ok());
        let mut next = || parts.next().flatten().ok_or("expected the stamp of an earlier answer");
        Ok(Self { generation: next()?, state: next()?, alarm: next()? })
    }
}
