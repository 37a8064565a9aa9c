//! Keeps what the probes of one port have shown, and concludes whether the link to it works.
//!
//! Probes overlap, because an answer may take longer than the pause between them. So an outcome is dated by when its
//! probe was sent, and a failure is ignored if a later probe has succeeded.

use super::ROUND;
use super::failures::Failures;
use super::note::Link;
use super::probe::{Evidence, Method, Probe};
use crate::host_verdict::Outcome;
use crate::time::Tick;
use std::time::Duration;

/// A probe that ends within this time is *prompt*. That is longer than the limit for connecting.
const PROMPT: Duration = ROUND;
/// A port counts as slow for this long after a probe was not prompt, so that every other unit reads that in the row.
const SLOW_FOR: Duration = Duration::from_secs(6);
/// A link whose probes have begun to fail is probed this many times as often. That tells a few lost packets from an
/// interruption.
const HASTE_IN_DOUBT: u32 = 4;
/// A link that carries traffic is probed no more often than this. It still needs probes, because a firewall rule may
/// spare the connections that are open.
const INTERVAL_WITH_TRAFFIC: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default)]
pub(super) struct Port {
    pub link: Link,
    /// When the last probe was sent.
    pub probed_at: Option<Tick>,
    /// Whether something has cast doubt on the link since then: a failed call, or the row of another unit.
    pub is_suspected: bool,
    /// When this unit's gateway last got something with the copy's mark.
    heard_at: Option<Tick>,
    /// Of the probes that have ended, when the latest one was sent, and its outcome.
    last: Option<(Tick, Outcome)>,
    /// When the latest successful probe was sent.
    worked_at: Option<Tick>,
    /// Since when probes have been sent without any of them ending.
    waiting_since: Option<Tick>,
    /// When a probe was last found not to be prompt.
    slow_at: Option<Tick>,
    failures: Failures,
    /// The request that a proxy has turned away, if no probe has succeeded since.
    turned_away: Option<Method>,
    /// Failures before this time are not the link's fault.
    excused_until: Tick,
}

impl Port {
    pub fn last_outcome(&self) -> Option<Outcome> {
        self.last.map(|(_, outcome)| outcome)
    }

    /// Whether probes fail, but have not broken the link yet.
    pub fn is_in_doubt(&self) -> bool {
        self.failures.is_interrupted() && self.link != Link::Broken
    }

    /// The method by which the link must be tried, if it is broken behind a proxy. That proxy accepts every connection,
    /// so nothing less can show a repair.
    pub fn method_that_broke_it(&self) -> Option<Method> {
        if self.link == Link::Broken { self.turned_away } else { None }
    }

    /// Whether an answer is overdue now.
    pub fn is_overdue(&self, now: Tick) -> bool {
        self.waiting_since.is_some_and(|since| now.since(since) >= PROMPT)
    }

    /// Whether an answer is overdue, or one was recently.
    pub fn is_slow(&self, now: Tick) -> bool {
        self.is_overdue(now) || self.slow_at.is_some_and(|at| now.since(at) < SLOW_FOR)
    }

    /// Whether to send a probe. `usual_interval` applies to a link that works and is idle.
    pub fn is_due(&self, now: Tick, usual_interval: Duration) -> bool {
        let Some(probed_at) = self.probed_at else { return true };
        let has_passed = self.last_outcome().is_some_and(Outcome::is_answered);
        let is_sound = self.link == Link::Works && has_passed;

        let interval = if self.is_in_doubt() {
            ROUND.min(usual_interval / HASTE_IN_DOUBT)
        } else if !is_sound || self.is_suspected || self.failures.was_interrupted(now) {
            ROUND
        } else if self.heard_at.is_some_and(|at| at >= probed_at) {
            usual_interval.max(INTERVAL_WITH_TRAFFIC)
        } else {
            usual_interval
        };
        now.since(probed_at) >= interval
    }

    /// Records that something with the copy's mark has crossed the link. So any 503 came from the copy itself.
    pub fn heard(&mut self, now: Tick) {
        self.heard_at = Some(now);
        if self.last_outcome() == Some(Outcome::Unavailable) {
            self.excuse(now);
        }
    }

    pub fn sent(&mut self, now: Tick) {
        self.probed_at = Some(now);
        self.is_suspected = false;
        self.waiting_since.get_or_insert(now);
    }

    /// Records that no failure up to `now` counts against the link.
    pub const fn excuse(&mut self, now: Tick) {
        self.failures.excuse();
        self.excused_until = now;
    }

    /// Records how `probe` has ended, and returns what that says about the link. With `is_excused`, a failure does not
    /// count against the link.
    pub fn probed(&mut self, now: Tick, probe: &Probe, outcome: Outcome, is_excused: bool) -> Evidence {
        if outcome == Outcome::Reached
            && matches!(probe.method, Method::Request(_))
            && self.last_outcome() == Some(Outcome::Unavailable)
        {
            self.excuse(now);
        }

        let sent_at = probe.sent_at;
        self.waiting_since.take_if(|since| *since <= sent_at);
        if now.since(sent_at) >= PROMPT {
            self.slow_at = Some(now);
        }
        if self.last.is_none_or(|(latest, _)| latest <= sent_at) {
            self.last = Some((sent_at, outcome));
        }

        let is_outdated = self.worked_at.is_some_and(|worked_at| sent_at < worked_at);
        if is_outdated {
            return Evidence::Nothing;
        }

        let evidence = probe.method.evidence(outcome, self.link == Link::Works);
        match evidence {
            Evidence::Works => self.worked(now, sent_at),
            Evidence::Fails if is_excused => self.excuse(now),
            Evidence::Fails => {
                if outcome.is_refusal() {
                    self.turned_away = Some(probe.method);
                }
                self.failed(now, sent_at);
            }
            Evidence::Nothing => {}
        }
        evidence
    }

    fn worked(&mut self, now: Tick, sent_at: Tick) {
        self.worked_at = Some(sent_at);
        self.turned_away = None;
        self.failures.end(sent_at);
        self.link = if self.failures.flaps(now) { Link::Broken } else { Link::Works };
    }

    fn failed(&mut self, now: Tick, sent_at: Tick) {
        // The interruption counts from the last probe that has succeeded, but from at most one round before this one.
        let began = self.worked_at.map_or(sent_at, |worked_at| worked_at.max(sent_at.minus(ROUND)));
        self.failures.add(began.max(self.excused_until), now);
        if self.failures.break_link(now) {
            self.link = Link::Broken;
        }
    }
}
