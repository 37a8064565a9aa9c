//! Writes are carried out on a map of keys, part by part, under limits of every size: whatever is stored then must be a state to lead from.

use super::super::load::assemble;
use super::super::values::decode_head;
use super::*;
use leasehold_model::command::{Command, Draft};
use leasehold_model::message::Weight;
use leasehold_model::plan::Plan;
use leasehold_model::state::ShardState;
use leasehold_model::{Address, ExecutorName, LeaseKeyHash, ShardEpoch, ShardId, Ttl};
use quickcheck::{Arbitrary, Gen};

/// Five chunks, the last of which is not full.
const SHARDS: u32 = 4 * 1024 + 7;
const LEADERSHIP: i64 = 7;

/// An etcd that takes no larger transactions than these.
struct Store {
    keys: Keys,
    stored: BTreeMap<String, Vec<u8>>,
    takes: Limits,
}

impl Store {
    fn new(takes: Limits) -> Self {
        Self { keys: Keys::of(&cluster()), stored: BTreeMap::new(), takes }
    }

    fn take(&mut self, part: &Part) -> Result<(), Limit> {
        let ops: Vec<Op> = part.with_head(&self.keys, LEADERSHIP).collect();
        if ops.len() > self.takes.operations {
            return Err(Limit::Operations);
        }
        if ops.iter().map(|op| op.key.len() + op.value.as_ref().map_or(0, Vec::len)).sum::<usize>() > self.takes.bytes {
            return Err(Limit::Bytes);
        }
        let named: HashSet<&String> = ops.iter().map(|op| &op.key).collect();
        assert_eq!(named.len(), ops.len(), "etcd refuses a transaction that names a key twice");
        for Op { key, value } in ops {
            match value {
                Some(value) => self.stored.insert(key, value),
                None => self.stored.remove(&key),
            };
        }
        Ok(())
    }

    fn head(&self) -> HeadValue {
        decode_head("head", &self.stored[&self.keys.head()]).unwrap()
    }

    /// What a successor would lead from.
    fn load(&self) -> ClusterState {
        let of = |prefix: String| {
            let pairs = self.stored.iter().filter(move |(key, _)| key.starts_with(&prefix));
            pairs.map(|(key, value)| (key.clone(), value.clone())).collect()
        };
        assemble(&self.keys, self.head().head(), of(self.keys.executors()), of(self.keys.chunks())).unwrap()
    }
}

fn cluster() -> ClusterName {
    ClusterName::new("a").unwrap()
}

fn head() -> HeadValue {
    HeadValue::new(&Head { cluster: cluster(), shard_count: empty().shard_count, revision: Revision(1) }, 1, 0, 0)
}

fn empty() -> ClusterState {
    ClusterState::empty(cluster(), ShardCount::new(SHARDS).unwrap())
}

fn id(name: u8, life: u8) -> ExecutorId {
    ExecutorId::from_u128((u128::from(name) << 8) + u128::from(life) + 1)
}

fn register(name: u8, life: u8) -> Command {
    let executor = Executor {
        name: ExecutorName::new(format!("executor-{name}")).unwrap(),
        address: Address::new(format!("localhost:{}", 7000 + u32::from(name))).unwrap(),
        zone: None,
        weight: Weight::default(),
        lease_length: Ttl::from_ms(10_000).unwrap(),
        key_hash: LeaseKeyHash([life; 32]),
        draining: false,
        superseded: false,
        registered_at_ms: 0,
    };
    Command::Register { id: id(name, life), executor, replaces: None }
}

/// A command of three random numbers; many lives share few names, so that names pass from one to the other.
fn random_command(state: &ClusterState, (kind, whom, shard): (u8, u8, u16)) -> Command {
    let (name, life) = (whom % 3, whom / 3 % 4);
    let shard = ShardId(u32::from(shard) % SHARDS);
    let plan = |releases, grants| Command::Plan(Plan { revision: state.revision, releases, grants });
    match (kind % 6, state.shard(shard).unwrap().state) {
        (0 | 1, _) => register(name, life),
        (2, _) => Command::Reap(vec![id(name, life)]),
        (3, ShardState::Owned(owner)) => plan(vec![(shard, owner)], vec![]),
        (3, ShardState::Releasing { from, .. }) => {
            Command::ConfirmRelease { executor: from, applied: state.revision, shards: vec![shard] }
        }
        _ => plan(
            vec![],
            (0..SHARDS).step_by(500).map(|at| (ShardId((at + shard.0) % SHARDS), id(name, life))).collect(),
        ),
    }
}

fn write(state: &ClusterState, tag: u128, commands: &[Command]) -> (Transaction, ClusterState) {
    let mut draft = Draft::on(state);
    for command in commands {
        // What does not fit the state is left out.
        let _ = draft.apply(command);
    }
    let (mut after, changes) = draft.finish();
    after.revision = state.revision.next();
    (Transaction::new(tag, state.revision, after.revision, changes), after)
}

fn epochs(state: &ClusterState) -> Vec<ShardEpoch> {
    state.shards().map(|(_, row)| row.epoch).collect()
}

/// Carries `write` out as the store's loop does, and looks at what is stored after each part.
fn carry_out(
    store: &mut Store,
    (rows, limits): (&Rows, &mut Limits),
    write: &Transaction,
    before: &ClusterState,
) -> Rows {
    let mut planned = rows.plan(&store.keys, write, *limits);
    let mut landed = 0;
    while let Some(part) = planned.parts.get(landed) {
        if let Err(limit) = store.take(part) {
            *limits = limits.tightened(limit, part).expect("a single key is always taken here");
            planned.split_smaller(&store.keys, landed, *limits);
            continue;
        }
        landed += 1;
        let (head, state) = (store.head(), store.load());
        assert_eq!((head.part, head.revision, head.leadership), (landed, write.next, LEADERSHIP));
        assert_eq!(head.is_complete(), landed == planned.parts.len());
        assert!(head.has(write.tag));
        let lost = epochs(before).iter().zip(epochs(&state)).any(|(before, after)| after < *before);
        assert!(!lost, "an epoch is lost after part {landed} of {}", planned.parts.len());
    }
    planned.after
}

#[test]
fn every_beginning_of_a_write_is_a_sound_state_and_its_end_is_the_whole() {
    let (mut writes, mut parts) = (0, 0);
    for seed in 0..60 {
        // A chunk of shards is 30 KiB or so at most.
        let takes = Limits { operations: 2 + seed as usize % 7, bytes: if seed % 2 == 0 { 60_000 } else { 1 << 20 } };
        let (mut store, mut limits, mut state) = (Store::new(takes), Limits::default(), empty());
        let mut rows = Rows::of(&state);
        for (tag, batch) in (1..).zip(Vec::<Vec<(u8, u8, u16)>>::arbitrary(&mut Gen::from_size_and_seed(14, seed))) {
            let mut commands = Vec::new();
            for step in batch {
                let mut seen = write(&state, 0, &commands).1;
                seen.revision = state.revision;
                commands.push(random_command(&seen, step));
            }
            let (write, after) = write(&state, tag, &commands);
            rows = carry_out(&mut store, (&rows, &mut limits), &write, &state);
            (writes, parts) = (writes + 1, parts + store.head().parts);
            assert_eq!(store.load(), after, "seed {seed}, after {commands:?}");
            state = after;
        }
    }
    assert!(parts > 2 * writes, "{writes} writes in {parts} parts: hardly any was split");
}

/// As many operations, and as many bytes, to a part as the limits allow, and no more.
#[test]
fn a_part_is_as_large_as_the_limits_allow() {
    let op = |bytes: usize| Op { key: "k".into(), value: Some(vec![0; bytes - OPERATION_BYTES - 1]) };
    let parts = |sizes: &[usize], operations, bytes| {
        let ops = sizes.iter().map(|size| op(*size)).collect();
        let parts = parts_of(ops, Limits { operations, bytes: HEAD_BYTES + bytes }, 0, &head());
        parts.iter().map(|part| part.ops.len()).collect::<Vec<_>>()
    };
    assert_eq!(parts(&[100; 7], 4, 9999), [3, 3, 1], "one operation is the head's");
    assert_eq!(parts(&[100; 7], 99, 300), [3, 3, 1]);
    assert_eq!(parts(&[100; 7], 99, 299), [2, 2, 2, 1]);
    assert_eq!(parts(&[500, 100, 500], 99, 300), [1, 1, 1], "what is too large goes alone");
    assert_eq!(parts(&[], 4, 300), [0], "the head alone");
}

/// After a refusal half of what was refused is tried, until a single key is left.
#[test]
fn limits_are_halved_until_nothing_is_left_to_split() {
    let op = || Op { key: "k".into(), value: Some(vec![0; 1000 - OPERATION_BYTES - 1]) };
    let part = |keys: usize| Part { ops: (0..keys).map(|_| op()).collect(), head: head() };
    let limits = Limits { operations: 120, bytes: 1 << 20 };
    let halved = |limit, keys| limits.tightened(limit, &part(keys));
    assert_eq!(halved(Limit::Operations, 8), Some(Limits { operations: 5, ..limits }));
    assert_eq!(halved(Limit::Bytes, 8), Some(Limits { bytes: (HEAD_BYTES + 8000) / 2, ..limits }));
    assert_eq!(halved(Limit::Operations, 2), Some(Limits { operations: 2, ..limits }));
    assert_eq!((halved(Limit::Operations, 1), halved(Limit::Bytes, 1)), (None, None));
}
