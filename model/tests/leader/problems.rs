use super::world::{World, settings};
use leasehold_model::ManagerId;
use leasehold_model::leader::{Effect, Event, Note};
use leasehold_model::problem::{MAX_LISTED, ObjectName, Problem, Problems};
use leasehold_model::protocol::Renewal;
use std::sync::Arc;
use std::time::Duration;

fn cart(number: u64) -> ObjectName {
    ObjectName { kind: "cart".to_owned(), key: format!("k{number}") }
}

/// Renews executor `n` with a problem for each of `numbers`. Returns the retries in its grant.
fn report(w: &mut World, n: u128, numbers: impl IntoIterator<Item = u64>) -> Vec<u64> {
    let stopped = |number| (number, Problem::new("alarm stopped", Some(cart(number)), "fix it", true));
    let problems = Problems::new(Vec::from_iter(numbers.into_iter().map(stopped)).into_iter());
    let request = w.ask_to_renew(Renewal { problems, ..w.renewal(n, w.up_to_date_claim(n), u64::MAX) });
    w.grant(request).retries.clone()
}

fn two_executors() -> World {
    let mut w = World::new(8);
    w.settle(&[1, 2]);
    w
}

#[test]
fn k7_a_reported_problem_is_a_trouble_under_any_leader_and_blocks_no_restart() {
    let mut w = two_executors();
    report(&mut w, 1, [7]);
    let said = ["alarm stopped: cart \"k7\" on e1: fix it; then run `shard-manager objects retry cart k7`"];
    assert_eq!(w.full_status().troubles, said);
    assert_eq!(w.full_status().restart_blocker(None), None);

    let mut w = World::take_over(Arc::clone(&w.stored), settings(), ManagerId::from_u128(99), w.now);
    report(&mut w, 1, [7]);
    assert!(w.full_status().troubles.contains(&said[0].to_owned()));
    report(&mut w, 1, []);
    assert_eq!(w.full_status().problems, []);
}

#[test]
fn k7_a_retry_is_repeated_to_its_host_until_that_withdraws_the_problem() {
    let mut w = two_executors();
    report(&mut w, 1, [7, 8]);
    let (unknown, known, mut effects) = (w.request(), w.request(), Vec::new());
    w.step(Event::RetryObject(unknown, cart(9)));
    assert!(w.refusal(unknown).to_string().contains("k9"));
    w.core.step(w.now, Event::RetryObject(known, cart(8)), &mut effects);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Prompt(_))));
    assert!(w.full_status().problems[0].retrying);
    for (n, numbers, retries) in
        [(2, vec![], vec![]), (1, vec![7, 8], vec![8]), (1, vec![7, 8], vec![8]), (1, vec![7], vec![])]
    {
        assert_eq!(report(&mut w, n, numbers), retries);
    }
}

#[test]
fn k7_a_status_lists_a_bounded_number_of_problems_and_forgets_those_of_a_host_that_left() {
    let mut w = two_executors();
    report(&mut w, 1, 0..40);
    report(&mut w, 2, 40..42);
    let status = w.full_status();
    assert_eq!(status.problems.len(), MAX_LISTED);
    assert!(status.troubles[MAX_LISTED].contains("10 more"), "{:?}", status.troubles);
    w.deregister(1);
    assert_eq!(w.full_status().problems.len(), 2);
}

#[test]
fn u9_the_metric_hears_of_problems_once_a_second_and_of_their_end_at_once() {
    let noted = |w: &World| {
        let count =
            |effect: &Effect| if let Effect::Note(Note::Problems(listed)) = effect { Some(listed.len()) } else { None };
        Vec::from_iter(w.other.iter().filter_map(count))
    };
    let mut w = two_executors();
    report(&mut w, 1, [7]);
    report(&mut w, 1, [7, 8]);
    assert_eq!(noted(&w), [1]);
    w.pass_time(Duration::from_secs(1));
    report(&mut w, 1, [7, 8]);
    w.deregister(1);
    assert_eq!(noted(&w), [1, 2, 0]);
}

#[test]
fn a4_a_reported_note_is_shown_as_a_note_and_is_no_trouble() {
    let mut w = two_executors();
    let problems = Problems::new([(7, Problem::note("message kept", Some(cart(7)), "see the list"))].into_iter());
    w.ask_to_renew(Renewal { problems, ..w.renewal(1, w.up_to_date_claim(1), u64::MAX) });

    let status = w.full_status();
    assert_eq!(status.notes, ["message kept: cart \"k7\" on e1: see the list"]);
    assert_eq!((status.troubles, status.problems), (Vec::new(), Vec::new()));
}

#[test]
fn x10_a_kind_is_named_and_logged_once_only_if_all_executors_report_it() {
    let mut w = two_executors();
    let lacks = |w: &mut World, n, kinds: &[&str]| {
        w.pass_time(Duration::from_secs(1));
        let notes = Vec::from_iter((0..).zip(kinds.iter().copied().map(Problem::undeclared_kind)));
        let problems = Problems::new(notes.into_iter());
        w.ask_to_renew(Renewal { problems, ..w.renewal(n, w.up_to_date_claim(n), u64::MAX) });
    };

    lacks(&mut w, 1, &["person", "user"]);
    assert_eq!(w.full_status().notes, [""; 0]);

    for _ in 0..3 {
        lacks(&mut w, 2, &["person"]);
    }
    let status = w.full_status();
    assert_eq!((status.notes.len(), status.troubles.len()), (1, 0));
    assert!(status.notes[0].starts_with("kind not declared: person has stored objects"));
    let logged = w.other.iter().filter(|it| matches!(it, Effect::Note(Note::UndeclaredKind(_))));
    assert_eq!(logged.count(), 1);
}
