//! What became of an append: fenced, lost, in doubt, refused.

use super::*;

/// F6, case 8: on every path the first fenced answer latches, tells, and refuses the running job and the queue.
#[test]
fn being_fenced_on_any_path_latches_and_refuses_everything() {
    let newer = Some(writer(8, 2));
    let mut claiming = Bench::new();
    claiming.job(call("add", "1", None));
    let mut replaying = Bench::new();
    replaying.job(call("add", "1", None));
    replaying.step(claimed(5, None));
    let mut finding = Bench::open_with(AgentLimits { recent_keys: 0, ..AgentLimits::default() });
    let append = finding.add(1, Some("k"));
    finding.step(ok(&append));
    finding.job(call("add", "1", Some("l")));
    let mut appending = Bench::open();
    appending.add(1, None);
    for (mut bench, event) in [
        (claiming, Event::Claimed(fenced(newer))),
        (replaying, Event::Page(fenced(newer))),
        (finding, Event::Found(fenced(newer))),
        (appending, Event::Appended(fenced(newer))),
    ] {
        bench.job(call("get", "", None));
        let effects = bench.step(event.clone());
        let refusal = Refusal::EpochFenced { held: us().epoch, recorded: ShardEpoch::new(8).unwrap() };
        let last = bench.last;
        assert_eq!(
            effects,
            [
                Answer(last - 1, Err(refusal.clone().into())),
                Answer(last, Err(refusal.clone().into())),
                TellFenced(Some(ShardEpoch::new(8).unwrap()))
            ],
            "{event:?}"
        );
        assert_eq!(
            bench.job(call("get", "", None)),
            [Answer(last + 1, Err(refusal.into()))],
            "latched: not even a read"
        );
        assert_eq!(bench.step(Event::Woke), []);
        assert_eq!(bench.step(Event::Stop), [Effect::Stop]);
    }
}

#[test]
fn being_fenced_while_leaving_ends_it() {
    let mut bench = Bench::open();
    assert_eq!(bench.step(Event::Leave), [Effect::Suspend]);
    assert_eq!(bench.step(Event::Suspended(fenced(None))), [TellFenced(None), Effect::Stop]);
}

/// F7, case 3: the answer was lost, the entry is there: success, and it was written once.
#[test]
fn an_append_whose_answer_was_lost_is_found_by_reading_back() {
    let mut bench = Bench::open();
    let append = bench.add(5, Some("k"));
    assert_eq!(bench.step(Event::Appended(unknown())), [Read(EntryIndex(1), 1)]);
    assert_eq!(bench.step(Event::Page(Ok(stored_at(1, &append.entries)))), [done(2, "5")]);
    assert_eq!(bench.add(1, None).expected, EntryIndex(2));
}

/// F7: it is not there: the very same entries go out again, so that a late first attempt and the second exclude each other.
#[test]
fn an_append_that_is_not_there_is_repeated_unchanged() {
    let mut bench = Bench::open();
    let append = bench.add(5, None);
    bench.step(Event::Appended(unknown()));
    assert_eq!(bench.step(Event::Page(Ok(vec![]))), [Wait(BACKOFF_BASE)]);
    assert_eq!(bench.step(Event::Woke), [Effect::Append(append.clone())]);
    // The first attempt landed after all.
    let conflict = Error::IndexConflict { expected: EntryIndex(1), found: EntryIndex(2) };
    assert_eq!(bench.step(Event::Appended(Err(conflict))), [Read(EntryIndex(1), 1)]);
    assert_eq!(bench.step(Event::Page(Ok(stored_at(1, &append.entries)))), [done(2, "5")]);
    assert_eq!(bench.get(), 5);
}

/// F7: while nobody can say, nothing else is done; then the caller is told so and the oplog is read anew, without a write: a
/// disk may be full.
#[test]
fn an_outcome_that_cannot_be_read_for_long_is_unknown_and_the_agent_starts_over() {
    let mut bench = Bench::open();
    bench.add(5, None);
    bench.step(Event::Appended(unknown()));
    assert_eq!(bench.job(call("get", "", None)), []);
    for _ in 1..READ_BACK_ATTEMPTS {
        assert!(matches!(bench.step(Event::Page(unavailable())).as_slice(), [Wait(_)]));
        assert_eq!(bench.step(Event::Woke), [Read(EntryIndex(1), 1)]);
    }
    let effects = bench.step(Event::Page(unavailable()));
    assert_eq!((reason(&effects), &effects[1..]), ("unknown", &[Read(EntryIndex(1), 256)][..]));
    // It had landed: the agent knows.
    assert_eq!(bench.step(Event::Page(Ok(vec![old(1, 5, None)]))), [Replayed(1), done(3, "5")]);
}

/// F7: an answer that contradicts the call is as good as none.
#[test]
fn an_append_that_ends_at_another_index_than_it_should_is_read_back() {
    let mut bench = Bench::open();
    let append = bench.add(5, None);
    assert_eq!(bench.step(Event::Appended(Ok(EntryIndex(7)))), [Read(EntryIndex(1), 1)]);
    assert_eq!(bench.step(Event::Page(Ok(stored_at(1, &append.entries)))), [done(2, "5")]);
}

/// F7: what the store refuses for good was not written, unless an earlier attempt may have been.
#[test]
fn an_append_that_is_refused_for_good_is_a_refusal_unless_an_earlier_attempt_is_in_doubt() {
    let invalid = || Event::Appended(Err(Error::Invalid("its key is taken".into())));
    let mut bench = Bench::open();
    bench.add(5, None);
    let effects = bench.step(invalid());
    assert_eq!((effects.len(), reason(&effects)), (1, "INVOCATION_REJECTED"));
    assert_eq!(bench.get(), 0);

    let mut bench = Bench::open();
    bench.add(5, None);
    bench.step(Event::Appended(unknown()));
    bench.step(Event::Page(Ok(vec![])));
    bench.step(Event::Woke);
    let effects = bench.step(invalid());
    assert_eq!((reason(&effects), &effects[1..]), ("unknown", &[Read(EntryIndex(1), 256)][..]));
}

#[test]
fn an_agent_that_starts_over_reads_page_by_page_to_the_end() {
    let mut bench = Bench::open_with(AgentLimits { page: 2, ..AgentLimits::default() });
    bench.add(5, None);
    bench.step(Event::Appended(unknown()));
    for _ in 1..READ_BACK_ATTEMPTS {
        bench.step(Event::Page(unavailable()));
        bench.step(Event::Woke);
    }
    bench.step(Event::Page(unavailable()));
    assert_eq!(bench.step(Event::Page(Ok(vec![old(1, 5, None), old(2, 6, None)]))), [Read(EntryIndex(3), 2)]);
    assert_eq!(bench.step(Event::Page(Ok(vec![old(3, 7, None)]))), [Replayed(3)]);
    assert_eq!(bench.get(), 18);
}

/// F7: a store that says "unknown" to each write and reads well (a full disk): the caller hears what it said, readers go on.
#[test]
fn an_append_that_is_never_there_quotes_the_store_and_leaves_the_agent_readable() {
    let mut bench = Bench::open();
    let append = bench.add(5, Some("k"));
    let full = || Event::Appended(Err(Error::Unknown("gen-000001.db: commit: disk is full".into())));
    for _ in 1..APPEND_ATTEMPTS {
        assert_eq!(bench.step(full()), [Read(EntryIndex(1), 1)]);
        assert!(matches!(bench.step(Event::Page(Ok(vec![]))).as_slice(), [Wait(_)]));
        assert_eq!(bench.step(Event::Woke), [Effect::Append(append.clone())]);
    }
    bench.step(full());
    let effects = bench.step(Event::Page(Ok(vec![])));
    let Answer(2, Err(CallError::Unknown(why))) = &effects[0] else { panic!("{effects:?}") };
    assert!(why.contains("not there yet") && why.contains("commit: disk is full"), "{why}");
    assert_eq!(effects[1..], [Read(EntryIndex(1), 256)], "nothing is written in order to read on");
    assert_eq!(bench.step(Event::Page(Ok(vec![]))), [Replayed(0)]);
    assert_eq!(bench.get(), 0);
    // One of the attempts was written late after all: the repeated key finds it.
    let again = appended(&bench.job(call("add", "5", Some("k"))));
    assert_eq!(again.expected, EntryIndex(1));
    let conflict = Error::IndexConflict { expected: EntryIndex(1), found: EntryIndex(2) };
    bench.step(Event::Appended(Err(conflict)));
    let late = || Event::Page(Ok(stored_at(1, &append.entries)));
    assert_eq!(bench.step(late()), [Read(EntryIndex(1), 256)]);
    assert_eq!(bench.step(late()), [Replayed(1), seen(4, "5")]);
    assert_eq!(bench.get(), 5);
}

/// F7: refused for sure and never in doubt is a refusal; once in doubt it can only be unknown.
#[test]
fn an_unavailable_store_is_a_refusal_unless_an_earlier_attempt_is_in_doubt() {
    for (first, expected) in [(unavailable(), "STORE_UNAVAILABLE"), (unknown(), "unknown")] {
        let mut bench = Bench::open();
        let append = bench.add(5, None);
        let mut effects = bench.step(Event::Appended(first));
        for attempt in 1..=APPEND_ATTEMPTS {
            if effects == [Read(EntryIndex(1), 1)] {
                effects = bench.step(Event::Page(Ok(vec![])));
            }
            if attempt == APPEND_ATTEMPTS {
                break;
            }
            assert!(matches!(effects.as_slice(), [Wait(_)]), "{effects:?}");
            assert_eq!(bench.step(Event::Woke), [Effect::Append(append.clone())]);
            effects = bench.step(Event::Appended(unavailable()));
        }
        assert_eq!(reason(&effects), expected);
    }
}

#[test]
fn a_fenced_read_back_cannot_deny_what_may_have_been_written() {
    let mut bench = Bench::open();
    bench.add(5, None);
    bench.step(Event::Appended(unknown()));
    let effects = bench.step(Event::Page(fenced(Some(writer(8, 2)))));
    assert_eq!(reason(&effects), "unknown");
    assert_eq!(effects[1], TellFenced(Some(ShardEpoch::new(8).unwrap())));
}

/// A late write of an earlier incarnation took the place: it is taken in and the job decided anew, once.
#[test]
fn an_index_conflict_with_other_entries_replays_and_decides_anew_once() {
    let conflict =
        |at: u64| Event::Appended(Err(Error::IndexConflict { expected: EntryIndex(at), found: EntryIndex(at + 1) }));
    let mut bench = Bench::open();
    bench.add(5, Some("k"));
    assert_eq!(bench.step(conflict(1)), [Read(EntryIndex(1), 1)]);
    assert_eq!(bench.step(Event::Page(Ok(vec![old(1, 10, None)]))), [Read(EntryIndex(1), 256)]);
    let effects = bench.step(Event::Page(Ok(vec![old(1, 10, None)])));
    assert_eq!(effects[0], Replayed(1));
    let append = appended(&effects[1..]);
    assert_eq!(append.expected, EntryIndex(2));
    bench.step(conflict(2));
    let effects = bench.step(Event::Page(Ok(vec![old(2, 10, None)])));
    assert_eq!(reason(&effects), "STORE_UNAVAILABLE");
    assert_eq!(effects[1], Read(EntryIndex(2), 256));
    bench.step(Event::Page(Ok(vec![old(2, 10, None)])));
    assert_eq!(bench.get(), 20);
}

/// Its append hears that the store has one entry less than it acknowledged.
fn lost(known: u64) -> Event {
    Event::Appended(Err(Error::IndexConflict { expected: EntryIndex(known), found: EntryIndex(known - 1) }))
}

/// An agent with `sums` stored, whose next append is under way.
fn adding(sums: &[i64]) -> Bench {
    let mut bench = Bench::open();
    for n in sums {
        let append = bench.add(*n, Some(&format!("k{n}")));
        bench.step(ok(&append));
    }
    bench.add(100, Some("k"));
    bench
}

/// A failover to a replica that lagged: what was lost stays lost, and nothing that was known of it is kept.
#[test]
fn an_append_that_finds_entries_lost_reads_the_oplog_anew_and_is_decided_again_once() {
    let mut bench = adding(&[5, 7]);
    assert_eq!(bench.step(lost(3)), [Claim]);
    let said = EntriesLost { known: EntryIndex(3), found: EntryIndex(2) };
    assert_eq!(bench.step(claimed(2, None)), [said, Read(EntryIndex(1), 256)]);
    let effects = bench.step(Event::Page(Ok(vec![old(1, 5, Some("k5"))])));
    let append = appended(&effects[1..]);
    assert_eq!(append.expected, EntryIndex(2));
    assert_eq!(bench.step(ok(&append)), [done(4, "105")]);
    assert_eq!(bench.add(7, Some("k7")).expected, EntryIndex(3), "the lost one is not known any more");

    let mut bench = adding(&[5]);
    bench.step(lost(2));
    bench.step(claimed(1, None));
    // It cannot get lower: a store that says so again is not to be believed.
    let effects =
        bench.step(Event::Appended(Err(Error::IndexConflict { expected: EntryIndex(1), found: EntryIndex(0) })));
    assert_eq!((reason(&effects), effects.len()), ("STORE_UNAVAILABLE", 1));
    assert_eq!(bench.job(call("get", "", None)), [Claim]);
}

/// F7: an attempt in doubt may still arrive, at the index that it was meant for.
#[test]
fn an_append_in_doubt_that_finds_entries_lost_is_unknown() {
    let mut bench = adding(&[5]);
    assert_eq!(bench.step(Event::Appended(unknown())), [Read(EntryIndex(2), 1)]);
    bench.step(Event::Page(Ok(vec![])));
    bench.step(Event::Woke);
    let effects = bench.step(lost(2));
    assert_eq!((reason(&effects), effects.len()), ("unknown", 1));
    assert_eq!(bench.job(call("get", "", None)), [Claim]);
    let said = EntriesLost { known: EntryIndex(2), found: EntryIndex(1) };
    assert_eq!(bench.step(claimed(1, None)), [said, done(4, "0")]);
}

#[test]
fn an_append_that_finds_entries_lost_during_a_sweep_is_handed_off() {
    let mut bench = adding(&[5]);
    assert_eq!(bench.step(Event::Stop), []);
    let effects = bench.step(lost(2));
    assert_eq!((reason(&effects), &effects[1..]), ("HANDOFF_IN_PROGRESS", &[Effect::Stop][..]));
}

#[test]
fn a_late_write_of_the_same_key_is_recognised_when_it_took_the_place() {
    let mut bench = Bench::open();
    bench.add(5, Some("k"));
    bench.step(Event::Appended(Err(Error::IndexConflict { expected: EntryIndex(1), found: EntryIndex(2) })));
    bench.step(Event::Page(Ok(vec![old(1, 5, Some("k"))])));
    let effects = bench.step(Event::Page(Ok(vec![old(1, 5, Some("k"))])));
    assert_eq!(effects, [Replayed(1), seen(2, "\"old\"")]);
    assert_eq!(bench.get(), 5);
}

#[test]
fn an_event_that_its_own_type_cannot_apply_makes_the_agent_start_over() {
    let mut bench = Bench::open();
    let append = appended(&bench.job(call("poison", "", None)));
    assert_eq!(reason(&bench.step(ok(&append))), "unknown");
    assert_eq!(bench.job(Work::Open), [Claim]);
}
