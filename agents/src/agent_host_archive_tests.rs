//! What an executor archives, beside its agents' work.

use super::super::super::agent_event::ArchivePolicy;
use super::super::super::archiver::Archiver;
use super::*;
use leasehold_persistence::oplog::layers::blobs::{BlobCall, MemoryBlobs};
use leasehold_persistence::oplog::layers::{ChunkStore, Layered};

const AGE: Duration = Duration::from_secs(1000);

/// Waits for what another thread or a timer brings about.
async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    for _ in 0..10_000 {
        if condition().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{what}: not within 100 s");
}

/// Eight entries stay.
fn archiving() -> HostLimits {
    let archive = Some(ArchivePolicy { after_entries: 8, after_age: AGE });
    let agent = AgentLimits { archive, recent_keys: 0, ..AgentLimits::default() };
    HostLimits { agent, ..patient() }
}

/// The executor `n` on `store`, which archives into the list, or into `blobs`.
fn executor(store: Arc<MemoryOplogStore>, n: u64, blobs: Option<&Arc<MemoryBlobs>>) -> Rig {
    executor_with(store, n, blobs, archiving())
}

fn executor_with(store: Arc<MemoryOplogStore>, n: u64, blobs: Option<&Arc<MemoryBlobs>>, limits: HostLimits) -> Rig {
    let chunks = Arc::clone(&store) as Arc<dyn ChunkStore>;
    let layered = Arc::new(match blobs {
        Some(blobs) => Layered::in_blobs(chunks, Arc::clone(blobs) as _),
        None => Layered::in_list(chunks),
    });
    Rig::over((Arc::clone(&layered) as _, Some(Archiver::new(layered))), store, n, limits)
}

/// The same, with ephemeral agents.
fn ephemeral(store: Arc<MemoryOplogStore>, n: u64, blobs: &Arc<MemoryBlobs>) -> Rig {
    let types = AgentTypes::new([Arc::new(Sum) as Arc<dyn AgentType>]).with_ephemeral(&["sum".to_owned()]).unwrap();
    let layered = Arc::new(Layered::in_blobs(Arc::clone(&store) as _, Arc::clone(blobs) as _));
    let seen = (Arc::clone(&layered) as _, Some(Archiver::new(layered)));
    Rig::hosting(types, seen, store, n, archiving())
}

fn first() -> Rig {
    executor(Arc::new(MemoryOplogStore::new()), 1, None)
}

impl Rig {
    /// Where the layers of `a` meet, as `n` sees them.
    async fn primary_from(&self, n: u64) -> u64 {
        let page = self.store.handle().page(&agent("a"), writer(n, u128::from(n)), EntryIndex(1), 1).await;
        page.unwrap().primary_from.0
    }

    /// Waits until entries before `index` are archived, and no more.
    async fn archived_before(&self, index: u64) {
        let what = format!("the layers meet at {index}");
        until(&what, async || self.primary_from(self.epoch.get()).await == index).await;
    }
}

#[test]
fn entries_beyond_those_that_stay_are_archived_while_calls_go_on() {
    paused(async {
        let rig = first();
        let gate = Gate::default();
        rig.store.script(Call::MoveOut, Fault::HoldBefore(gate.clone()));
        for n in 1..=30 {
            assert_eq!(rig.add("a", 1).await, json!(n), "whether a move stands still or not");
        }
        gate.reached().await;
        assert_eq!(rig.primary_from(1).await, 1);
        gate.release();
        rig.archived_before(23).await;
        assert_eq!((rig.calls(Call::MoveOut), rig.metrics.archived_entries.get()), (2, 22), "one at a time");
        assert!(rig.metrics.archived_bytes.get() > 100);
        assert_eq!(rig.add("a", 1).await, json!(31));
        assert_eq!(rig.told(), []);
    });
}

#[test]
fn the_next_owner_replays_both_layers_and_knows_the_keys_of_both() {
    paused(async {
        let rig = first();
        for n in 1..=20 {
            value(rig.keyed("a", "add", json!(n), Some(&format!("key {n}"))).await.unwrap());
        }
        until("all are archived but those that stay, and one", async || rig.primary_from(1).await >= 12).await;
        let next = executor(Arc::new(rig.store.handle()), 2, None);
        next.recover().await;
        assert_eq!(next.get("a").await, json!(210));
        for n in [1, 11, 13, 20] {
            let again = next.keyed("a", "add", json!(n), Some(&format!("key {n}"))).await.unwrap().unwrap();
            assert!(again.replayed, "key {n}");
        }
        assert_eq!(next.get("a").await, json!(210), "nothing was run twice");
    });
}

#[test]
fn old_entries_are_archived_however_few_there_are() {
    paused(async {
        let rig = first();
        rig.add("a", 1).await;
        tokio::time::sleep(AGE / 2).await;
        rig.add("a", 1).await;
        tokio::time::sleep(AGE / 2 + Duration::from_secs(1)).await;
        rig.archived_before(2).await;
        tokio::time::sleep(AGE + Duration::from_secs(1)).await;
        rig.archived_before(3).await;
        assert_eq!(rig.add("a", 1).await, json!(3));
    });
}

/// An executor that suspends agents after a minute, and the agent `a` with three entries, suspended.
async fn suspended(store: Arc<MemoryOplogStore>, n: u64, blobs: Option<&Arc<MemoryBlobs>>) -> Rig {
    let limits = HostLimits { idle_after: Some(Duration::from_secs(60)), ..archiving() };
    let rig = executor_with(store, n, blobs, limits);
    for n in 1..=3 {
        assert_eq!(rig.add("a", 1).await, json!(n));
    }
    until("it is suspended", async || rig.calls(Call::Suspend) == 1).await;
    settled().await;
    rig
}

#[test]
fn entries_of_an_agent_that_was_suspended_are_archived_once_they_are_old_and_it_stays_suspended() {
    paused(async {
        let rig = suspended(Arc::new(MemoryOplogStore::new()), 1, None).await;
        tokio::time::sleep(AGE / 2).await;
        assert_eq!(rig.primary_from(1).await, 1, "they are not old yet");
        tokio::time::sleep(AGE / 2).await;
        rig.archived_before(4).await;
        assert_eq!((rig.calls(Call::Claim), rig.metrics.archived_entries.get()), (1, 3), "nobody woke it");
        assert_eq!(rig.store.agents(SHARD, None, 9).await.unwrap(), [(agent("a"), false)]);
        assert_eq!(rig.add("a", 1).await, json!(4));
    });
}

#[test]
fn entries_of_agents_that_a_gained_shard_came_with_are_archived_though_nobody_calls_them() {
    paused(async {
        let first = suspended(Arc::new(MemoryOplogStore::new()), 1, None).await;
        let next = executor(Arc::new(first.store.handle()), 2, None);
        first.sweep(Duration::ZERO).await.unwrap();
        next.recover().await;
        tokio::time::sleep(AGE / 2).await;
        assert_eq!(next.primary_from(1).await, 1, "it has known them for half the time");
        tokio::time::sleep(AGE / 2).await;
        until("they are archived", async || next.primary_from(1).await == 4).await;
        assert_eq!((next.calls(Call::Claim), first.metrics.archived_entries.get()), (0, 0));
        assert_eq!(next.get("a").await, json!(3));
    });
}

/// Storage that is away delays moves, and nothing else.
#[test]
fn a_suspended_agents_entries_are_tried_again_when_the_archive_was_away() {
    paused(async {
        let blobs = Arc::new(MemoryBlobs::default());
        let rig = suspended(Arc::new(MemoryOplogStore::new()), 1, Some(&blobs)).await;
        blobs.set_away(true);
        tokio::time::sleep(AGE * 2).await;
        assert_eq!(rig.primary_from(1).await, 1);
        blobs.set_away(false);
        rig.archived_before(4).await;
    });
}

/// F3: the next owner has claimed the oplog between the look at its record and the move.
#[test]
fn a_move_for_a_suspended_agent_is_refused_once_somebody_has_claimed_it() {
    paused(async {
        let rig = suspended(Arc::new(MemoryOplogStore::new()), 1, None).await;
        let gate = Gate::default();
        rig.store.script(Call::MoveOut, Fault::HoldBefore(gate.clone()));
        gate.reached().await;
        let next = rig.store.handle();
        next.claim(&agent("a"), SHARD, writer(2, 2)).await.unwrap();
        gate.release();
        settled().await;
        assert_eq!((rig.primary_from(2).await, rig.metrics.archived_entries.get()), (1, 0));
        // Nor does it move anything for the owner that it finds there.
        tokio::time::sleep(AGE * 2).await;
        assert_eq!(rig.primary_from(2).await, 1);
    });
}

/// F6.
#[test]
fn a_move_that_is_fenced_latches_its_agent_and_tells_the_lease_holder() {
    paused(async {
        let rig = first();
        rig.add("a", 1).await;
        rig.store.handle().claim(&agent("a"), SHARD, writer(2, 2)).await.unwrap();
        tokio::time::sleep(AGE + Duration::from_secs(1)).await;
        until("it is told", async || !rig.told().is_empty()).await;
        assert_eq!(rig.told(), [(epoch(1), Some(epoch(2)))]);
        assert_eq!(reason(&rig.invoke("a", "get", Value::Null).await.unwrap()), "EPOCH_FENCED");
        assert_eq!(rig.metrics.archived_entries.get(), 0);
    });
}

#[test]
fn an_archive_that_is_away_holds_up_no_call_and_is_used_again_when_it_is_back() {
    paused(async {
        let blobs = Arc::new(MemoryBlobs::default());
        let rig = executor(Arc::new(MemoryOplogStore::new()), 1, Some(&blobs));
        blobs.set_away(true);
        for n in 1..=20 {
            assert_eq!(rig.add("a", 1).await, json!(n));
        }
        let failed = || {
            let call = super::super::super::metrics::Call { call: "move" };
            rig.metrics.archive_failures.get_or_create(&call).get()
        };
        until("a move fails", async || failed() > 0).await;
        assert_eq!((rig.primary_from(1).await, rig.condition().oplog_failing_ms), (1, 0), "no trouble of the oplogs");
        blobs.set_away(false);
        tokio::time::sleep(Duration::from_secs(61)).await;
        assert_eq!(rig.add("a", 1).await, json!(21));
        rig.archived_before(13).await;
        assert_eq!((failed(), blobs.paths().len()), (1, 1));
    });
}

#[test]
fn objects_that_nobody_needs_are_swept_from_the_shards_held_and_from_no_other() {
    paused(async {
        let blobs = Arc::new(MemoryBlobs::default());
        let rig = executor(Arc::new(MemoryOplogStore::new()), 1, Some(&blobs));
        rig.recover().await;
        blobs.script(BlobCall::Put, Fault::LoseAnswer);
        for n in 1..=10 {
            assert_eq!(rig.add("a", 1).await, json!(n));
        }
        until("an object is put", async || !blobs.paths().is_empty()).await;
        let lost = blobs.paths().remove(0);
        rig.add("a", 1).await;
        tokio::time::sleep(Duration::from_secs(61)).await;
        rig.add("a", 1).await;
        rig.archived_before(4).await;
        assert_eq!(blobs.paths().len(), 2, "one of them is in no list");
        tokio::time::sleep(Duration::from_secs(300)).await;
        settled().await;
        let swept = (blobs.paths().contains(&lost), rig.metrics.swept_objects.get());
        assert_eq!(swept, (false, 1), "the first sweep does not wait for an hour");
        assert_eq!(rig.add("a", 1).await, json!(13));
        blobs.script(BlobCall::List, Fault::Refuse);
        rig.keeper.close(SHARD);
        tokio::time::sleep(Duration::from_secs(3600)).await;
        settled().await;
        let failed = super::super::super::metrics::Call { call: "sweep" };
        assert_eq!(rig.metrics.archive_failures.get_or_create(&failed).get(), 0, "it is not held any more");
    });
}

#[test]
fn an_ephemeral_agents_entries_go_straight_to_the_archive_and_the_next_owner_finds_them() {
    paused(async {
        let blobs = Arc::new(MemoryBlobs::default());
        let durable = executor(Arc::new(MemoryOplogStore::new()), 1, Some(&blobs));
        for n in 1..=3 {
            assert_eq!(durable.add("a", 1).await, json!(n), "before its type was ephemeral");
        }
        let rig = ephemeral(Arc::new(durable.store.handle()), 2, &blobs);
        for n in 4..=9 {
            value(rig.keyed("a", "add", json!(1), Some(&format!("key {n}"))).await.unwrap());
            assert_eq!(rig.primary_from(2).await, n + 1, "none of it is in the primary layer");
        }
        assert_eq!(blobs.paths().len(), 7, "what was there before, and a chunk for each append");
        tokio::time::sleep(AGE * 2).await;
        assert_eq!(rig.calls(Call::MoveOut), 1, "nothing is left to be moved");
        let next = ephemeral(Arc::new(rig.store.handle()), 3, &blobs);
        next.recover().await;
        assert_eq!(next.get("a").await, json!(9));
        assert!(next.keyed("a", "add", json!(1), Some("key 4")).await.unwrap().unwrap().replayed);
        assert_eq!(reason(&rig.invoke("a", "add", json!(1)).await.unwrap()), "EPOCH_FENCED");
        assert_eq!(rig.told(), [(epoch(2), Some(epoch(3)))]);
    });
}

/// Blob storage has no fence and no doubt: an object that nobody names is nothing.
#[test]
fn an_ephemeral_agents_append_is_refused_while_the_archive_is_away_and_looked_up_when_its_answer_is_lost() {
    paused(async {
        let blobs = Arc::new(MemoryBlobs::default());
        let rig = ephemeral(Arc::new(MemoryOplogStore::new()), 1, &blobs);
        assert_eq!(rig.add("a", 1).await, json!(1));
        blobs.set_away(true);
        let refused = rig.invoke("a", "add", json!(1)).await.unwrap();
        assert_eq!(reason(&refused), "STORE_UNAVAILABLE");
        assert_eq!(rig.primary_from(1).await, 2, "nothing went elsewhere instead");
        blobs.set_away(false);
        assert_eq!(rig.add("a", 1).await, json!(2));
        for (fault, value, appends) in [(Fault::LoseAnswer, 3, 1), (Fault::LoseRequest, 4, 2)] {
            let before = rig.calls(Call::Append);
            rig.store.script(Call::Append, fault);
            assert_eq!(rig.add("a", 1).await, json!(value));
            assert_eq!(rig.calls(Call::Append) - before, appends, "read back before it is repeated");
        }
    });
}

/// What works is the store beside it: new agents are claimed there all the time.
#[test]
fn an_archive_that_takes_no_entries_of_ephemeral_agents_is_shown_while_the_store_beside_it_works() {
    paused(async {
        let blobs = Arc::new(MemoryBlobs::default());
        let rig = ephemeral(Arc::new(MemoryOplogStore::new()), 1, &blobs);
        assert_eq!(rig.add("a", 1).await, json!(1));
        blobs.set_away(true);
        assert_eq!(reason(&rig.invoke("a", "add", json!(1)).await.unwrap()), "STORE_UNAVAILABLE");
        assert_eq!(rig.get("b").await, json!(0), "it is claimed, and has no entries yet");
        assert!(rig.condition().oplog_failing_ms > 0);
        let call = super::super::super::metrics::Call { call: "archive_append" };
        assert!(rig.metrics.oplog_failures.get_or_create(&call).get() > 0);
        blobs.set_away(false);
        assert_eq!(rig.add("a", 1).await, json!(2));
        assert_eq!(rig.condition().oplog_failing_ms, 0);
    });
}
