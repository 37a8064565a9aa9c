//! An idempotency key that is used again.

use super::*;

/// `ask` calls an agent that has run `add 5` under the key `k`.
fn assert_only_the_same_call_is_replayed(mut ask: impl FnMut(Work) -> Vec<Effect>) {
    for (method, payload, difference) in
        [("add", "6", " with another payload"), ("get", "5", ", not \"get\""), ("absent", "", ", not \"absent\"")]
    {
        let effects = ask(call(method, payload, Some("k")));
        let [Answer(_, Err(CallError::Refused(Refusal::InvocationRejected { why })))] = &effects[..] else {
            panic!("{method} {payload}: {effects:?}")
        };
        assert!(why.contains(&format!("key \"k\" was used for method \"add\"{difference}")), "{why}");
    }
    let effects = ask(call("add", " 5.0", Some("k")));
    assert!(matches!(&effects[..], [Answer(_, Ok(reply))] if reply.replayed && reply.payload == b"5"), "{effects:?}");
}

fn recovered(next: u64, snapshot: Option<u64>, entries: Vec<Entry>) -> Bench {
    let mut bench = Bench::new();
    bench.job(Work::Open);
    bench.step(claimed(next, snapshot));
    bench.step(Event::Page(Ok(entries)));
    bench
}

#[test]
fn a_reused_key_is_refused_from_memory_with_a_full_queue_after_recovery_and_behind_a_snapshot() {
    let mut bench = Bench::open_with(AgentLimits { queue: 1, ..AgentLimits::default() });
    let append = bench.add(5, Some("k"));
    bench.step(ok(&append));
    assert_only_the_same_call_is_replayed(|work| bench.job(work));

    bench.add(1, None);
    assert_eq!(bench.job(call("get", "", None)), []);
    assert_only_the_same_call_is_replayed(|work| bench.job(work));

    let entries = stored_at(1, &append.entries);
    let mut bench = recovered(2, None, entries.clone());
    assert_only_the_same_call_is_replayed(|work| bench.job(work));

    let mut bench = recovered(3, Some(2), vec![old_snapshot(2, "5")]);
    assert_only_the_same_call_is_replayed(|work| {
        assert_eq!(bench.job(work), [Find("k".into())]);
        bench.step(Event::Found(Ok(entries.first().cloned())))
    });
}

#[test]
fn an_entry_without_a_payload_hash_is_replayed_for_any_call() {
    let mut bench = recovered(2, None, vec![old(1, 5, Some("k"))]);
    assert_eq!(bench.job(call("add", "6", Some("k"))), [seen(2, "\"old\"")]);
    assert_eq!(bench.job(call("get", "", Some("k"))), [seen(3, "\"old\"")]);
}
