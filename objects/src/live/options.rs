//! The options of a live model.

use crate::updates::MAX_UPDATE_BYTES;
use std::time::Duration;

/// What the attribute [`live`](macro@crate::live) says of a model. Each of its options is the function of that name here.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct LiveOptions {
    pub(super) must_exist: bool,
    pub(super) save_delay: Option<Duration>,
    pub(crate) idle: Duration,
    pub(crate) max_message_bytes: usize,
    pub(crate) retry: Duration,
    pub(super) has_save: bool,
    pub(super) has_reload: bool,
    pub(super) has_event: bool,
}

impl LiveOptions {
    /// The defaults, for a model that has or lacks the functions `save`, `reload` and `event`.
    #[doc(hidden)]
    pub const fn new(has_save: bool, has_reload: bool, has_event: bool) -> Self {
        Self {
            must_exist: false,
            save_delay: None,
            idle: Duration::from_secs(5),
            max_message_bytes: 512 << 10,
            retry: Duration::from_secs(30),
            has_save,
            has_reload,
            has_event,
        }
    }

    /// Says that the model is a [`LiveDocument`](super::LiveDocument). A client may then bring 64 MiB in one message, unless
    /// [`max_message_bytes`](Self::max_message_bytes) is given.
    pub const fn document(self) -> Self {
        Self { max_message_bytes: MAX_UPDATE_BYTES, ..self }
    }

    /// Refuses connections to an object that is not stored. A deleted document refuses them in any case.
    pub const fn must_exist(self) -> Self {
        Self { must_exist: true, ..self }
    }

    /// Sends at once, and saves this long after the first unsaved change. A crash then loses changes that clients have
    /// seen.
    pub const fn save_delay(self, delay: Duration) -> Self {
        Self { save_delay: Some(delay), ..self }
    }

    /// An instance without connections ends after this long. Default: 5 s.
    pub const fn idle(self, idle: Duration) -> Self {
        Self { idle, ..self }
    }

    /// A larger message closes its connection, and reaches no handler. Default: 512 KiB.
    pub const fn max_message_bytes(self, max_message_bytes: usize) -> Self {
        Self { max_message_bytes, ..self }
    }

    /// How long the commit of a save is sent again while the database is away. Default: 30 s.
    pub const fn retry(self, retry: Duration) -> Self {
        Self { retry, ..self }
    }
}
