//! A gateway's verdict on one *host*: an executor, seen as the target of requests.
//!
//! A host can renew its lease while no caller is served there, and only gateways notice that. The verdict is one of these:
//!
//! | evidence | verdict | consequence |
//! | --- | --- | --- |
//! | Probes fail for `PATIENCE`, while those of other hosts pass. | [`Fault::fails_probes`] | The leader moves its shards. |
//! | Calls fail for `BRIEF`, and one slow shard does not explain that. | [`Fault::fails_calls`] | `status` names it. |
//! | Callers keep giving up, and probes are slow. | [`Load::limit`] | Requests wait at the gateway. |
//!
//! Only the first moves a shard, and load alone must not cause it. So a probe that gets no answer is *excused*, and
//! passes, if the host has lately sent anything. A probe may also fail because the gateway itself is cut off. So it
//! counts as a *strike* only if a probe of another host has passed since this host's previous failure.

mod load;
mod outcome;

pub use load::Load;
pub use outcome::Outcome;

use crate::ids::ShardId;
use crate::reachability::{Cause, Fault, Finding};
use crate::time::Tick;
use std::time::Duration;

/// The time between two probes of a host that is in doubt. A shorter wait proves nothing about a host.
pub const ROUND: Duration = Duration::from_secs(1);
/// Calls that fail for this long, or a probe that waits for this long, show trouble.
pub const BRIEF: Duration = Duration::from_secs(2);
/// How long a host may take to answer a probe. What has happened within this time has happened *lately*.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A host is unreachable once its probes have failed for this long, and it has `STRIKES` strikes.
const PATIENCE: Duration = Duration::from_secs(5);
const STRIKES: u32 = 2;
/// Failed calls are reported until this long after the latest one.
const REMEMBERED: Duration = Duration::from_secs(30);

/// How a call has failed.
#[derive(Debug, Clone, Copy)]
pub enum FailedCall<'a> {
    /// It got no connection, for this reason.
    NotConnected(&'a str),
    /// It was sent, and its connection broke.
    Broken(ShardId, &'a str),
    /// It got no answer in this time, which is at least the gateway's own limit.
    Hung(ShardId, Duration),
    /// It got no answer in this time, which is shorter.
    TimedOut(ShardId, Duration),
}

/// A probe that the gateway's schedule has sent.
#[derive(Debug)]
pub struct Probed {
    /// How it has ended.
    pub outcome: Outcome,
    /// What to tell people if that is a failure.
    pub why: String,
    /// How long it took.
    pub took: Duration,
    /// How many probes, of all hosts together, had passed when it began.
    pub passes_at_start: u64,
    /// How many had passed when it ended.
    pub passes_at_end: u64,
}

/// Failed probes in a row.
#[derive(Debug)]
struct FailedProbes {
    since: Tick,
    why: String,
    strikes: u32,
    /// Whether the probe before these had reached the host.
    was_reached: bool,
    /// The next failure is a strike if more probes than this had passed when it began.
    passes: u64,
}

/// The calls that have failed since the host's last answer.
#[derive(Debug)]
struct FailedCalls {
    first: Tick,
    last: Tick,
    why: String,
    /// Set if all of them got a connection and were for this one shard. The fault may then be the shard's.
    slow_shard: Option<ShardId>,
    /// Whether the latest one has [hung](FailedCall::Hung).
    hangs: bool,
}

/// What a gateway has seen of one host, and what follows from it.
#[derive(Debug, Default)]
pub struct HostVerdict {
    /// Whether the host has answered a probe with its id, here or at another gateway.
    pub identifies: bool,
    /// When its application last sent anything.
    pub heard_at: Option<Tick>,
    /// When a call last failed, or had waited long for its connection.
    pub doubted_at: Option<Tick>,
    /// Whether the host is overloaded.
    pub load: Load,
    /// When it last gave its id on a new connection.
    identified_at: Option<Tick>,
    /// Whether the latest probe, also one before a caller's request, got 503 in place of the middleware's answer.
    is_full: bool,
    /// When the last scheduled probe ended, and how.
    probe: Option<(Tick, Result<Finding, FailedProbes>)>,
    calls: Option<FailedCalls>,
}

impl HostVerdict {
    /// Records how any probe has ended. Returns the finding if the host itself has answered. Once a host has given its
    /// id, an answer without that id is another server's, unless it is a rate limiter's.
    pub fn read(&mut self, now: Tick, outcome: Outcome) -> Option<Finding> {
        if outcome == Outcome::Reached {
            self.identifies = true;
            self.identified_at = Some(now);
        }
        self.is_full = self.identifies && outcome == Outcome::Unavailable;

        match outcome {
            Outcome::Reached | Outcome::Present => Some(self.finding_if_alive()),
            Outcome::Unmarked | Outcome::Unavailable if !self.identifies => Some(Finding::Answered),
            Outcome::Unmarked | Outcome::Unavailable | Outcome::Other => None,
            Outcome::TurnedAway | Outcome::Slow | Outcome::Failed => None,
        }
    }

    const fn finding_if_alive(&self) -> Finding {
        if self.identifies { Finding::Identified } else { Finding::Answered }
    }

    /// The finding of a probe that the host has not answered, if that is not held against the host.
    fn excuse(&self, now: Tick, probed: &Probed) -> Option<Finding> {
        let is_within = |at: Option<Tick>, span| at.is_some_and(|at| now.since(at) <= span);
        let is_excused = match probed.outcome {
            Outcome::Unavailable | Outcome::TurnedAway | Outcome::Slow => {
                is_within(self.heard_at.max(self.identified_at), PROBE_TIMEOUT)
            }
            // The host's queue of new connections may be full. Only another new connection shows that it is just that.
            Outcome::Failed => is_within(self.identified_at, probed.took),
            Outcome::Reached | Outcome::Present | Outcome::Other | Outcome::Unmarked => false,
        };

        if is_excused {
            Some(self.finding_if_alive())
        } else if self.is_full {
            // A full server and a proxy answer alike, so this gateway leaves the verdict to the others.
            Some(Finding::Skipped)
        } else {
            None
        }
    }

    /// Records how a scheduled probe has ended.
    pub fn probed(&mut self, now: Tick, probed: Probed) {
        let finding = self.read(now, probed.outcome).or_else(|| self.excuse(now, &probed));

        // Requests can hang while probes pass. So a probe says nothing about them, unless the probes have failed too.
        if finding.is_some_and(|it| it != Finding::Skipped) && !self.hangs() {
            self.calls = None;
        }

        let result = finding.ok_or_else(|| match self.failed_probes() {
            None => {
                let was_reached = self.finding().is_some();
                FailedProbes { since: now, why: probed.why, strikes: 0, was_reached, passes: probed.passes_at_end }
            }
            Some(earlier) => {
                let strikes = earlier.strikes.saturating_add(u32::from(probed.passes_at_start > earlier.passes));
                FailedProbes { why: probed.why, strikes, passes: probed.passes_at_start, ..*earlier }
            }
        });
        self.probe = Some((now, result));
    }

    /// Forgets the probes so far, because the host is reached in another way now.
    pub fn forget_probes(&mut self) {
        self.probe = None;
    }

    /// Lets the last probe's result stand for one that is due.
    pub const fn skip_probe(&mut self, now: Tick) {
        if let Some((at, _)) = &mut self.probe {
            *at = now;
        }
    }

    /// Records that the host has answered a call.
    pub fn answered(&mut self) {
        self.calls = None;
    }

    /// Records that a call has failed. The host is then in doubt.
    pub fn call_failed(&mut self, now: Tick, failure: FailedCall<'_>) {
        let (why, shard) = match failure {
            FailedCall::NotConnected(why) => (why, None),
            FailedCall::Broken(shard, why) => (why, Some(shard)),
            FailedCall::Hung(_, waited) | FailedCall::TimedOut(_, waited) if waited < ROUND => return,
            FailedCall::Hung(shard, _) | FailedCall::TimedOut(shard, _) => ("requests get no answer", Some(shard)),
        };

        let earlier = self.calls.take().filter(|it| now.since(it.last) < 2 * REMEMBERED);
        let first = earlier.as_ref().map_or(now, |it| it.first);
        let slow_shard = if earlier.is_none_or(|it| it.slow_shard == shard) { shard } else { None };
        let hangs = matches!(failure, FailedCall::Hung(..));
        self.calls = Some(FailedCalls { first, last: now, why: why.to_owned(), slow_shard, hangs });
        self.doubted_at = Some(now);
    }

    /// Whether answered calls change the verdict. Otherwise they need not be recorded.
    #[must_use]
    pub const fn is_troubled(&self) -> bool {
        self.calls.is_some() || self.load.is_crowded()
    }

    /// The result of the last probe, unless it has failed.
    #[must_use]
    pub fn finding(&self) -> Option<Finding> {
        self.probe.as_ref()?.1.as_ref().ok().copied()
    }

    fn failed_probes(&self) -> Option<&FailedProbes> {
        self.probe.as_ref()?.1.as_ref().err()
    }

    /// Whether the host has passed its last probe.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        self.finding().is_some_and(|finding| finding != Finding::Skipped)
    }

    fn hangs(&self) -> bool {
        self.has_passed() && self.calls.as_ref().is_some_and(|it| it.hangs)
    }

    /// Whether only a probe of another host can show whose fault this host's failed probes are.
    #[must_use]
    pub fn needs_comparison(&self) -> bool {
        self.failed_probes().is_some_and(|it| it.strikes < STRIKES)
    }

    /// Whether the host is reached, or was until failures that have not lasted long enough to be reported. The leader
    /// ignores a gateway that reaches no host, and a single failed probe of a busy host must not cause that.
    #[must_use]
    pub fn counts_as_reached(&self) -> bool {
        match &self.probe {
            Some((at, Err(failed))) => failed.was_reached && at.since(failed.since) < PATIENCE,
            Some((_, Ok(_))) => true,
            None => false,
        }
    }

    /// How long ago the last probe has ended. Before the first one, that is the longest possible time.
    #[must_use]
    pub fn probe_age(&self, now: Tick) -> Duration {
        self.probe.as_ref().map_or(Duration::MAX, |(at, _)| now.since(*at))
    }

    /// Whether a call has failed since the last probe, which has not.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.probe.as_ref().is_some_and(|(at, result)| result.is_ok() && self.doubted_at >= Some(*at))
    }

    /// The pause before the next probe, if probes fail. Many servers open their ports just after they have joined, so
    /// the first pauses are short.
    #[must_use]
    pub fn pause_after_failure(&self) -> Option<Duration> {
        let (at, Err(failed)) = self.probe.as_ref()? else { return None };
        Some(at.since(failed.since).clamp(ROUND / 10, ROUND))
    }

    /// What to report about the host, if its probes or its calls have failed for long enough.
    #[must_use]
    pub fn fault(&self, now: Tick) -> Option<Fault> {
        let calls = self.calls.as_ref().filter(|it| {
            it.slow_shard.is_none() && it.last.since(it.first) >= BRIEF && now.since(it.last) < REMEMBERED
        });
        if let Some((at, Err(failed))) = &self.probe
            && at.since(failed.since) >= PATIENCE
        {
            return Some(Fault::new(Cause::Unreachable, &failed.why, calls.is_some(), failed.strikes >= STRIKES));
        }

        let calls = calls?;
        let (cause, why) = if self.hangs() {
            (Cause::Hanging, "requests for several shards get no answer, although probes do")
        } else if self.is_full {
            (Cause::Full, calls.why.as_str())
        } else {
            (Cause::Unreachable, calls.why.as_str())
        };
        Some(Fault::new(cause, why, true, false))
    }
}
