//! Calls that use quotas, in virtual time.

use super::*;
use crate::agent_type::resolve_uses;
use crate::agent_type::{Admission, Decider, Question, Undecided};
use crate::bridge::{Bridge, BridgeSettings};
use leasehold_actors::quotas::Reservation;
use leasehold_model::quota::{Definition, Limit, WhenExhausted};
use std::rc::Rc;
use std::sync::atomic::{AtomicI32, Ordering};
use tokio::time::{Instant, sleep};

/// Decides outside, and takes as many seconds as its payload says.
struct Worker;

impl AgentType for Worker {
    fn name(&self) -> &str {
        "worker"
    }
    fn start(&self, key: &str) -> Box<dyn AgentState> {
        lifecycle::Asker.start(key)
    }
    fn decider(&self) -> Option<Arc<dyn Decider>> {
        Some(Arc::new(Self))
    }
}

#[async_trait::async_trait]
impl Decider for Worker {
    async fn decide(&self, question: Question, admission: Admission) -> Result<Decision, Undecided> {
        let _slot = match question.method.as_str() {
            "guarded" => Some(admission.reserve("slot", 1).await?),
            _ => None,
        };
        sleep(Duration::from_secs(question.payload.as_u64().unwrap())).await;
        if question.method == "failing" {
            Err(Undecided::Away("503".to_owned()))
        } else {
            Ok(Decision::Answer(Value::Null))
        }
    }
}

fn unreachable_bridge() -> Bridge {
    let nobody = format!("http://127.0.0.1:{}", leasehold_harness::free_port());
    Bridge::new("down", &nobody, BridgeSettings::default()).unwrap()
}

/// Passes the first attempts to a bridge whose application is down, and answers the later ones itself.
#[derive(Clone)]
struct Outage {
    bridge: Arc<Bridge>,
    attempts_left: Arc<AtomicI32>,
}

impl Outage {
    fn new(bridge: Bridge, attempts: i32) -> Self {
        Self { bridge: Arc::new(bridge), attempts_left: Arc::new(attempts.into()) }
    }
}

impl AgentType for Outage {
    fn name(&self) -> &str {
        self.bridge.name()
    }
    fn start(&self, key: &str) -> Box<dyn AgentState> {
        self.bridge.start(key)
    }
    fn decider(&self) -> Option<Arc<dyn Decider>> {
        Some(Arc::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl Decider for Outage {
    async fn decide(&self, question: Question, admission: Admission) -> Result<Decision, Undecided> {
        if self.attempts_left.fetch_sub(1, Ordering::Relaxed) > 0 {
            Err(self.bridge.decider().unwrap().decide(question, admission).await.unwrap_err())
        } else {
            Ok(Decision::Answer(Value::Null))
        }
    }
}

/// An executor with `slot`, `other-slot` and `rate`, for which calls wait, and a `budget` of 10, which rejects.
struct Limited {
    rig: Rig,
    front: Rc<ExecutorFront>,
}

impl Limited {
    fn new(uses: &str) -> Self {
        Self::bridging(unreachable_bridge(), uses)
    }

    fn bridging(down: impl AgentType, uses: &str) -> Self {
        let uses: Vec<_> = uses.split_whitespace().map(|entry| entry.parse().unwrap()).collect();
        let types = AgentTypes::new([Arc::new(Sum) as Arc<dyn AgentType>, Arc::new(Worker), Arc::new(down)]);
        let (types, store) = (resolve_uses(&types.with_uses(&uses)).unwrap(), Arc::new(MemoryOplogStore::new()));
        let rig = Rig::hosting(types.clone(), (Arc::clone(&store) as _, None), store, 1, HostLimits::default());
        let slot = Limit::Concurrency { slots: 1, linger_ms: 0 };
        for (name, limit, when_exhausted) in [
            ("slot", slot, WhenExhausted::Wait),
            ("other-slot", slot, WhenExhausted::Wait),
            ("rate", Limit::Rate { rate: "100/s".parse().unwrap(), burst: 100 }, WhenExhausted::Wait),
            ("budget", Limit::Capacity { amount: 10, renews: None }, WhenExhausted::Reject),
        ] {
            rig.manager.define(name, Definition { limit, when_exhausted });
        }
        Self { front: Rc::new(ExecutorFront { types, ..front(&rig, Holder::default()) }), rig }
    }

    /// Starts `AGENT METHOD PAYLOAD [KEY]` with a deadline in seconds, and lets it get as far as it can.
    async fn start(&self, call: &str, seconds: u32) -> Running {
        let words: Vec<_> = call.split(' ').collect();
        let (call, front) =
            (invocation(words[0], words[1], words[2].as_bytes(), words.get(3).copied()), self.front.clone());
        let running = tokio::task::spawn_local(async move { front.invoke(call, SECOND * seconds).await });
        settled().await;
        running
    }

    async fn call(&self, call: &str) -> Answer {
        self.start(call, 2).await.await.unwrap()
    }

    fn take_slot(&self) -> Reservation {
        self.rig.manager.quotas().try_reserve("slot", 1).unwrap()
    }

    fn left(&self, quota: &str) -> usize {
        let quotas = self.rig.manager.quotas();
        (1..=10).filter(|amount| quotas.try_reserve(quota, *amount).map(Reservation::cancel).is_ok()).count()
    }
}

async fn end_of(running: Running) -> &'static str {
    reason(&running.await.unwrap())
}

/// Q11
#[test]
fn replays_and_repeats_reserve_nothing() {
    paused(async {
        let mut it = Limited::new("sum.add=budget:3");
        assert!(!it.call("sum/a add 5 key").await.unwrap().replayed);
        it.rig.sweep(Duration::ZERO).await.unwrap();
        it.rig.regain(2).await;
        assert!(it.call("sum/a add 5 key").await.unwrap().replayed);
        assert_eq!((value(it.call("sum/a get 0").await), it.left("budget")), (json!(5), 7));
    });
}

/// Q8
#[test]
fn a_misspelt_quota_or_outside_method_refuses_the_call_and_names_the_nearest() {
    paused(async {
        let it = Limited::new("sum.add=bugdet:1 worker.sned=slot:1 worker.shed=none");
        for (call, nearest) in [("sum/a add 1", "budget"), ("worker/a send 0", "sned")] {
            let error = it.call(call).await.unwrap_err();
            assert!(error.reason() == "INVALID_FIELD" && error.to_string().contains(nearest), "{error}");
        }
        it.call("worker/a shed 0").await.unwrap();
    });
}

#[test]
fn quotas_listed_in_opposite_orders_do_not_deadlock() {
    paused(async {
        let it = Limited::new("worker.a=slot:1 worker.a=other-slot:1 worker.b=other-slot:1 worker.b=slot:1");
        let slot = it.take_slot();
        let (first, second) = (it.start("worker/1 a 1", 9).await, it.start("worker/2 b 1", 9).await);
        drop(slot);
        assert_eq!([end_of(first).await, end_of(second).await], ["ok", "ok"]);
    });
}

#[test]
fn waiting_calls_are_refused_before_their_deadlines_and_return_their_other_quotas() {
    paused(async {
        let it = Limited::new("sum.add=slot:1 sum.add=budget:4");
        let _slot = it.take_slot();
        let (first, behind) = (it.start("sum/a add 1", 9).await, it.start("sum/a add 1", 1).await);
        assert_eq!((end_of(behind).await, first.is_finished()), ("QUOTA_EXHAUSTED", false));
        assert_eq!(end_of(first).await, "QUOTA_EXHAUSTED");
        sleep(SECOND).await;
        assert_eq!(it.left("budget"), 10);
    });
}

/// Q10
#[test]
fn a_repeated_attempt_keeps_its_place_in_line() {
    for method in ["listed", "guarded"] {
        paused(async {
            let it = Limited::new("worker.listed=slot:1");
            let (slot, call) = (it.take_slot(), format!("worker/1 {method} 1 key"));
            let (first, later) = (it.start(&call, 2).await, it.start("worker/2 listed 1", 9).await);
            assert_eq!(end_of(first).await, "QUOTA_EXHAUSTED");
            let again = it.start(&call, 9).await;
            drop(slot);
            assert_eq!((end_of(again).await, later.is_finished()), ("ok", false));
        });
    }
}

#[test]
fn a_free_method_passes_a_call_that_waits() {
    paused(async {
        let it = Limited::new("sum.add=slot:1");
        let (slot, began) = (it.take_slot(), Instant::now());
        let waiting = it.start("sum/a add 1", 9).await;
        assert_eq!(value(it.call("sum/a get 0").await), json!(0));
        assert!(began.elapsed() < SECOND);
        drop(slot);
        assert_eq!(end_of(waiting).await, "ok");
    });
}

#[test]
fn a_waiting_call_does_not_hold_up_a_hand_over() {
    paused(async {
        let it = Limited::new("sum.add=slot:1");
        let (_slot, began) = (it.take_slot(), Instant::now());
        let (listed, guarded) = (it.start("sum/a add 1", 60).await, it.start("worker/a guarded 1", 60).await);
        it.rig.sweep(30 * SECOND).await.unwrap();
        assert_eq!([end_of(listed).await, end_of(guarded).await], ["HANDOFF_IN_PROGRESS"; 2]);
        assert!(began.elapsed() < SECOND);
    });
}

/// Q3
#[test]
fn work_that_holds_a_slot_stops_at_once_when_the_lease_ends() {
    for method in ["listed", "guarded"] {
        paused(async {
            let (it, began) = (Limited::new("worker.listed=slot:1"), Instant::now());
            let working = it.start(&format!("worker/a {method} 30"), 60).await;
            assert_eq!(it.left("slot"), 0);
            it.rig.keeper.arm(Tick::ZERO);
            it.rig.manager.end_lease();
            assert_eq!((end_of(working).await, began.elapsed()), ("SHARDING_NOT_READY", Duration::ZERO));
        });
    }
}

/// Q13
#[test]
fn three_attempts_are_charged_however_many_repeats_bring_them() {
    paused(async {
        let it = Limited::new("worker.failing=budget:1");
        // Each attempt outlasts its caller, as with a router that times out and repeats the call.
        for _ in 0..3 {
            assert_eq!(reason(&it.call("worker/a failing 3 key").await), "unknown");
            sleep(SECOND * 30).await;
        }
        let repeat = it.call("worker/a failing 3 key").await;
        assert_eq!((reason(&repeat), it.left("budget")), ("APP_FAULT", 7));
        let said = repeat.unwrap_err().to_string();
        assert!(said.contains("charged 3 of quota budget for 3 attempts") && said.ends_with("503"), "{said}");
        assert_eq!((reason(&it.call("worker/a failing 0").await), it.left("budget")), ("APP_FAULT", 4), "another call");
        sleep(SECOND * 60).await;
        drop(it.call("worker/a failing 3 key").await);
        assert_eq!(it.left("budget"), 3, "the key can be used again after a minute");
    });
}

#[test]
fn a_call_that_runs_out_of_time_says_what_it_was_charged() {
    paused(async {
        let it = Limited::new("worker.failing=budget:4 worker.failing=slot:1");
        let call = it.start("worker/a failing 1", 3).await;
        // The second attempt waits for this until the deadline.
        let quotas = it.rig.manager.quotas();
        let _slot = quotas.reserve("slot", 1).await.unwrap();
        let ended = call.await.unwrap();
        assert_eq!(reason(&ended), "APP_UNAVAILABLE");
        let said = ended.unwrap_err().to_string();
        assert!(said.contains("charged 4 of quota budget for 1 attempt;") && said.contains("quota slot"), "{said}");
    });
}

#[test]
fn answered_calls_and_other_kinds_of_quota_do_not_count_as_charged_attempts() {
    paused(async {
        let it = Limited::new("worker.read=budget:1 worker.failing=rate:1 worker.failing=slot:1");
        for _ in 0..4 {
            it.call("worker/a read 0 key").await.unwrap();
        }
        assert_eq!(reason(&it.call("worker/a failing 0").await), "APP_UNAVAILABLE");
    });
}

#[tokio::test]
async fn an_attempt_that_times_out_while_connecting_costs_nothing() {
    let test = async {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = BridgeSettings { timeout: SECOND / 10, calls: 1, ..BridgeSettings::default() };
        let down = Bridge::new("down", &format!("https://{}", silent.local_addr().unwrap()), settings).unwrap();
        let it = Limited::bridging(Outage::new(down, 6), "down.send=budget:1");
        let first = it.start("down/a send 0", 60).await;
        // This one waits for the first, so its time is up in mid-handshake.
        sleep(SECOND / 20).await;
        let second = it.start("down/b send 0", 60).await;
        first.await.unwrap().unwrap();
        second.await.unwrap().unwrap();
        assert_eq!(it.left("budget"), 8, "only the two answered attempts are charged");
    };
    tokio::task::LocalSet::new().run_until(test).await;
}

/// In real time, because paused time would run out while the socket connects.
#[tokio::test]
async fn an_application_that_cannot_be_reached_costs_nothing() {
    let test = async {
        let it = Limited::bridging(Outage::new(unreachable_bridge(), 2), "down.send=budget:1");
        it.start("down/a send 0", 60).await.await.unwrap().unwrap();
        assert_eq!(it.left("budget"), 9, "only the answered attempt is charged");
    };
    tokio::task::LocalSet::new().run_until(test).await;
}
