//! Divides the time of a stop among its steps, so that a unit has ended before its platform kills it.
//!
//! Each time is a fixed share of `--stop-within`.

use std::time::Duration;

/// The deadlines of a stop. Each but `grace` counts from the signal that begins the stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StopTimes {
    /// How long the application keeps serving while its shards move.
    pub drain: Duration,
    /// How long a hand-over waits for calls and flushes.
    pub grace: Duration,
    /// How long the gateway keeps taking new requests, since a load balancer needs time to notice.
    pub notice: Duration,
    /// When the application gets SIGKILL.
    pub kill: Duration,
    /// When the gateway cuts its requests, and the manager stops waiting for other executors.
    pub cut: Duration,
    /// When the process must have ended.
    pub end: Duration,
}

impl StopTimes {
    /// The default of `--stop-within`. It fits the 30 s that Kubernetes and most platforms allow.
    pub(crate) const DEFAULT: Duration = Duration::from_secs(25);

    pub(crate) fn within(end: Duration) -> Self {
        let percent = |share: u32| end * share / 100;
        Self { drain: percent(20), grace: percent(40), notice: percent(20), kill: percent(80), cut: percent(90), end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u5_a_drain_and_a_prolonged_grace_end_before_the_application_is_killed() {
        for within in [5, 25, 3600].map(Duration::from_secs) {
            let StopTimes { drain, grace, notice, kill, cut, end } = StopTimes::within(within);
            assert!(drain + grace * 5 / 4 < kill && notice < kill && kill < cut && cut < end, "{within:?}");
        }
        assert!(StopTimes::DEFAULT < Duration::from_secs(30));
        assert!(StopTimes::within(StopTimes::DEFAULT).grace > Duration::from_secs(5));
    }
}
