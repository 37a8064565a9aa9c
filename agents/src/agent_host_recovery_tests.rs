//! How the agents of gained shards are recovered.

use super::*;
use std::io::{Read, Seek};

/// An executor with so many agents in memory, "0000" and on, each at 1.
async fn running(agents: u32) -> Rig {
    let rig = Rig::new();
    for n in 0..agents {
        rig.add(&format!("{n:04}"), 1).await;
    }
    rig
}

#[test]
fn recovery_replays_no_more_than_snapshot_every_entries_and_one() {
    paused(async {
        let rig = Rig::new();
        for _ in 0..350 {
            rig.add("a", 1).await;
        }
        let next = Rig::with(Arc::new(rig.store.handle()), 2, HostLimits::default());
        next.recover().await;
        assert_eq!((next.metrics.replays.get(), next.condition().agents), (1, 1));
        assert!(next.metrics.replayed_entries.get() <= 101, "{}", next.metrics.replayed_entries.get());
        assert_eq!(next.calls(Call::Claim), 1);
        assert_eq!(next.get("a").await, json!(350));
        assert_eq!(next.calls(Call::Claim), 1, "recovered already");
    });
}

#[test]
fn an_agent_of_a_shard_that_is_not_held_is_not_recovered() {
    paused(async {
        let rig = Rig::new();
        let held = Admitted { shard: SHARD, epoch: epoch(1) };
        let opened = rig.host.send(Open { agent: agent("a"), held }).await.unwrap();
        assert!(matches!(opened, Err(CallError::Refused(Refusal::HandoffInProgress { .. }))), "{opened:?}");
        assert_eq!(rig.calls(Call::Claim), 0);
    });
}

#[test]
fn one_agent_that_cannot_be_recovered_does_not_hold_up_the_rest() {
    paused(async {
        let rig = running(40).await;
        let next = Rig::with(Arc::new(rig.store.handle()), 2, HostLimits::default());
        rig.store.handle().claim(&agent("0007"), SHARD, writer(9, 9)).await.unwrap();
        next.store.script(Call::Running, Fault::Refuse);
        next.recover().await;
        assert_eq!((next.metrics.replays.get(), next.metrics.recovery_failures.get()), (39, 1));
        assert_eq!(next.told(), [(epoch(2), Some(epoch(9)))]);
    });
}

#[test]
fn recovery_opens_a_bounded_number_of_agents_at_a_time() {
    paused(async {
        let rig = running(40).await;
        let next = Rig::with(Arc::new(rig.store.handle()), 2, HostLimits { recoveries: 4, ..patient() });
        let gate = Gate::default();
        for _ in 0..40 {
            next.store.script(Call::Claim, Fault::HoldBefore(gate.clone()));
        }
        let recovered = next.recovering();
        settled().await;
        assert_eq!((next.calls(Call::Claim), next.condition().running), (4, 4));
        let first = next.invoke("0039", "get", Value::Null);
        settled().await;
        assert_eq!(next.calls(Call::Claim), 5, "an invocation does not wait for its agent's turn");
        gate.release();
        assert_eq!(value(first.await.unwrap()), json!(1));
        recovered.await.unwrap();
        assert_eq!(next.metrics.replays.get(), 40);
    });
}

/// Shards come one by one when their last owner gives them up so.
#[test]
fn recoveries_share_the_places_for_agents_that_are_opened() {
    paused(async {
        let rig = running(10).await;
        let other = ShardId(1);
        for n in 0..10 {
            rig.store.claim(&agent(&format!("other-{n}")), other, writer(1, 1)).await.unwrap();
        }
        let next = Rig::with(Arc::new(rig.store.handle()), 2, HostLimits { recoveries: 4, ..patient() });
        let gate = Gate::default();
        for _ in 0..20 {
            next.store.script(Call::Claim, Fault::HoldBefore(gate.clone()));
        }
        let first = next.recovering();
        let second = next.host.send(Recover { shards: vec![(other, next.epoch)] });
        let second = tokio::task::spawn_local(async move { second.await.unwrap() });
        settled().await;
        assert_eq!(next.calls(Call::Claim), 4);
        gate.release();
        first.await.unwrap();
        second.await.unwrap();
        assert_eq!(next.calls(Call::Claim), 20);
    });
}

/// R21: recovery does not depend on the fence being open yet, and stops when the shard is swept.
#[test]
fn recovery_precedes_admission_and_ends_with_a_sweep() {
    paused(async {
        let rig = running(40).await;
        let next = Rig::with(Arc::new(rig.store.handle()), 2, HostLimits { recoveries: 4, ..patient() });
        next.keeper.close(SHARD);
        let gate = Gate::default();
        for _ in 0..4 {
            next.store.script(Call::Read, Fault::HoldBefore(gate.clone()));
        }
        let recovered = next.recovering();
        gate.reached().await;
        settled().await;
        assert_eq!(next.condition().agents, 4);
        next.sweep(Duration::from_secs(10)).await.unwrap();
        recovered.await.unwrap();
        assert_eq!((next.calls(Call::Claim), next.metrics.recovery_failures.get()), (4, 0));
        assert_eq!(next.condition().agents, 0);
    });
}

/// What was logged while `run` ran, a line each. Sure only where each test has a process of its own, as with nextest: elsewhere another
/// test may have settled that nobody listens.
pub(super) async fn logged(run: impl Future<Output = ()>) -> Vec<String> {
    let mut file = tempfile::tempfile().unwrap();
    let log =
        tracing_subscriber::fmt().with_ansi(false).without_time().with_writer(Arc::new(file.try_clone().unwrap()));
    let logging = tracing::subscriber::set_default(log.finish());
    run.await;
    drop(logging);
    let mut text = String::new();
    file.rewind().and_then(|()| file.read_to_string(&mut text)).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// How many of `lines` have each of `parts`.
fn count(lines: &[String], parts: &[&str]) -> usize {
    lines.iter().filter(|line| parts.iter().all(|part| line.contains(part))).count()
}

#[test]
fn a_recovery_says_how_far_it_is_what_it_left_and_how_it_ended() {
    paused(async {
        let rig = running(1030).await;
        let store = rig.store.handle();
        for n in 0..25 {
            store.claim(&agent(&format!("{n:04}")), SHARD, writer(9, 9)).await.unwrap();
        }
        for key in ["a", "b", "c"] {
            store.claim(&AgentId::new(format!("ledger/{key}")).unwrap(), SHARD, writer(1, 9)).await.unwrap();
        }
        let next = Rig::with(Arc::new(store), 2, HostLimits::default());
        let lines = logged(next.recover()).await;
        assert_eq!(count(&lines, &["not recovered now", "shard=0", "epoch=2", "agent=sum/00"]), 20, "the first ones");
        assert_eq!(count(&lines, &["recovering agents", "recovered=1000 "]), 1);
        assert_eq!(count(&lines, &["does not know the agent type", "kind=\"ledger\"", "agents=3"]), 1);
        assert_eq!(
            count(&lines, &["recovered the agents", "shards=1", "recovered=1005", "failed=25"]),
            1,
            "{lines:#?}"
        );
        let lost = Rig::with(Arc::new(rig.store.handle()), 1, HostLimits::default());
        assert_eq!(count(&logged(lost.recover()).await, &["recovered the agents", "recovered=0", "failed=1030"]), 1);
        let again = logged(Rig::new().recover()).await;
        assert_eq!(count(&again, &["recovered the agents"]), 0, "there was nothing to recover: {again:?}");
    });
}

#[test]
fn running_agents_are_listed_page_by_page_and_again_after_a_pause() {
    paused(async {
        let rig = running(300).await;
        let next = Rig::with(Arc::new(rig.store.handle()), 2, HostLimits::default());
        next.store.script(Call::Running, Fault::Refuse);
        next.store.script(Call::Running, Fault::Refuse);
        let began = tokio::time::Instant::now();
        next.recover().await;
        assert_eq!((next.calls(Call::Running), next.condition().agents), (4, 300), "two refused, two pages");
        assert_eq!(began.elapsed(), Duration::from_millis(200 + 400));
    });
}
