//! U5: the times of a stop, which all follow from the one that the platform allows.

use std::time::Duration;

/// Each time but `grace` counts from the signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StopTimes {
    /// Until then the application serves while its shards move.
    pub drain: Duration,
    /// How long a hand-over waits for calls and flushes.
    pub grace: Duration,
    /// Until then the gateway takes new requests, since a load balancer needs time to notice.
    pub notice: Duration,
    /// Then the application gets SIGKILL.
    pub kill: Duration,
    /// Then the gateway cuts its requests, and the manager waits for no other executor.
    pub cut: Duration,
    /// Then the process has ended.
    pub end: Duration,
}

impl StopTimes {
    /// It fits the 30 s that Kubernetes and most platforms allow.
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
