//! Says when a message or a task is to run, and under which name.

use leasehold_objects_storage::unix_ms;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The time for [`Turn::schedule`](crate::Turn::schedule) or [`Turn::start_with`](crate::Turn::start_with), to the millisecond.
#[derive(Debug, Clone)]
#[must_use]
pub struct Timer {
    time: Time,
    pub(super) name: Option<Arc<str>>,
}

#[derive(Debug, Clone, Copy)]
enum Time {
    At(SystemTime),
    After(Duration),
}

impl Timer {
    /// At once.
    pub const fn now() -> Self {
        Self::after(Duration::ZERO)
    }

    /// At `time`, in the years 1970 to 9999. One that has passed is due at once.
    pub const fn at(time: SystemTime) -> Self {
        Self { time: Time::At(time), name: None }
    }

    /// At `delay` after [`Turn::now`](crate::Turn::now).
    pub const fn after(delay: Duration) -> Self {
        Self { time: Time::After(delay), name: None }
    }

    /// Names the timer. It then replaces the object's timer or task of that name, and
    /// [`Turn::cancel`](crate::Turn::cancel) can remove it. A name has 1 to 256 bytes and no NUL character.
    pub fn name(self, name: impl AsRef<str>) -> Self {
        Self { name: Some(name.as_ref().into()), ..self }
    }

    pub(super) fn unix_ms(&self, now_ms: i64) -> i64 {
        match self.time {
            Time::At(time) => unix_ms(time),
            Time::After(delay) => now_ms.saturating_add(delay.as_millis().try_into().unwrap_or(i64::MAX)),
        }
    }
}
