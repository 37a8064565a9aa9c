//! What a store that fences, fails, hangs or forgets means to the host and its agents.

use super::*;

/// F6, cases 8, 30, 34: refused on an append by a newer owner; latched without another store call until a new epoch comes.
#[test]
fn a_fenced_append_stops_the_agent_tells_the_lease_holder_and_latches() {
    paused(async {
        let mut rig = Rig::new();
        rig.add("a", 1).await;
        rig.add("other", 1).await;
        let newer = Rig::with(Arc::new(rig.store.handle()), 2, HostLimits::default());
        newer.add("a", 10).await;
        let fenced = CallError::from(Refusal::EpochFenced { held: epoch(1), recorded: epoch(2) });
        assert_eq!(rig.invoke("a", "add", json!(1)).await.unwrap(), Err(fenced.clone()));
        settled().await;
        let before = rig.store.counts();
        for method in ["add", "get"] {
            assert_eq!(rig.invoke("a", method, json!(1)).await.unwrap(), Err(fenced.clone()));
        }
        assert_eq!(rig.store.counts(), before, "no hot error loop: storage is not asked again");
        assert_eq!(rig.told(), [(epoch(1), Some(epoch(2)))], "told once");
        assert_eq!(rig.add("other", 1).await, json!(2), "only that one agent");
        assert_eq!(newer.get("a").await, json!(11));
        rig.sweep(Duration::ZERO).await.unwrap();
        rig.regain(3).await;
        assert_eq!(rig.add("a", 1).await, json!(12));
    });
}

/// docs/deploy/database.md, "Redis": what was lost stays lost, and the agent goes on.
#[test]
fn an_agent_goes_on_after_a_failover_that_lost_its_newest_entry() {
    paused(async {
        let rig = Rig::new();
        rig.add("a", 1).await;
        let lagging = rig.store.replica();
        rig.add("a", 10).await;
        rig.store.fail_over(&lagging);
        assert_eq!(rig.add("a", 100).await, json!(101));
        assert_eq!((rig.get("a").await, rig.entries("a", writer(1, 1)).await), (json!(101), 2));
    });
}

/// F1: a record below the epoch held may be claimed by its holder, so it is no reason to latch.
#[test]
fn an_agent_whose_record_went_back_to_an_older_epoch_is_claimed_anew() {
    paused(async {
        let old = Rig::new();
        old.add("a", 1).await;
        let lagging = old.store.replica();
        let rig = Rig::with(Arc::new(old.store.handle()), 2, HostLimits::default());
        assert_eq!(rig.add("a", 10).await, json!(11));
        rig.store.fail_over(&lagging);
        assert_eq!(reason(&rig.invoke("a", "add", json!(100)).await.unwrap()), "EPOCH_FENCED");
        assert_eq!(rig.add("a", 100).await, json!(101));
        assert_eq!(rig.store.recorded(&agent("a")).await.unwrap(), Some(writer(2, 2)));
    });
}

/// Case 8: the first fenced answer on any path counts: claim, replay, look-up, suspension.
#[test]
fn being_fenced_on_claim_read_find_or_suspend_tells_the_lease_holder() {
    paused(async {
        for path in [Call::Claim, Call::Read, Call::Find, Call::Suspend] {
            let agent_limits = AgentLimits { recent_keys: 0, ..AgentLimits::default() };
            let rig = Rig::limited(HostLimits { agents: 1, agent: agent_limits, ..patient() });
            let gate = Gate::default();
            if path != Call::Claim && path != Call::Read {
                rig.keyed("a", "add", json!(1), Some("k")).await.unwrap().unwrap();
            }
            if path == Call::Read {
                let old = rig.store.handle();
                old.claim(&agent("a"), SHARD, writer(1, 1)).await.unwrap();
                let body = vec![0];
                let entry = leasehold_persistence::oplog::NewEntry {
                    kind: leasehold_persistence::oplog::EntryKind::Invocation,
                    key: None,
                    body,
                };
                let append = leasehold_persistence::oplog::Append {
                    agent: agent("a"),
                    writer: writer(1, 1),
                    expected: EntryIndex(1),
                    entries: vec![entry],
                };
                old.append(append).await.unwrap();
            }
            rig.store.script(path, Fault::HoldBefore(gate.clone()));
            let call = if path == Call::Suspend {
                rig.invoke("b", "add", json!(1))
            } else {
                rig.keyed("a", "add", json!(1), Some("l"))
            };
            gate.reached().await;
            rig.store.handle().claim(&agent("a"), SHARD, writer(9, 9)).await.unwrap();
            gate.release();
            let expected = if path == Call::Suspend { "ok" } else { "EPOCH_FENCED" };
            assert_eq!(reason(&call.await.unwrap()), expected, "{path:?}");
            settled().await;
            assert_eq!(rig.told(), [(epoch(1), Some(epoch(9)))], "{path:?}");
            assert_eq!(rig.store.recorded(&agent("a")).await.unwrap(), Some(writer(9, 9)), "the record stays");
        }
    });
}

/// Cases 4 and 36: an equal epoch of another executor is fenced and reported, whichever of the two comes second.
#[test]
fn two_executors_at_one_epoch_cannot_both_write() {
    paused(async {
        let first = Rig::new();
        first.add("a", 1).await;
        let second = Rig::with(Arc::new(first.store.handle()), 1, HostLimits::default());
        second.life.begin(life(2));
        assert_eq!(reason(&second.invoke("a", "add", json!(1)).await.unwrap()), "EPOCH_FENCED");
        settled().await;
        assert_eq!(second.told(), [(epoch(1), Some(epoch(1)))]);
        assert_eq!(first.add("a", 1).await, json!(2));
    });
}

/// F7, case 3: written once and answered as a success, whether the request or the answer was lost or came too late.
#[test]
fn an_append_of_unknown_outcome_is_read_back_and_stored_exactly_once() {
    paused(async {
        let day = Duration::from_secs(86_400);
        for fault in [Fault::LoseAnswer, Fault::LoseRequest, Fault::DelayAfter(day), Fault::DelayBefore(day)] {
            let rig = Rig::new();
            rig.add("a", 1).await;
            rig.store.script(Call::Append, fault.clone());
            let began = tokio::time::Instant::now();
            assert_eq!(rig.add("a", 1).await, json!(2), "{fault:?}");
            assert!(began.elapsed() < Duration::from_secs(10), "each store call has a deadline: {fault:?}");
            assert_eq!(rig.entries("a", writer(1, 1)).await, 2, "{fault:?}");
            assert_eq!(rig.add("a", 1).await, json!(3), "{fault:?}");
        }
    });
}

/// F7: while the outcome cannot be read the agent does nothing else; then it says so and reads the oplog anew.
#[test]
fn an_outcome_that_cannot_be_read_is_unknown_and_the_agent_restarts_from_the_oplog() {
    paused(async {
        let rig = Rig::new();
        rig.store.script(Call::Append, Fault::LoseAnswer);
        for _ in 0..super::super::super::agent_core::READ_BACK_ATTEMPTS {
            rig.store.script(Call::Read, Fault::Refuse);
        }
        let lost = rig.invoke("a", "add", json!(1));
        settled().await;
        let queued = rig.invoke("a", "get", Value::Null);
        assert_eq!(reason(&lost.await.unwrap()), "unknown");
        assert_eq!(value(queued.await.unwrap()), json!(1), "it had been stored");
    });
}

/// A disk that takes no writes: callers hear what the store says, an agent in memory can be read, and the failure shows in the
/// pulse, which a renewal carries, and in the metrics.
#[test]
fn a_store_that_takes_no_writes_is_shown_and_leaves_agents_in_memory_readable() {
    paused(async {
        let rig = Rig::new();
        rig.add("a", 1).await;
        for fault in [Fault::Refuse, Fault::LoseRequest] {
            for _ in 0..super::super::super::agent_core::APPEND_ATTEMPTS {
                rig.store.script(Call::Append, fault.clone());
            }
            let began = tokio::time::Instant::now();
            let Err(said) = rig.invoke("a", "add", json!(1)).await.unwrap() else { panic!("{fault:?}") };
            assert!(said.to_string().contains("by the test's script"), "what the store said: {said}");
            assert_eq!(rig.get("a").await, json!(1));
            assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
            assert!((150..1000).contains(&rig.condition().oplog_failing_ms), "{:?}", rig.condition());
            assert_eq!(rig.calls(Call::Claim), 1, "to read it nothing is written");
            assert_eq!(rig.add("a", 0).await, json!(1));
            assert_eq!(rig.condition().oplog_failing_ms, 0);
        }
        let failures =
            |call| rig.metrics.oplog_failures.get_or_create(&super::super::super::metrics::Call { call }).get();
        assert_eq!((failures("append"), failures("claim"), failures("read")), (6, 0, 0));
    });
}

/// The same for an agent that is not in memory: it has to be claimed first, and that is a write.
#[test]
fn a_call_of_an_agent_that_cannot_be_opened_hears_at_once_what_the_store_says() {
    paused(async {
        let rig = Rig::new();
        for _ in 0..super::super::super::agent_core::APPEND_ATTEMPTS {
            rig.store.script(Call::Claim, Fault::Refuse);
        }
        let began = tokio::time::Instant::now();
        let refused = rig.invoke("a", "get", Value::Null).await.unwrap();
        assert_eq!(reason(&refused), "STORE_UNAVAILABLE");
        assert!(refused.unwrap_err().to_string().contains("refused by the test's script"));
        assert!(began.elapsed() < Duration::from_secs(1), "long before a caller's time-out: {:?}", began.elapsed());
        assert!(rig.condition().oplog_failing_ms > 0);
        tokio::time::sleep(Duration::from_secs(31)).await;
        assert_eq!(rig.condition().oplog_failing_ms, 0, "nothing was tried since: nobody knows");
    });
}

/// A store that hangs fails too: each call has a deadline.
#[test]
fn a_store_that_hangs_is_shown_as_failing() {
    paused(async {
        let rig = Rig::new();
        rig.store.script(Call::Claim, Fault::HoldBefore(Gate::default()));
        let slow = rig.invoke("a", "get", Value::Null);
        tokio::time::sleep(HostLimits::default().store_timeout + Duration::from_millis(10)).await;
        assert!(rig.condition().oplog_failing_ms > 0);
        assert_eq!(value(slow.await.unwrap()), json!(0));
        assert_eq!(rig.condition().oplog_failing_ms, 0);
    });
}

#[test]
fn a_store_that_refuses_for_a_while_costs_a_retryable_refusal_and_nothing_else() {
    paused(async {
        let rig = Rig::new();
        rig.add("a", 1).await;
        rig.store.script(Call::Append, Fault::Refuse);
        assert_eq!(rig.add("a", 1).await, json!(2), "one refusal is ridden out");
        for _ in 0..super::super::super::agent_core::APPEND_ATTEMPTS {
            rig.store.script(Call::Append, Fault::Refuse);
        }
        assert_eq!(reason(&rig.invoke("a", "add", json!(1)).await.unwrap()), "STORE_UNAVAILABLE");
        assert_eq!(rig.add("a", 1).await, json!(3));
    });
}

/// Case 30, F2: deleted under a running agent it is fenced and told; what was deleted stays deleted.
#[test]
fn an_agent_deleted_under_a_running_one_is_fenced_and_starts_empty() {
    paused(async {
        let rig = Rig::new();
        rig.add("a", 5).await;
        rig.store.handle().delete(&agent("a"), writer(1, 1), EntryIndex(2)).await.unwrap();
        assert_eq!(reason(&rig.invoke("a", "add", json!(1)).await.unwrap()), "EPOCH_FENCED");
        settled().await;
        assert_eq!(rig.told(), [(epoch(1), None)]);
        assert_eq!(rig.add("a", 1).await, json!(1));
    });
}

/// Case 35: however many ask it meanwhile and are turned away.
#[test]
fn a_wedged_agent_with_a_full_queue_shows_in_the_pulse_for_as_long_as_it_hangs() {
    paused(async {
        let patient = patient();
        let rig = Rig::limited(HostLimits { agent: AgentLimits { queue: 1, ..patient.agent }, ..patient });
        rig.add("a", 1).await;
        rig.store.script(Call::Append, Fault::HoldBefore(Gate::default()));
        let _wedged = rig.invoke("a", "add", json!(1));
        let _waits = rig.keyed("a", "add", json!(1), Some("k"));
        tokio::time::sleep(Duration::from_secs(30)).await;
        let turned_away = rig.keyed("a", "add", json!(1), Some("l"));
        assert_eq!(reason(&turned_away.await.unwrap()), "OVERLOADED");
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(rig.condition().oldest_running_ms, 35_000);
    });
}

/// Case 35: the pulse, which a renewal carries, shows how long the oldest work hangs; a sweep still frees the shard.
#[test]
fn a_wedged_store_shows_in_the_pulse_and_the_shard_can_still_be_given_up() {
    paused(async {
        let rig = Rig::limited(patient());
        rig.add("a", 1).await;
        assert_eq!((rig.condition().running, rig.condition().oldest_running_ms), (0, 0));
        rig.store.script(Call::Append, Fault::HoldBefore(Gate::default()));
        rig.store.script(Call::Claim, Fault::HoldBefore(Gate::default()));
        let wedged = rig.invoke("a", "add", json!(1));
        settled().await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        let recovering = rig.invoke("b", "add", json!(1));
        tokio::time::sleep(Duration::from_secs(5)).await;
        let condition = rig.condition();
        assert_eq!((condition.agents, condition.running, condition.oldest_running_ms), (2, 2, 35_000));
        rig.sweep(Duration::from_secs(10)).await.unwrap();
        assert_eq!(reason(&wedged.await.unwrap()), "unknown");
        assert_eq!(reason(&recovering.await.unwrap()), "HANDOFF_IN_PROGRESS");
        settled().await;
        assert_eq!(rig.condition(), leasehold_model::message::Condition::default());
    });
}
