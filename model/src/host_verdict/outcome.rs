//! How a probe can end. Gateways and units both judge by this.
//!
//! Leasehold's middleware answers a probe, and *marks* the answer with its executor's id. Whatever stands in front of the
//! middleware may answer instead: a rate limiter, a server that is full, a proxy, or another process at that address.

/// How a probe has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The process that was meant has done all that the probe asks for.
    Reached,
    /// Another executor or unit has answered, such as a successor at the same address.
    Other,
    /// The target is there, but has not said who it is. Its rate limiter has answered 429, or its tunnel has answered.
    Present,
    /// 503 without the mark. A service that is full answers so, and so does a proxy that cannot reach it.
    Unavailable,
    /// The connection was closed, or the answer was 502 or 504 without the mark. A proxy does that when it cannot
    /// reach the service.
    TurnedAway,
    /// Any other answer without the mark: from a service without the middleware, or from another process.
    Unmarked,
    /// The connection was made, but no usable answer came in time.
    Slow,
    /// There was no connection.
    Failed,
}

impl Outcome {
    /// Reads the HTTP answer to a probe. `is_own_mark` is `None` if the answer has no mark.
    #[must_use]
    pub const fn of_answer(status: u16, is_own_mark: Option<bool>) -> Self {
        // The status counts beside the mark, so that a server that echoes headers does not pass.
        match (is_own_mark, status) {
            (Some(false), _) => Self::Other,
            (Some(true), 204) => Self::Reached,
            (_, 429) => Self::Present,
            (_, 503) => Self::Unavailable,
            (_, 502 | 504) => Self::TurnedAway,
            _ => Self::Unmarked,
        }
    }

    /// Whether something in front of the middleware has refused the probe.
    pub(crate) const fn is_refusal(self) -> bool {
        matches!(self, Self::Unavailable | Self::TurnedAway)
    }

    /// Whether a server at the target's address has answered, and not a proxy on the way there.
    pub(crate) const fn is_answered(self) -> bool {
        matches!(self, Self::Reached | Self::Other | Self::Present | Self::Unmarked)
    }
}
