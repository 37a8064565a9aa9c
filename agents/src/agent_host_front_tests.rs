//! The executor as its callers see it, with the host behind it.

use super::*;

#[test]
fn the_front_refuses_what_may_not_be_admitted_and_says_why() {
    paused(async {
        let rig = Rig::new();
        let front = front(&rig, Holder::default());
        let long = "k".repeat(129);
        // JSON all the same: only its length is wrong.
        let mut too_long = vec![b' '; super::super::super::front::MAX_PAYLOAD];
        too_long.push(b'1');
        for (call, expected) in [
            (invocation("sum/a", "add", b"1", None), "ok"),
            (invocation("sum/a", "", b"1", None), "INVALID_FIELD"),
            (invocation("sum/a", "a b", b"1", None), "INVALID_FIELD"),
            (invocation("sum/a", "add", b"{", None), "INVALID_FIELD"),
            (invocation("sum/a", "add", b"1", Some("")), "INVALID_FIELD"),
            (invocation("sum/a", "add", b"1", Some(&long)), "INVALID_FIELD"),
            (invocation("sum/a", "add", &too_long, None), "INVALID_FIELD"),
            (invocation("none/a", "add", b"1", None), "UNKNOWN_METHOD"),
            (invocation("sum/a", "none", b"1", None), "UNKNOWN_METHOD"),
        ] {
            assert_eq!(reason(&front.invoke(call.clone(), SECOND).await), expected, "{call:?}");
        }
        let add = || front.invoke(invocation("sum/a", "add", b"1", None), SECOND);
        rig.keeper.know(Revision(6));
        rig.keeper.close(SHARD);
        let moved = Refusal::WrongOwner { shard: SHARD, owner: None, revision: Revision(6) };
        assert_eq!(add().await, Err(CallError::Refused(moved)), "it says how fresh its knowledge is");
        rig.keeper.close_all();
        assert_eq!(reason(&add().await), "SHARDING_NOT_READY");
        front.draining.begin();
        assert_eq!(reason(&add().await), "DRAINING");
    });
}

#[test]
fn an_executor_that_never_heard_a_shard_count_is_not_ready() {
    paused(async {
        let rig = Rig::new();
        let front = ExecutorFront { fence: FenceKeeper::new().fence(), ..front(&rig, Holder::default()) };
        let answer = front.invoke(invocation("sum/a", "add", b"1", None), SECOND).await;
        assert_eq!(reason(&answer), "SHARDING_NOT_READY");
    });
}

/// Case 40: a call that outlives its caller's patience is unknown, and one that had not begun by then never begins.
#[test]
fn the_front_waits_no_longer_than_the_caller_and_what_had_not_begun_never_begins() {
    paused(async {
        let rig = Rig::limited(patient());
        let front = front(&rig, Holder::default());
        let gate = Gate::default();
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let began = tokio::time::Instant::now();
        let add = || front.invoke(invocation("sum/a", "add", b"1", None), SECOND);
        let (running, queued) = futures::join!(add(), add());
        assert_eq!((reason(&running), reason(&queued), began.elapsed()), ("unknown", "unknown", SECOND));
        gate.release();
        assert_eq!(rig.get("a").await, json!(1));
    });
}

#[test]
fn a_stopping_executor_keeps_an_answer_that_comes_between_two_attempts_for_that_call_alone() {
    paused(async {
        let rig = Rig::limited(patient());
        let (front, gate) = (front(&rig, Holder::default()), Gate::default());
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let add = |amount, key| front.invoke(invocation("sum/a", "add", amount, Some(key)), SECOND);
        assert_eq!(reason(&add(b"1", "k").await), "unknown");
        front.draining.begin();
        gate.release();
        let may_leave = || tokio::time::timeout(SECOND / 4, front.draining.answers_collected());
        assert!(may_leave().await.is_err());
        for (amount, key, expected) in [(b"2", "k", "DRAINING"), (b"1", "other", "DRAINING"), (b"1", "k", "ok")] {
            assert_eq!(reason(&add(amount, key).await), expected);
        }
        assert!(may_leave().await.is_ok());
        tokio::time::sleep(SECOND).await;
        assert_eq!(reason(&add(b"1", "k").await), "DRAINING", "the answer is not kept for long");
    });
}

/// actix itself would keep every call, with its payload, also for callers that have gone.
#[test]
fn a_host_that_takes_nothing_up_keeps_1024_calls_and_the_others_are_refused() {
    paused(async {
        let rig = Rig::new();
        let busy = Context::<AgentHostEcho>::new();
        let front = ExecutorFront { host: busy.address().recipient(), ..front(&rig, Holder::default()) };
        let add = || front.invoke(invocation("sum/a", "add", b"1", None), Duration::from_millis(1));
        for _ in 0..1024 {
            assert_eq!(reason(&add().await), "unknown");
        }
        let full = Refusal::Overloaded { resource: "queue of the AgentHost".into(), used: 1024, limit: 1024 };
        assert_eq!(add().await, Err(full.clone().into()));
        assert_eq!(front.delete(agent("a"), SECOND).await, Err(full.clone().into()), "they share it");
        let all = ShardsQuery { shards: vec![SHARD], after: None, limit: 1 };
        assert_eq!(front.list_agents(all).await, Err(full.into()), "with lists, too");
        busy.run(AgentHostEcho);
        settled().await;
        assert_eq!(reason(&add().await), "ok");
    });
}

#[test]
fn a_call_that_the_host_has_taken_up_keeps_no_place_in_its_queue() {
    paused(async {
        let rig = Rig::limited(patient());
        let front = ExecutorFront { queue: HostQueue::new(1), ..front(&rig, Holder::default()) };
        let get = || front.invoke(invocation("sum/b", "get", b"", None), SECOND);
        let got_during = |held: Call| {
            let gate = Gate::default();
            rig.store.script(held, Fault::HoldBefore(gate.clone()));
            async move {
                gate.reached().await;
                let answer = get().await;
                gate.release();
                answer
            }
        };
        let add = front.invoke(invocation("sum/a", "add", b"1", None), SECOND);
        let (added, got) = futures::join!(add, got_during(Call::Append));
        assert_eq!((reason(&added), reason(&got)), ("ok", "ok"));
        let (deleted, got) = futures::join!(front.delete(agent("a"), SECOND), got_during(Call::Delete));
        assert_eq!((deleted.is_ok(), reason(&got)), (true, "ok"));
    });
}

#[test]
fn the_front_passes_pushes_and_questions_on_and_does_not_wait_for_ever() {
    paused(async {
        let rig = Rig::new();
        let push = || Push {
            executor: life(1),
            key_hash: leasehold_model::LeaseKeyHash([0; 32]),
            set: leasehold_model::ShardSet {
                manager: leasehold_model::ManagerId::from_u128(1),
                revision: Revision(1),
                shard_count: ShardCount::new(1).unwrap(),
                shards: leasehold_model::set::Holdings::default(),
            },
        };
        let answering = front(&rig, Holder::default());
        assert_eq!(answering.assign(push(), false).await, Ok(PushAnswer { applied: true, claim: None }));
        assert_eq!(answering.inspect().await.unwrap().applied, Revision(4));
        let silent = front(&rig, Holder { mute: true, ..Holder::default() });
        assert!(matches!(silent.assign(push(), false).await, Err(CallError::Unknown(_))));
    });
}

#[test]
fn agents_are_found_by_the_published_hash() {
    paused(async {
        let rig = Rig::new();
        let keeper = FenceKeeper::new();
        let count = ShardCount::new(64).unwrap();
        assert!(keeper.size(count));
        keeper.arm(Tick::NEVER);
        let shard = shard_of(&agent("a"), count);
        keeper.open(shard, epoch(1));
        let host = AgentHostEcho.start();
        let front = ExecutorFront { fence: keeper.fence(), host: host.recipient(), ..front(&rig, Holder::default()) };
        let answer = front.invoke(invocation("sum/a", "add", b"1", None), SECOND).await.unwrap();
        assert_eq!((answer.shard, answer.epoch), (shard, epoch(1)));
    });
}

/// Answers with the admission that it was given.
struct AgentHostEcho;

impl Actor for AgentHostEcho {
    type Context = Context<Self>;
}

impl Handler<Invoke> for AgentHostEcho {
    type Result = Result<InvocationAnswer, CallError>;
    fn handle(&mut self, invoke: Invoke, _: &mut Self::Context) -> Self::Result {
        let Admitted { shard, epoch } = invoke.admitted;
        let executor = ExecutorName::new("echo").unwrap();
        Ok(InvocationAnswer { payload: vec![], shard, epoch, executor, replayed: false })
    }
}

#[test]
fn an_invocation_counts_as_running_until_it_is_answered_and_towards_the_busiest() {
    paused(async {
        let (rig, gate) = (Rig::limited(patient()), Gate::default());
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let running = rig.invoke("a", "add", json!(1));
        gate.reached().await;
        assert_eq!(rig.metrics.running.get(), 1);
        gate.release();
        running.await.unwrap().unwrap();
        assert_eq!(rig.metrics.running.get(), 0);
        assert!(format!("{:?}", rig.metrics.busiest).contains("ShardId"));
    });
}
