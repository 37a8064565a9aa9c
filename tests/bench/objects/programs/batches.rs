//! `bench-batches URL SIZE COUNT` commits COUNT batches of SIZE calls on 1,024 keys, to each partition in turn.
#![allow(clippy::unwrap_used, reason = "a benchmark")]

use leasehold_objects_storage::random_id;
use leasehold_persistence::objects::effects::{CallOutcome, CommitMarker, Effects, Expiry};
use leasehold_persistence::objects::{Change, Commit, Encoded, Fence, ObjectId, Write, Written, open};
use std::sync::Arc;

const KEYS: u32 = 1024;

fn fence(shard: u32) -> Fence {
    Fence { shard, epoch: 1, writer: "0".repeat(36).into(), generation: 1, writes: 0 }
}

/// What a method stores that adds 1. Each key has a shard of its own.
fn call(key: u32, version: u64) -> Write {
    let (id, outcome) =
        (Arc::<str>::from(format!("call:{:032x}", random_id())), format!(r#"{{"result":{version}}}"#).into());
    let outcomes = vec![CallOutcome { id: id.clone(), outcome, expiry: Expiry::After(330_000) }];
    let effects = Effects { receipt: random_id(), marker: CommitMarker::Outcome(id), outcomes, ..Effects::default() };
    let change = Change::Save { state: Some(Encoded::Json(version.to_string().into())), alarm: None };
    let commit = Commit::new(ObjectId { kind: "counter".into(), key: format!("k{key}").into() }, version, change);
    (fence(key), Commit { effects: Some(Arc::new(effects)), ..commit })
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let [_, url, size, count] = &Vec::from_iter(std::env::args())[..] else { panic!("expected URL SIZE COUNT") };
    let (whole, namespace, size) =
        (open(url).await.unwrap(), (random_id() % 1_000_000_000).to_string(), size.parse::<u32>().unwrap());
    let stores = if whole.partitions().is_empty() { std::slice::from_ref(&whole) } else { whole.partitions() };
    let partitions = u32::try_from(stores.len()).unwrap();
    for batch in 0..count.parse().unwrap() {
        let (store, first) = (&stores[(batch % partitions) as usize], batch / partitions * size);
        let numbers = (first..first + size).map(|nth| nth * partitions + batch % partitions);
        let writes = Vec::from_iter(numbers.map(|it| call(it % KEYS, (it / KEYS).into())));
        if writes[0].1.version == 0 {
            store.acquire(&namespace, &Vec::from_iter(writes.iter().map(|(fence, _)| fence))).await.unwrap();
        }
        assert!(
            store.write(&namespace, &Vec::from_iter(&writes)).await.unwrap().iter().all(|it| *it == Written::Applied)
        );
    }
}
