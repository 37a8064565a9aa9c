//! The simulation's panic hook, which stands in for that of the binaries.
//!
//! Only planted panics are expected, and the panic that follows the third leadership that they made fail. Any other one is a
//! violation, also if a supervisor catches it. Where a binary aborts, the simulated process crashes at the end of the step.

use crate::actor_failures::{THIRD_LEADERSHIP, VITAL_ACTOR};
use crate::trace;
use crate::world::{World, lock};
use leasehold_actors::supervision::{self, planted};
use std::panic::PanicHookInfo;
use std::sync::{Arc, Mutex};

/// How the panic of the third failed leadership begins. It ends with the cause of that failure.
const TOO_MANY_LEADERSHIPS: &str = "too many leaderships have failed";
/// How a supervisor's log lines begin.
const ACTOR_FAILED: &str = "an actor failed";

/// Installs the hook. The first panic that is not expected is put into `unexpected`.
pub fn set_hook(world: Arc<World>, unexpected: Arc<Mutex<Option<String>>>) {
    std::panic::set_hook(Box::new(move |panic| {
        if !accept(&world, panic) {
            lock(&unexpected).get_or_insert(panic.to_string());
        }
    }));
}

/// Returns whether `panic` is expected, and ends its process if a binary would abort.
fn accept(world: &World, panic: &PanicHookInfo<'_>) -> bool {
    let text = panic.payload_as_str().unwrap_or_default();
    let abort = if text == planted::TEXT {
        VITAL_ACTOR
    } else if text.starts_with(TOO_MANY_LEADERSHIPS) && text.ends_with(planted::TEXT) {
        THIRD_LEADERSHIP
    } else {
        return false;
    };

    if !supervision::spares(panic) {
        world.reach(abort);
        world.says_ended(&trace::current_host(), format!("it aborts: {text}"));
    }
    true
}

/// The first line of a trace that reports a failure which was not planted. The hook misses an actor that stops without a panic.
pub fn unplanted_failure(lines: &[String]) -> Option<String> {
    lines.iter().find(|line| line.contains(ACTOR_FAILED) && !line.contains(planted::TEXT)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_actors::supervision::Kind;

    /// What the hook makes of one panic.
    #[derive(Debug, PartialEq, Eq)]
    enum Verdict {
        GoesOn,
        Aborts,
        Violation,
    }

    fn verdict_on(kind: Kind, text: &str) -> Verdict {
        let world = Arc::new(World::default());
        let unexpected = Arc::default();

        set_hook(Arc::clone(&world), Arc::clone(&unexpected));
        let caught = supervision::catch(kind, || panic!("{text}"));
        drop(std::panic::take_hook());
        assert!(caught.is_err());

        if lock(&unexpected).is_some() {
            Verdict::Violation
        } else if world.said_ended().is_empty() {
            Verdict::GoesOn
        } else {
            Verdict::Aborts
        }
    }

    #[test]
    fn only_planted_panics_are_accepted_and_they_end_a_process_where_a_binary_aborts() {
        assert_eq!(verdict_on(Kind::Agent, planted::TEXT), Verdict::GoesOn);
        assert_eq!(verdict_on(Kind::LeaseHolder, planted::TEXT), Verdict::Aborts);
        assert_eq!(verdict_on(Kind::Agent, "a bug"), Verdict::Violation);
        assert_eq!(verdict_on(Kind::LeaseHolder, "a bug"), Verdict::Violation);

        let third = |cause| format!("{TOO_MANY_LEADERSHIPS}: {cause}");
        assert_eq!(verdict_on(Kind::Election, &third(planted::TEXT)), Verdict::Aborts);
        assert_eq!(verdict_on(Kind::Election, &third("a bug")), Verdict::Violation);
    }
}
