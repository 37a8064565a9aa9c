//! What a unit knows of one application, and whether that makes it ready.

use super::obstacle::Obstacle;
use super::watchdog::Blame;
use leasehold_model::contact::{CopyState, Lease};
use leasehold_model::message::Owner;
use leasehold_model::unit::{End, Heartbeat, Report};
use leasehold_persistence::cause::Cause;
use rustix::process::Pid;
use std::process::ExitStatus;

/// How an application is doing.
#[derive(Debug, Clone, Default)]
pub(crate) struct Status {
    /// Whether a child runs that was not told to end.
    pub is_running: bool,
    /// How the last child ended, if it ended by itself. With `--once`, this is also set when the unit has ended the child.
    pub last_exit: Option<ExitStatus>,
    /// How this life ends, unless the unit has asked it to stop. The executor is told.
    pub end: Option<End>,
    /// The process of this life that has first announced that it joins. It stays set after its end.
    pub application: Option<Pid>,
    /// Whether an executor is connected to the unit. It connects before it joins, and stays until it has left.
    pub is_connected: bool,
    /// The last report of the connected executor.
    pub report: Option<Report>,
    /// Why the application is not started, or why its executor is not admitted or has to step aside.
    pub obstacle: Option<Obstacle>,
    /// Why the database gives no new session. It is looked for only while the application has not joined.
    pub login_obstacle: Option<Cause>,
    /// Whether the executor was admitted, and then told to step aside.
    pub is_aside: bool,
    /// The last heartbeat of this life. It is kept after the executor's connection closes. A hung application does not
    /// restart a lease holder process that it has lost, and must still be detected as hung.
    pub heartbeat: Option<Heartbeat>,
    /// Whether the last heartbeat is too long ago.
    pub is_silent: bool,
    /// Whether a key's work has got a strike for stopping this life.
    pub is_struck: bool,
    /// Whether a probe has reached the application's port in this life.
    pub has_listened: bool,
    /// Whether the application has been ready, in any life.
    pub was_ready: bool,
    /// Whether the last process that began to join has the Rust library of 0.1.7, which can join only under the waiver.
    pub has_old_library: bool,
    /// The processes that have announced that they join, and have not ended.
    pub processes: Vec<Pid>,
    /// The process of each announcement whose connection is still open.
    pub joining: Vec<Pid>,
}

impl Status {
    pub(super) fn blame(&self) -> Blame {
        if self.is_struck {
            Blame::Struck
        } else if self.report.as_ref().is_some_and(|report| report.has_culprit) {
            Blame::Culprit
        } else {
            Blame::Nobody
        }
    }

    /// Why the application is not ready, if it is not. The text is for the operator, and may have private addresses.
    ///
    /// Once the executor has loaded its share of the shards, an outage of the database or of the leader does not
    /// change the answer.
    pub(crate) fn not_ready(&self) -> Option<String> {
        self.explain(Obstacle::to_string)
    }

    /// As [`Self::not_ready`], but anybody may read the text.
    pub(super) fn not_ready_in_public(&self) -> Option<String> {
        self.explain(|obstacle| obstacle.public_text().to_owned())
    }

    /// Why the application is not ready, with the words of `describe` for an obstacle.
    fn explain(&self, describe: impl Fn(&Obstacle) -> String) -> Option<String> {
        let last_exit = self.last_exit.map(|exit| format!(" (it last ended with {exit})")).unwrap_or_default();
        if !self.is_running {
            // While an executor is connected, the obstacle is about its admission.
            let cause = match &self.obstacle {
                Some(obstacle) if !self.is_connected => format!(", because {}", describe(obstacle)),
                Some(_) | None => String::new(),
            };
            return Some(format!("the application is not running{last_exit}{cause}"));
        }
        if self.is_silent {
            return Some("the application is silent; it may be hung".to_owned());
        }

        if let (None, Some(cause)) = (&self.report, self.login_obstacle) {
            return Some(format!("the application has not joined, and the database gives no new session; {cause}"));
        }

        Some(match (&self.report, &self.obstacle) {
            (None, _) if self.is_connected => {
                "the application waits for a leader; check the database, and that units reach each other at --address"
                    .to_owned()
            }
            (None, _) if self.last_exit.is_some() => {
                format!("the application has not joined{last_exit}; see its output")
            }
            (None, _) => {
                "the application has not joined; it must call join() without managers, and reach the database. \
                 In Python it joins in `async with`, or through ShardMiddleware if the server sends lifespan events, \
                 as uvicorn does and Daphne does not"
                    .to_owned()
            }
            (Some(_), Some(obstacle)) => describe(obstacle),
            (Some(Report { database_refusal: Some(why), .. }), None) => why.clone(),
            (Some(report), None) if report.settled => return None,
            (Some(_), None) => {
                "the application is taking its shards; if this lasts, see `shard-manager status`, and check that other \
                 units reach this one at --address"
                    .to_owned()
            }
        })
    }

    /// Whether the application can take a request without a key.
    pub(crate) fn serves(&self) -> bool {
        self.is_running && !self.is_silent && self.report.as_ref().is_some_and(|report| report.ready && report.settled)
    }

    /// The application's executor, while it serves.
    pub(crate) fn serving(&self) -> Option<Owner> {
        if !self.serves() {
            return None;
        }
        self.report.as_ref().map(|report| report.member.clone())
    }

    /// What the unit's contact with other units needs to know of the application.
    pub(super) fn copy_state(&self) -> CopyState {
        let lease = match &self.report {
            Some(_) if !self.is_running || self.is_silent => Lease::Unknown,
            Some(report) if report.has_lease => Lease::Held,
            Some(report) if report.misses_leader => Lease::AskedInVain,
            Some(_) | None => Lease::Unknown,
        };
        let executor = self.report.as_ref().map(|report| report.member.executor);
        let store_fails = self.report.as_ref().is_some_and(|report| report.store_fails);
        CopyState { listens: self.is_running && self.has_listened, executor, lease, store_fails }
    }
}
