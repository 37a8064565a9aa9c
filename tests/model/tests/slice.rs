//! A bounded slice of what the checker explores; `make trial NAME=model` explores more of it, at a higher speed.
#![allow(clippy::unwrap_used, missing_docs, reason = "a test reads better so")]

#[path = "../../parts.rs"]
mod parts;

use crate::parts::{Part, in_parts};
use leasehold_model_check::bug::Bug;
use leasehold_model_check::run::{Bound, Report};
use leasehold_model_check::truth::Rule;
use leasehold_model_check::{quota, stall, witness, worlds};

fn explore(world: &str, bug: Option<Bug>, steps: usize) -> Report {
    let bound = Bound { steps: Some(steps), progress: None };
    worlds::explore(world, bug, bound).unwrap()
}

/// S1 to S7 and L1, as far as a thousand steps lead.
fn no_invariant_breaks_within_the_first_steps_of_any_world(part: Part) {
    let is_coarse =
        |world| quota::ALL.iter().any(|it| it.name == world) || witness::ALL.iter().any(|it| it.name == world);
    for world in part.of(worlds::names().filter(|world| !is_coarse(*world))) {
        let report = explore(world, None, 1_000);
        assert!(report.violation.is_none(), "{world}: {:#?}", report.violation);
        assert!(report.complete || report.steps >= 1_000, "{world}: {} steps", report.steps);
    }
}
in_parts!(no_invariant_breaks_within_the_first_steps_of_any_world: a b c d e f g h i j k l m n o p q r s);

/// Q1, Q3, Q4 and Q7, in the first walks with each kind of resource.
fn quotas_stay_within_their_limits_in_walks_that_use_them_up(part: Part) {
    for scenario in part.of(quota::ALL.iter().filter(|scenario| scenario.walks())) {
        let Report { violation, unreached, .. } = explore(scenario.name, None, 2_500);
        assert!(violation.is_none() && unreached.is_empty(), "{}: {violation:#?}, {unreached:?}", scenario.name);
    }
}
in_parts!(quotas_stay_within_their_limits_in_walks_that_use_them_up: a b c);

/// W1 to W7, W9 and W11, in the first walks of each kind.
fn witnesses_keep_one_owner_in_walks_with_drift_changed_settings_and_two_leaders(part: Part) {
    for scenario in part.of(witness::ALL.iter().filter(|scenario| scenario.walks())) {
        let Report { violation, unreached, .. } = explore(scenario.name, None, 1_000);
        assert!(violation.is_none() && unreached.is_empty(), "{}: {violation:#?}, {unreached:?}", scenario.name);
    }
}
in_parts!(witnesses_keep_one_owner_in_walks_with_drift_changed_settings_and_two_leaders: a b c d e);

/// W13, as deep as its planted bugs lie.
#[test]
fn an_assignment_goes_on_after_a_stall_only_if_its_holder_kept_it_all_along() {
    let Report { violation, unreached, .. } = explore(stall::NAME, None, 60_000);
    assert!(violation.is_none() && unreached.is_empty(), "{violation:#?}, {unreached:?}");
}

/// W9 and W11, in the first orders of what walks rarely reach.
fn lost_registrations_and_former_primaries_leave_one_owner(part: Part) {
    let scenarios = [
        "witness lost registration",
        "witness earlier timeline",
        "witness eras",
        "switchover managers",
        "switchover lost move",
        "switchover back",
    ];
    for scenario in part.of(scenarios) {
        let Report { violation, unreached, .. } = explore(scenario, None, 200);
        assert!(violation.is_none() && unreached.is_empty(), "{scenario}: {violation:#?}, {unreached:?}");
    }
}
in_parts!(lost_registrations_and_former_primaries_leave_one_owner: a b c d e f);

/// S4, S5, S6, L1, R20 and R7 are looked for: a bug that breaks each is found, and taken for nothing else. `make trial NAME=model-bugs` plants the rest.
fn planted_bugs_are_found_by_the_invariant_that_they_break(part: Part) {
    for bug in part.of([
        Bug::FenceOpenPastDeadline,
        Bug::MovesInOneCommit,
        Bug::AcknowledgesDrainEarly,
        Bug::RecoveryNotLatched,
        Bug::TellsBeforeStored,
        Bug::DoubtIsFailure,
        Bug::EqualEpochClaims,
        Bug::HostReusesEpoch,
        Bug::KeepaliveAnchoredAtReceipt,
    ]) {
        let report = explore(bug.scenario(), Some(bug), 100_000);
        let found = report.violation.map(|violation| violation.rule);
        assert_eq!(found, Some(bug.breaks()), "{bug:?}");
    }
}
in_parts!(planted_bugs_are_found_by_the_invariant_that_they_break: a b c d e f g h i);

/// A bug names an invariant that is looked for, in a world that there is.
#[test]
fn every_bug_has_a_world_that_is_to_find_it() {
    for bug in Bug::ALL {
        assert!(worlds::names().any(|world| world == bug.scenario()), "{bug:?}: no {:?}", bug.scenario());
        assert_ne!(bug.breaks(), Rule::Panic, "{bug:?}: a panic says too little");
    }
}

/// What is reached within a bound is no matter of luck: CI fails over a change of the protocol, not over a thread that was slow.
#[test]
fn two_explorations_see_the_same() {
    let seen = || {
        let Report { states, steps, depth, reached, .. } = explore("move", None, 5_000);
        (states, steps, depth, reached)
    };
    assert_eq!(seen(), seen());
}
