//! Executors that vanish, and processes that come back after they lost their registration.

use super::world::{LEASE, World, executor};
use leasehold_model::error::Refusal;
use leasehold_model::leader::{Event, RequestId};
use leasehold_model::protocol::Registration;
use leasehold_model::report::MISSING_REPORTED_FOR;

/// The address of executor 1, whose name is `e1`.
const SAME: &str = "127.0.0.1:4001";
const OTHER: &str = "127.0.0.1:5000";

/// The process that was life `previous` registers as life 9 of `e1`. Life `found` answers at its address.
fn come_back(w: &mut World, previous: u128, address: &str, found: u128) -> RequestId {
    let previous_life = Some(executor(previous));
    let request = w.ask_to_register(9, Registration { previous_life, ..World::registration(9, "e1", address) });
    w.step(Event::Probed { request, answered_by: Some(executor(found)) });
    request
}

#[test]
fn a_returning_process_is_superseded_by_its_running_replacement() {
    // In the second case the address has moved to the replacement, as a DNS name does.
    for (address, found) in [(OTHER, 9), (SAME, 1)] {
        let mut w = World::new(8);
        w.settle(&[1]);
        let request = come_back(&mut w, 8, address, found);
        assert_eq!(*w.refusal(request), Refusal::Superseded);
        assert_eq!(w.owned(1), 8);
    }
}

#[test]
fn a_returning_process_waits_for_the_lease_of_a_holder_that_shows_no_life() {
    let mut w = World::new(8);
    w.register(1);
    let request = come_back(&mut w, 8, OTHER, 9);
    assert_eq!(w.refusal(request).reason(), "NAME_TAKEN");
    w.pass_time(LEASE);
    let request = come_back(&mut w, 8, OTHER, 9);
    w.grant(request);
}

#[test]
fn a_returning_process_replaces_its_own_previous_life_and_a_life_gone_from_its_address() {
    for (previous, address) in [(1, OTHER), (8, SAME)] {
        let mut w = World::new(8);
        w.settle(&[1]);
        let before = w.epochs();
        let request = come_back(&mut w, previous, address, 9);
        w.grant(request);
        if address == OTHER {
            // Nothing proves that the old life has stopped, so it must let go first.
            assert_eq!((w.releasing(1).len(), w.owned(9)), (8, 0));
            let renewal = w.renew(1);
            assert_eq!(*w.refusal(renewal), Refusal::Superseded);
            w.push_answered(1, w.claim_of_last_push(1));
        } else {
            assert_eq!(w.core.deadline(executor(1)), None, "the old life is removed at once");
        }
        assert_eq!((w.owned(1), w.owned(9)), (0, 8), "previous life {previous}");
        assert!(w.epochs().iter().zip(&before).all(|(new, old)| new > old), "the old life is fenced");
    }
}

#[test]
fn an_executor_that_vanished_is_reported_until_its_name_returns_or_the_time_is_over() {
    let mut w = World::new(8);
    let missing =
        |w: &World| -> Vec<String> { w.full_status().missing_executors.iter().map(|it| it.name.to_string()).collect() };
    w.settle(&[1, 2, 3]);
    w.deregister(3);
    w.pass_time(LEASE);
    assert_eq!(missing(&w), ["e1", "e2"], "e3 stopped cleanly");
    come_back(&mut w, 1, SAME, 9);
    w.deregister(9);
    assert_eq!(missing(&w), ["e2"]);
    let troubles = w.full_status().troubles;
    assert!(troubles[0].starts_with("e2 (127.0.0.1:4002) is missing: its lease lapsed"), "{troubles:?}");
    assert!(troubles[0].contains("if it still runs, check its network"), "{troubles:?}");
    w.pass_time(MISSING_REPORTED_FOR);
    assert!(missing(&w).is_empty());
}
