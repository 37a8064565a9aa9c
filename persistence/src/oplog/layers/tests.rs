//! [`Layered`] itself, whatever the store beneath it. What each store must do is in the conformance suites.

use super::blobs::{BlobCall, Blobs, MemoryBlobs};
use super::names::{ObjectName, ObjectPath};
use super::{Archive, Chunk, ChunkStore, Content, Layered, Swept, Upto, chunk};
use crate::oplog::memory::{Call, Fault};
use crate::oplog::{Append, EntryIndex, EntryKind, Error, Gate, MemoryOplogStore, NewEntry, OplogStore, Writer};
use leasehold_model::{AgentId, ExecutorId, ShardEpoch, ShardId};
use std::sync::Arc;
use std::time::Duration;

const SHARD: ShardId = ShardId(1);
const ALL: Upto = Upto { index: EntryIndex(i64::MAX as u64), least: 1 };

fn writer() -> Writer {
    Writer { epoch: ShardEpoch::owned(5).unwrap(), executor: ExecutorId::from_u128(1) }
}

fn agent() -> AgentId {
    AgentId::new("counter/a").unwrap()
}

/// An oplog of `count` entries of `bytes` each.
async fn filled(count: usize, bytes: usize) -> Arc<MemoryOplogStore> {
    let store = Arc::new(MemoryOplogStore::new());
    let mut next = store.claim(&agent(), SHARD, writer()).await.unwrap().next;
    let entry = NewEntry { kind: EntryKind::Invocation, key: None, body: vec![7; bytes] };
    for at in (0..count).step_by(100) {
        let entries = vec![entry.clone(); 100.min(count - at)];
        next = store.append(Append { agent: agent(), writer: writer(), expected: next, entries }).await.unwrap();
    }
    store
}

#[tokio::test]
async fn a_move_fills_a_chunk_with_as_many_entries_or_bytes_as_one_holds() {
    // Small entries are many pages; of large ones the bytes are the bound.
    for (count, bytes, moved) in [(1300, 1, vec![1024, 276, 0]), (700, 4000, vec![261, 261, 178, 0])] {
        let layered = Layered::in_list(filled(count, bytes).await);
        for (at, entries) in moved.into_iter().enumerate() {
            let told = layered.archive(&agent(), SHARD, writer(), ALL).await.unwrap();
            assert_eq!(told.entries, entries, "move {at} of {count} entries of {bytes} bytes");
        }
        let read = layered.read(&agent(), writer(), EntryIndex(1), 9999).await.unwrap();
        assert!(read.iter().map(|entry| entry.index.0).eq(1..=count as u64));
    }
}

fn one(expected: u64) -> Append {
    let entries = vec![NewEntry { kind: EntryKind::Invocation, key: None, body: vec![7] }];
    Append { agent: agent(), writer: writer(), expected: EntryIndex(expected), entries }
}

/// What a page does not need costs no call.
#[tokio::test]
async fn a_read_that_ends_with_a_chunk_asks_for_no_other_one() {
    let store = filled(1300, 1).await;
    let layered = Layered::in_list(Arc::clone(&store) as _);
    while layered.archive(&agent(), SHARD, writer(), ALL).await.unwrap().entries > 0 {}
    assert_eq!(layered.read(&agent(), writer(), EntryIndex(1), 1024).await.unwrap().len(), 1024);
    assert_eq!(store.counts().calls[&Call::Chunks], 1);
}

/// A reader that asks for the chunks after the move of a part that it has from the primary layer already.
#[tokio::test]
async fn a_read_during_a_move_has_each_entry_once() {
    let store = filled(8, 1).await;
    let (mover, reader) = (Layered::in_list(Arc::new(store.handle())), Layered::in_list(Arc::clone(&store) as _));
    let upto = |index| Upto { index: EntryIndex(index), least: 1 };
    let agent = agent();
    for to in [3, 5] {
        assert_eq!(mover.archive(&agent, SHARD, writer(), upto(to)).await.unwrap().entries, 2);
    }
    let gate = Gate::default();
    // One chunk is asked for at first, and then all that there are.
    store.script(Call::Chunks, Fault::DelayBefore(Duration::ZERO));
    store.script(Call::Chunks, Fault::HoldBefore(gate.clone()));
    let meanwhile = async {
        gate.reached().await;
        let moved = mover.archive(&agent, SHARD, writer(), upto(7)).await;
        gate.release();
        moved
    };
    let (read, moved) = tokio::join!(reader.read(&agent, writer(), EntryIndex(1), 100), meanwhile);
    assert_eq!(moved.unwrap().entries, 2);
    assert_eq!(read.unwrap().iter().map(|entry| entry.index.0).collect::<Vec<_>>(), [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[tokio::test]
async fn an_append_straight_to_the_archive_first_moves_as_many_chunks_as_there_are() {
    let layered = Layered::in_list(filled(2100, 1).await);
    assert_eq!(layered.append_straight(SHARD, one(2101)).await, Ok(EntryIndex(2102)));
    assert_eq!(layered.read(&agent(), writer(), EntryIndex(1), 9999).await.unwrap().len(), 2101);
}

#[tokio::test]
async fn an_append_straight_to_the_archive_at_an_index_that_is_taken_moves_nothing() {
    let store = filled(3, 1).await;
    let refused = Layered::in_list(Arc::clone(&store) as _).append_straight(SHARD, one(3)).await;
    assert_eq!(refused, Err(Error::IndexConflict { expected: EntryIndex(3), found: EntryIndex(4) }));
    let calls = store.counts().calls;
    assert!(!calls.contains_key(&Call::Page) && !calls.contains_key(&Call::MoveOut), "{calls:?}");
}

/// `oplog.archive.to` was `blobs` once.
#[tokio::test]
async fn what_was_archived_into_blobs_is_read_where_new_chunks_go_into_the_list() {
    let (store, blobs) = (filled(3, 1).await, Arc::new(MemoryBlobs::default()));
    let before = Layered::in_blobs(Arc::clone(&store) as _, Arc::clone(&blobs) as _);
    let two = Upto { index: EntryIndex(3), least: 1 };
    assert_eq!(before.archive(&agent(), SHARD, writer(), two).await.unwrap().entries, 2);
    let now = Layered::in_list(store).reading(Arc::clone(&blobs) as _);
    assert_eq!(now.archive(&agent(), SHARD, writer(), ALL).await.unwrap().entries, 1);
    assert_eq!(blobs.paths().len(), 1);
    assert_eq!(now.read(&agent(), writer(), EntryIndex(1), 9).await.unwrap().len(), 3);
}

fn keyed(key: &str) -> NewEntry {
    NewEntry { kind: EntryKind::Invocation, key: Some(key.into()), body: vec![7] }
}

/// One entry with the key `k`, and the list's word that its chunk is `archived`.
async fn archived_as(archived: NewEntry) -> Arc<MemoryOplogStore> {
    let store = filled(0, 0).await;
    let append = Append { agent: agent(), writer: writer(), expected: EntryIndex(1), entries: vec![keyed("k")] };
    store.append(append).await.unwrap();
    let bytes = chunk::encode(&agent(), EntryIndex(1), [(writer(), &archived)]);
    let (first, last) = (EntryIndex(1), EntryIndex(1));
    store.move_out(&agent(), writer(), Chunk { first, last, content: Content::Inline(bytes) }).await.unwrap();
    store
}

#[tokio::test]
async fn a_key_that_leads_to_an_entry_without_it_is_damage_and_not_absence() {
    let found = Layered::in_list(archived_as(keyed("k")).await).find(&agent(), writer(), "k").await;
    assert_eq!(found.unwrap().unwrap().entry, keyed("k"));
    let found = Layered::in_list(archived_as(keyed("other")).await).find(&agent(), writer(), "k").await;
    assert!(matches!(found, Err(Error::Corrupt { .. })), "{found:?}");
}

#[tokio::test]
async fn a_key_whose_agent_begins_another_life_while_it_is_looked_up_is_absent() {
    let store = archived_as(keyed("k")).await;
    let gate = Gate::default();
    store.script(Call::LookUp, Fault::HoldAfter(gate.clone()));
    let layered = Layered::in_list(Arc::clone(&store) as _);
    let agent = agent();
    let meanwhile = async {
        gate.reached().await;
        let other = store.handle();
        other.delete(&agent, writer(), EntryIndex(2)).await.unwrap();
        let next = other.claim(&agent, SHARD, writer()).await.unwrap().next;
        assert_eq!(other.append(one(next.0)).await, Ok(EntryIndex(3)));
        gate.release();
    };
    let (found, ()) = tokio::join!(layered.find(&agent, writer(), "k"), meanwhile);
    assert_eq!(found, Ok(None));
}

/// Puts `count` objects that a fenced writer has left of `agent`.
async fn put_garbage(blobs: &MemoryBlobs, agent: &AgentId, count: u64) {
    let fenced = Writer { epoch: ShardEpoch::owned(4).unwrap(), executor: ExecutorId::from_u128(9) };
    for first in 1..=count {
        let name = ObjectName { first: EntryIndex(first), last: EntryIndex(first), writer: fenced, hash: 0 };
        blobs.put(&ObjectPath { shard: SHARD, agent: agent.clone(), name }.to_string(), Vec::new()).await.unwrap();
    }
}

#[tokio::test]
async fn a_sweep_reaches_the_garbage_behind_a_hundred_thousand_objects_that_stay() {
    let blobs = Arc::new(MemoryBlobs::default());
    for number in 0..101_000 {
        blobs.put(&format!("1/a/{number}"), Vec::new()).await.unwrap();
    }
    put_garbage(&blobs, &agent(), 1300).await;
    let layered = Layered::in_blobs(filled(1, 1).await, Arc::clone(&blobs) as _);

    assert_eq!(layered.sweep_shard(SHARD).await, Ok(Swept { seen: 102_300, deleted: 1300 }));
    assert_eq!(blobs.paths().len(), 101_000);
}

#[tokio::test]
async fn a_sweep_goes_on_behind_an_object_that_cannot_be_deleted_and_then_reports_it() {
    let blobs = Arc::new(MemoryBlobs::default());
    let store = filled(1, 1).await;
    let later = AgentId::new("counter/b").unwrap();
    store.claim(&later, SHARD, writer()).await.unwrap();
    put_garbage(&blobs, &agent(), 1).await;
    let undeletable = blobs.paths();
    put_garbage(&blobs, &later, 3).await;
    blobs.script(BlobCall::Delete, Fault::Refuse);

    let swept = Layered::in_blobs(store, Arc::clone(&blobs) as _).sweep_shard(SHARD).await;

    assert!(matches!(swept, Err(Error::Unavailable(_))), "{swept:?}");
    assert_eq!(blobs.paths(), undeletable);
}
