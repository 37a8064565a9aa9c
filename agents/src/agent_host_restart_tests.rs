//! What a panic in an agent means to its callers, to other agents and to the host.

use super::*;
use leasehold_actors::supervision::Kind;
use tokio::time::{Instant, sleep};

/// The key on which the type `Sum` panics in `start`.
pub(super) const PANICS_AT_START: &str = "panics-at-start";

impl Rig {
    /// Calls a method of `key` that panics, and returns how the call ended.
    async fn panic_in(&self, key: &str) -> &'static str {
        let answer = self.invoke(key, "panic", Value::Null).await.unwrap();
        settled().await;
        reason(&answer)
    }

    /// How long the host refuses to start `key`, whose next call panics.
    async fn pause_of(&self, key: &str) -> Duration {
        let began = Instant::now();
        while self.panic_in(key).await == "APP_FAULT" {
            assert!(began.elapsed() < Duration::from_secs(60), "the pause never ends");
            sleep(Duration::from_millis(50)).await;
        }
        began.elapsed()
    }
}

#[test]
fn h1_a_failed_agent_is_started_again_from_its_oplog_and_no_other_notices() {
    paused(async {
        let rig = Rig::new();
        rig.add("a", 7).await;
        rig.add("other", 1).await;

        assert_eq!(rig.panic_in("a").await, "unknown");
        assert_eq!(rig.condition().agents, 1);
        assert_eq!(rig.condition().running, 0);

        assert_eq!(rig.get("a").await, json!(7));
        assert_eq!(rig.get("other").await, json!(1));
        assert_eq!(rig.calls(Call::Claim), 3, "only the failed agent was opened again");
        assert_eq!(rig.metrics.agent_panics.get(), 1);
        assert_eq!(rig.metrics.restarts.of(Kind::Agent).get(), 1);
    });
}

#[test]
fn case_116_calls_and_a_stop_that_wait_in_the_mailbox_behind_a_panic_are_answered_at_once() {
    paused(async {
        let rig = Rig::new();
        rig.add("a", 7).await;
        let began = Instant::now();

        // The host passes all three on before the agent runs again.
        let admitted = Admitted { shard: SHARD, epoch: rig.epoch };
        let call = |method: &str| {
            let invocation =
                Invocation { agent: agent("a"), method: method.into(), payload: b"1".into(), idempotency_key: None };
            rig.host.send(Invoke { invocation, admitted, until: Tick::NEVER, place: place() })
        };
        let failing = call("panic");
        let behind = call("add");
        let cleared = rig.holder.clone().start().recipient();
        let grace = Duration::from_secs(10);
        let swept = rig.host.send(Sweep { id: WorkId(1), shards: vec![(SHARD, rig.epoch)], grace, cleared });

        assert_eq!(reason(&failing.await.unwrap()), "unknown");
        assert_eq!(reason(&behind.await.unwrap()), "APP_UNAVAILABLE");
        swept.await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(rig.entries("a", writer(1, 1)).await, 1, "the refused call stored nothing");
    });
}

#[test]
fn case_116_calls_in_the_queue_of_an_agent_that_panics_are_refused_at_once() {
    paused(async {
        let rig = Rig::limited(patient());
        rig.add("a", 1).await;
        let gate = Gate::default();
        rig.store.script(Call::Append, Fault::HoldBefore(gate.clone()));
        let failing = rig.invoke("a", "panic_later", Value::Null);
        gate.reached().await;
        let queued = rig.invoke("a", "add", json!(1));
        settled().await;

        let began = Instant::now();
        gate.release();

        assert_eq!(reason(&failing.await.unwrap()), "unknown");
        assert_eq!(reason(&queued.await.unwrap()), "APP_UNAVAILABLE");
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(rig.entries("a", writer(1, 1)).await, 2, "the refused call stored nothing");
    });
}

#[test]
fn case_117_an_agent_that_panics_as_it_is_built_fails_alone_and_is_paused() {
    paused(async {
        let rig = Rig::new();

        for expected in ["APP_UNAVAILABLE", "APP_UNAVAILABLE", "APP_FAULT"] {
            let answer = rig.invoke(PANICS_AT_START, "get", Value::Null).await.unwrap();
            assert_eq!(reason(&answer), expected);
        }

        assert_eq!(rig.metrics.agent_panics.get(), 2);
        assert_eq!(rig.add("other", 1).await, json!(1));
    });
}

#[test]
fn case_118_a_hundred_agents_that_fail_once_each_get_no_pause() {
    paused(async {
        let rig = Rig::new();
        let keys: Vec<String> = (0..100).map(|number| format!("agent-{number}")).collect();
        let began = Instant::now();

        for key in &keys {
            assert_eq!(rig.panic_in(key).await, "unknown");
        }
        for key in &keys {
            assert_eq!(rig.add(key, 1).await, json!(1));
        }

        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(rig.metrics.agent_panics.get(), 100);
    });
}

#[test]
fn h3_the_pause_of_an_agent_doubles_up_to_five_seconds_and_a_success_resets_it() {
    paused(async {
        let rig = Rig::new();
        rig.panic_in("a").await;

        let mut pauses_ms = Vec::new();
        for _ in 0..9 {
            pauses_ms.push(rig.pause_of("a").await.as_millis());
        }
        assert_eq!(pauses_ms, [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);

        sleep(Duration::from_secs(5)).await;
        rig.add("a", 1).await;
        rig.panic_in("a").await;
        assert_eq!(rig.pause_of("a").await, Duration::ZERO);
    });
}

#[test]
fn h3_during_its_pause_an_agents_callers_are_refused_at_once_with_the_cause() {
    paused(async {
        let rig = Rig::new();
        rig.panic_in("a").await;
        rig.panic_in("a").await;
        let began = Instant::now();

        let answer = rig.invoke("a", "get", Value::Null).await.unwrap();

        assert_eq!(reason(&answer), "APP_FAULT");
        assert!(answer.unwrap_err().to_string().contains("an agent type's bug"));
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(rig.add("other", 1).await, json!(1));
    });
}

#[test]
fn h3_a_recovery_that_opens_a_failing_agent_does_not_reset_its_pause() {
    paused(async {
        let rig = Rig::new();
        rig.add("a", 1).await;
        rig.panic_in("a").await;

        rig.recover().await;
        assert_eq!(rig.condition().agents, 1);
        rig.panic_in("a").await;

        assert_eq!(rig.pause_of("a").await, Duration::from_millis(100));
    });
}

#[test]
fn an_agent_that_panics_in_every_replay_fails_alone_and_can_be_deleted_during_its_pause() {
    paused(async {
        let rig = Rig::new();
        assert_eq!(reason(&rig.invoke("a", "panic_later", Value::Null).await.unwrap()), "unknown");
        assert_eq!(reason(&rig.invoke("a", "get", Value::Null).await.unwrap()), "APP_UNAVAILABLE");
        assert_eq!(reason(&rig.invoke("a", "get", Value::Null).await.unwrap()), "APP_FAULT");
        assert_eq!(rig.add("other", 1).await, json!(1));

        rig.delete("a").await.unwrap();

        assert_eq!(rig.add("a", 5).await, json!(5));
    });
}

#[test]
fn h4_restarts_of_agents_are_logged_with_key_and_cause_at_a_bounded_rate() {
    paused(async {
        let rig = Rig::new();

        let lines = recovery::logged(async {
            for key in ["a", "b", "c"] {
                rig.panic_in(key).await;
            }
            sleep(Duration::from_secs(10)).await;
            rig.panic_in("d").await;
        })
        .await;

        let restarts: Vec<_> = lines.iter().filter(|line| line.contains("an actor failed and is restarted")).collect();
        assert_eq!(restarts.len(), 2, "{lines:?}");
        assert!(restarts[0].contains(r#"actor="agent" key=sum/a cause="an agent type's bug""#), "{lines:?}");
        assert!(restarts[1].contains("suppressed=2"), "{lines:?}");
    });
}
